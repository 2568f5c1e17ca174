//! Lays out the tables of a report: one below another for a pipe, or fitted to a terminal.

use comfy_table::Table;

use super::sections::{Section, View};
use crate::commands::cluster::status::render_table;

/// The width of a table in a pipe, unless its other columns need more.
const PLAIN_COLUMNS: usize = 200;
/// The space after each column.
const GAP: usize = 2;

const HOME: &str = "\x1b[H";
const ERASE_LINE: &str = "\x1b[K";
const ERASE_BELOW: &str = "\x1b[J";
const INVERSE: &str = "\x1b[7m";
const NORMAL: &str = "\x1b[m";

#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    pub(super) columns: usize,
    pub(super) rows: usize,
}

/// Returns all rows, without escape sequences.
pub(super) fn plain(view: &View) -> String {
    let head = [&view.title].into_iter().chain(&view.notes).cloned().collect();
    let tables = view.bands.iter().flatten().map(|it| lines(it, usize::MAX, PLAIN_COLUMNS));
    let paragraphs = [head].into_iter().chain(tables).map(|lines: Vec<String>| lines.join("\n"));
    Vec::from_iter(paragraphs).join("\n\n")
}

/// Returns the output that replaces a terminal's content with as much as fits.
pub(super) fn screen(view: &View, Size { columns, rows }: Size) -> String {
    // Some terminals wrap as soon as the last column is written.
    let columns = columns.saturating_sub(1);
    let failure = view.failure.iter().map(|cause| format!("NOT CURRENT: {cause}"));
    let head = [view.title.clone()].into_iter().chain(failure).chain(view.notes.iter().cloned());
    let mut screen = Vec::from_iter(head.map(|line| cut(&line, columns)));
    // The last line is for the cursor.
    let rows = rows.saturating_sub(1).max(1);
    let heights = share_rows(view, rows.saturating_sub(screen.len() + view.bands.len()));
    for (band, height) in view.bands.iter().zip(heights) {
        let top = screen.len();
        screen.resize(top + 1 + height, String::new());
        let pitch = (columns + GAP) / band.len();
        let width = pitch.saturating_sub(GAP);
        for (position, section) in band.iter().enumerate() {
            let start = format!("\x1b[{}G", position * pitch + 1);
            for (at, line) in lines(section, height, width).iter().enumerate() {
                let line = cut(line, width);
                screen[top + at] += &match at {
                    0 => format!("{start}{INVERSE}{line:width$}{NORMAL}"),
                    _ => format!("{start}{line}"),
                };
            }
        }
    }
    let lines = screen.iter().take(rows).flat_map(|line| [ERASE_LINE, line, "\n"]);
    [HOME].into_iter().chain(lines).chain([ERASE_BELOW]).collect()
}

/// Deals out the rows to the bands, one at a time. Each band gets at least one.
fn share_rows(view: &View, rows: usize) -> Vec<usize> {
    let longest = |band: &Vec<Section>| band.iter().map(|it| it.rows.len()).max().unwrap_or(0);
    let wanted = Vec::from_iter(view.bands.iter().map(longest));
    let mut heights = vec![1; wanted.len()];
    for _ in wanted.len()..rows {
        let wanting = heights.iter_mut().zip(&wanted).filter(|(height, max)| **height < **max);
        let Some((height, _)) = wanting.min_by_key(|(height, _)| **height) else { break };
        *height += 1;
    }
    heights
}

/// Returns the header and at most `height` rows. Long names give way to the other columns, but keep
/// a part of the width.
fn lines(section: &Section, height: usize, columns: usize) -> Vec<String> {
    let rows = &section.rows[..height.min(section.rows.len())];
    let cell_max = (columns / 3).max(12);
    let widest = |(at, title): (usize, &&str)| {
        rows.iter().map(|row| width(&row[at]).min(cell_max)).fold(title.len(), usize::max) + GAP
    };
    let others: usize = section.header.iter().enumerate().skip(1).map(widest).sum();
    let name_max = columns.saturating_sub(others).max(columns * 2 / 5);
    let fit = |(at, cell): (usize, &String)| cut(cell, if at == 0 { name_max } else { cell_max });
    let mut table = Table::new();
    table.set_header(&section.header);
    table.add_rows(rows.iter().map(|row| row.iter().enumerate().map(fit)));
    let mut lines = Vec::from_iter(render_table(table).lines().map(str::to_owned));
    lines.extend(rows.is_empty().then(|| section.placeholder.to_owned()));
    lines
}

/// Returns the most columns that a terminal can take for printable text. Terminals disagree about
/// the width of many characters outside ASCII.
fn width(text: &str) -> usize {
    text.chars().map(character_width).sum()
}

fn character_width(character: char) -> usize {
    if character.is_ascii() || character == '…' { 1 } else { 2 }
}

/// Shortens text to a width, and marks that it has done so.
fn cut(text: &str, columns: usize) -> String {
    if width(text) <= columns {
        return text.to_owned();
    }
    let mut used = 0;
    let fits = |character: &char| {
        used += character_width(*character);
        used < columns
    };
    text.chars().take_while(fits).chain((columns > 0).then_some('…')).collect()
}
