//! SVG plot with a panel for each system: latency over time, and below it the errors and the
//! violations. The panels have the same axes, and the background is white, to stay readable on dark
//! pages.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Instant;

use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::comparison::Pass;
use super::phases::Phase;
use super::record::Violation;
use crate::common::Fallible;
use crate::common::report::{median, rounded};

const FONT: &str = "sans-serif";
/// Colours that colour-blind readers can tell apart.
const COLORS: [RGBColor; 3] = [RGBColor(0, 158, 115), RGBColor(0, 114, 178), RGBColor(213, 94, 0)];
/// The logarithmic axis is extended upwards by this factor, for the names of the phases.
const LABEL_SPACE: f64 = 20.0;
const WIDTH: u32 = 900;
/// The heights of a panel's two parts, and the width of the labels at their left, in pixels.
const LATENCY_HEIGHT: u32 = 235;
const FAILURES_HEIGHT: u32 = 105;
const LABEL_WIDTH: u32 = 100;

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

pub(crate) fn svg(passes: &[Pass; 3]) -> Fallible<String> {
    let mut svg = String::new();
    draw(&mut svg, passes)?;
    Ok(svg)
}

fn draw(svg: &mut String, passes: &[Pass; 3]) -> Fallible<()> {
    let size = (WIDTH, 3 * (LATENCY_HEIGHT + FAILURES_HEIGHT));
    let root = SVGBackend::with_string(svg, size).into_drawing_area();
    root.fill(&WHITE)?;
    let seconds = passes.iter().map(|pass| seconds_at(pass, pass.end)).fold(0.0, f64::max);
    let highest = passes.iter().flat_map(points).map(|point| point[2]).fold(1_000.0, f64::max);
    let lowest = passes.iter().flat_map(points).map(|point| point[1]).fold(1.0, f64::min);
    for ((panel, pass), color) in root.split_evenly((3, 1)).iter().zip(passes).zip(COLORS) {
        let (upper, lower) = panel.split_vertically(LATENCY_HEIGHT);
        draw_latencies(&upper, pass, color, seconds, lowest..highest * LABEL_SPACE)?;
        draw_failures(&lower, pass, color, seconds)?;
    }
    Ok(root.present()?)
}

fn draw_latencies(
    area: &Area<'_>,
    pass: &Pass,
    color: RGBColor,
    seconds: f64,
    latencies: Range<f64>,
) -> Fallible<()> {
    let (bottom, top) = (latencies.start, latencies.end);
    let title = format!("{}: median (thick) and maximum (thin) of each second", pass.name);
    let mut chart = ChartBuilder::on(area)
        .caption(title, (FONT, 19))
        .margin(8)
        .y_label_area_size(LABEL_WIDTH)
        .build_cartesian_2d(0.0..seconds, latencies.log_scale())?;
    chart
        .configure_mesh()
        .disable_x_mesh()
        .y_desc("latency in ms")
        .y_label_formatter(&|y| rounded(*y))
        .bold_line_style(BLACK.mix(0.15))
        .light_line_style(TRANSPARENT)
        .label_style((FONT, 15))
        .draw()?;
    let label_style =
        TextStyle::from((FONT, 12).into_font()).pos(Pos::new(HPos::Center, VPos::Top));
    for (phase, [left, right], shade) in phases(pass) {
        chart.draw_series([Rectangle::new([(left, bottom), (right, top)], shade)])?;
        chart.draw_series((0..).zip(phase.name().split(' ')).map(|(line, word)| {
            let text = Text::new(word, (0, 4 + 13 * line), label_style.clone());
            EmptyElement::at((left.midpoint(right), top)) + text
        }))?;
    }
    let points = points(pass);
    for (at, width) in [(2, 1), (1, 3)] {
        let line = points.iter().map(|point| (point[0], point[at]));
        chart.draw_series(LineSeries::new(line, color.stroke_width(width)))?;
    }
    Ok(())
}

/// Draws a row for each kind of failure, with a mark in each second that has one, and the count of
/// each phase.
fn draw_failures(area: &Area<'_>, pass: &Pass, color: RGBColor, seconds: f64) -> Fallible<()> {
    let samples = pass.record.samples.as_ref().ok_or("the run has kept no samples")?;
    let times_of = |kind| samples.violations.iter().filter(move |it| it.1 == kind).map(|it| it.0);
    let rows: [(_, Vec<_>); 3] = [
        ("lock violations", times_of(Violation::Lock).collect()),
        ("lost writes", times_of(Violation::LostWrite).collect()),
        ("errors", samples.errors.clone()),
    ];
    let top = rows.len() as f64;
    let mut chart = ChartBuilder::on(area)
        .margin(8)
        .margin_top(0)
        .x_label_area_size(28)
        .y_label_area_size(LABEL_WIDTH)
        .build_cartesian_2d(0.0..seconds, 0.0..top)?;
    chart
        .configure_mesh()
        .disable_mesh()
        .y_labels(0)
        .x_label_formatter(&|x| format!("{x:.0} s"))
        .label_style((FONT, 15))
        .draw()?;
    for (_, [left, right], shade) in phases(pass) {
        chart.draw_series([Rectangle::new([(left, 0.0), (right, top)], shade)])?;
    }
    let style = |font_style, position| {
        TextStyle::from((FONT, 15, font_style).into_font()).pos(Pos::new(position, VPos::Center))
    };
    for (row, (name, times)) in (0..).map(f64::from).zip(rows) {
        let (x, y) = chart.backend_coord(&(0.0, row + 0.5));
        let position = (x - 6, y - area.get_base_pixel().1);
        area.draw(&Text::new(name, position, style(FontStyle::Normal, HPos::Right)))?;
        let marked = BTreeSet::from_iter(times.iter().map(|time| seconds_at(pass, *time) as u32));
        chart.draw_series(marked.into_iter().map(f64::from).map(|second| {
            Rectangle::new([(second, row + 0.1), (second + 1.0, row + 0.9)], color.filled())
        }))?;
        chart.draw_series(phases(pass).map(|(phase, [left, right], _)| {
            let phase_of = |time| pass.record.phase_at(time).unwrap_or(Phase::Baseline);
            let count = times.iter().filter(|time| phase_of(**time) == phase).count();
            let weight = if count == 0 { FontStyle::Normal } else { FontStyle::Bold };
            let middle = (left.midpoint(right), row + 0.5);
            Text::new(count.to_string(), middle, style(weight, HPos::Center))
        }))?;
    }
    Ok(())
}

/// Returns each phase with its start and end in seconds, and its background.
fn phases(pass: &Pass) -> impl Iterator<Item = (Phase, [f64; 2], ShapeStyle)> {
    let starts = &pass.record.starts;
    starts.iter().enumerate().map(|(at, (start, phase))| {
        let end = starts.get(at + 1).map_or(pass.end, |next| next.0);
        let shade = BLACK.mix(if at % 2 == 1 { 0.06 } else { 0.0 }).filled();
        (*phase, [*start, end].map(|time| seconds_at(pass, time)), shade)
    })
}

fn seconds_at(pass: &Pass, time: Instant) -> f64 {
    (time - pass.record.starts[0].0).as_secs_f64()
}

/// Returns the middle of each second, and the median and maximum of the requests due in it.
fn points(pass: &Pass) -> Vec<[f64; 3]> {
    let mut seconds = BTreeMap::<u32, Vec<f64>>::new();
    for (due, ms) in pass.record.samples.iter().flat_map(|samples| &samples.latencies) {
        seconds.entry(seconds_at(pass, *due) as u32).or_default().push(*ms);
    }
    let point = |(second, latencies): (u32, Vec<f64>)| {
        let max = latencies.iter().copied().fold(0.0, f64::max);
        [f64::from(second) + 0.5, median(latencies), max]
    };
    seconds.into_iter().map(point).collect()
}
