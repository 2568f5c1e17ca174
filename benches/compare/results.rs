//! Result files: writes each table as Markdown, SVG and a section of `results.json`, and reads the
//! published ratios.

use std::fs;
use std::path::Path;

use serde_json::{Map, Value as Json, json};

use super::options::Options;
use super::plot;
use crate::common::Fallible;
use crate::common::machine::Machine;
use crate::common::report::Table;

/// The published results.
const PUBLISHED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/results");

/// Tells each row the ratio that was published for the same load, if there is one.
pub(crate) fn compare_with_published(table: &mut Table) -> Fallible<()> {
    let tables = read(Path::new(PUBLISHED))?;
    let rows = tables.get(table.name).and_then(|result| result["table"]["rows"].as_array());
    for row in &mut table.rows {
        let (Some(base), Some(rows)) = (row.base, rows) else { continue };
        let published = rows.iter().find(|known| known["load"] == row.load.as_str());
        row.published = published.and_then(|row| row["peers"][base]["raftkv_rate_ratio"].as_f64());
    }
    Ok(())
}

/// Writes a table's text and picture, and the table into `results.json`, where others are kept.
pub(crate) fn write(options: &Options, machine: &Machine, table: &Table) -> Fallible<()> {
    let dir = &options.results;
    fs::create_dir_all(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let text = format!("{}\n{}.\n", table.markdown(), machine.sentence());
    fs::write(dir.join(format!("{}.md", table.name)), text)?;
    if let Some(axis) = table.axis {
        let path = dir.join(format!("{}.svg", table.name));
        plot::write(table, axis, &machine.sentence(), &path)?;
    }
    let mut tables = read(dir)?;
    let result = json!({
        "machine": machine.json(),
        "rounds": options.rounds(),
        "seconds": options.seconds,
        "table": table.json(),
    });
    tables.insert(table.name.to_owned(), result);
    // A line for each table.
    let lines = tables.iter().map(|(name, table)| format!("{}: {table}", json!(name)));
    let text = format!("{{\n{}\n}}\n", lines.collect::<Vec<_>>().join(",\n"));
    fs::write(dir.join("results.json"), text)?;
    Ok(())
}

/// Returns the tables of a directory by name: none, if nothing was written there yet.
fn read(dir: &Path) -> Fallible<Map<String, Json>> {
    let path = dir.join("results.json");
    let Ok(text) = fs::read(&path) else { return Ok(Map::new()) };
    let tables = serde_json::from_slice(&text);
    Ok(tables.map_err(|error| format!("{} is none of ours: {error}", path.display()))?)
}
