//! Generated sections of the pages in `docs/reference`.
//!
//! A section lies between two lines `<!-- NAME -->`. Its test fails if it differs from the
//! generated text, or rewrites it if the variable `UPDATE_DOCS` is set.

use std::fs;
use std::path::Path;

/// Checks or rewrites a section. `generate` receives the section's current text.
pub fn check_section(page: &str, name: &str, generate: impl FnOnce(&str) -> String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference").join(page);
    let text = fs::read_to_string(&path).unwrap();
    let mark = format!("<!-- {name} -->\n");
    let parts: Vec<&str> = text.split(mark.as_str()).collect();
    let [before, current, after] = parts[..] else { panic!("{page} needs {mark:?} twice") };
    let generated = generate(current);
    if generated != current {
        let may_update = std::env::var_os("UPDATE_DOCS").is_some();
        assert!(may_update, "the {name} in {page} are out of date; rerun with UPDATE_DOCS=1");
        fs::write(path, format!("{before}{mark}{generated}{mark}{after}")).unwrap();
    }
}

/// Checks or rewrites a section that is one table.
///
/// `rows` has the leading cells of each row. Any further columns are explanations that are written
/// on the page: they are kept from the row with the same first cell, and must not be empty.
pub fn check_table(page: &str, name: &str, headings: &[&str], mut rows: Vec<Vec<String>>) {
    check_section(page, name, |current| {
        for row in &mut rows {
            let start = format!("| {} |", row[0]);
            let line = current.lines().find(|line| line.starts_with(&start)).unwrap_or_default();
            let explanations = line.split(" |").skip(row.len());
            row.extend(explanations.map(|cell| cell.trim().replace("\\|", "|")));
            row.resize(headings.len(), String::new());
        }
        format!("\n{}\n", table(headings, &rows))
    });
    rows.retain(|row| row.iter().any(String::is_empty));
    assert!(rows.is_empty(), "fill in the empty cells in {page}:\n{}", table(headings, &rows));
}

/// Formats a Markdown table.
pub fn table(headings: &[&str], rows: &[Vec<String>]) -> String {
    let mut text = format!("| {} |\n|{}\n", headings.join(" | "), "---|".repeat(headings.len()));
    for row in rows {
        let cells: Vec<String> = row.iter().map(|cell| cell.replace('|', "\\|")).collect();
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text
}
