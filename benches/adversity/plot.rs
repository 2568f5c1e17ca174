//! SVG plot of latency over time, with a panel for each system. The panels have the same axes, and
//! the background is white, to stay readable on dark pages.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Instant;

use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::comparison::Pass;
use crate::common::Fallible;
use crate::common::report::{median, rounded};

const FONT: &str = "sans-serif";
/// Colours that colour-blind readers can tell apart.
const COLORS: [RGBColor; 2] = [RGBColor(0, 114, 178), RGBColor(213, 94, 0)];
/// The logarithmic axis is extended upwards by this factor, for the names of the phases.
const LABEL_SPACE: f64 = 12.0;

pub(crate) fn svg(passes: &[Pass; 2]) -> Fallible<String> {
    let mut svg = String::new();
    draw(&mut svg, passes)?;
    Ok(svg)
}

fn draw(svg: &mut String, passes: &[Pass; 2]) -> Fallible<()> {
    let root = SVGBackend::with_string(svg, (900, 600)).into_drawing_area();
    root.fill(&WHITE)?;
    let seconds = passes.iter().map(|pass| seconds_at(pass, pass.end)).fold(0.0, f64::max);
    let highest = passes.iter().flat_map(points).map(|point| point[2]).fold(1_000.0, f64::max);
    let lowest = passes.iter().flat_map(points).map(|point| point[1]).fold(1.0, f64::min);
    for ((panel, pass), color) in root.split_evenly((2, 1)).iter().zip(passes).zip(COLORS) {
        draw_panel(panel, pass, color, seconds, lowest..highest * LABEL_SPACE)?;
    }
    Ok(root.present()?)
}

fn draw_panel(
    panel: &DrawingArea<SVGBackend<'_>, Shift>,
    pass: &Pass,
    color: RGBColor,
    seconds: f64,
    latencies: Range<f64>,
) -> Fallible<()> {
    let (bottom, top) = (latencies.start, latencies.end);
    let title = format!("{}: median (thick) and maximum (thin) of each second", pass.name);
    let mut chart = ChartBuilder::on(panel)
        .caption(title, (FONT, 19))
        .margin(8)
        .x_label_area_size(36)
        .y_label_area_size(62)
        .build_cartesian_2d(0.0..seconds, latencies.log_scale())?;
    chart
        .configure_mesh()
        .disable_x_mesh()
        .x_desc("seconds")
        .y_desc("latency in ms")
        .x_label_formatter(&|x| format!("{x:.0}"))
        .y_label_formatter(&|y| rounded(*y))
        .bold_line_style(BLACK.mix(0.15))
        .light_line_style(TRANSPARENT)
        .label_style((FONT, 15))
        .draw()?;
    let starts = &pass.record.starts;
    let label_style =
        TextStyle::from((FONT, 12).into_font()).pos(Pos::new(HPos::Center, VPos::Top));
    for (at, (start, phase)) in starts.iter().enumerate() {
        let end = starts.get(at + 1).map_or(pass.end, |next| next.0);
        let [left, right] = [*start, end].map(|time| seconds_at(pass, time));
        let shade = BLACK.mix(if at % 2 == 1 { 0.06 } else { 0.0 }).filled();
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

fn seconds_at(pass: &Pass, time: Instant) -> f64 {
    (time - pass.record.starts[0].0).as_secs_f64()
}

/// Returns the middle of each second, and the median and maximum of the requests due in it.
fn points(pass: &Pass) -> Vec<[f64; 3]> {
    let mut seconds = BTreeMap::<u32, Vec<f64>>::new();
    for (due, ms) in pass.record.samples.iter().flatten() {
        seconds.entry(seconds_at(pass, *due) as u32).or_default().push(*ms);
    }
    let point = |(second, latencies): (u32, Vec<f64>)| {
        let max = latencies.iter().copied().fold(0.0, f64::max);
        [f64::from(second) + 0.5, median(latencies), max]
    };
    seconds.into_iter().map(point).collect()
}
