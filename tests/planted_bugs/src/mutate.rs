//! Mutant schemata: rewrites source files so that one build contains every bug.
//!
//! The body of each affected function becomes a `match` with one mutated copy per bug and the
//! original as the default. The environment variable [`SWITCH`] selects the bug at run time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::bug::{Bug, Edit};
use crate::tokens::Tokens;

/// The environment variable that holds the name of the active bug.
pub const SWITCH: &str = "PLANTED_BUG";

/// New text for byte ranges of a file.
pub type Replacements = Vec<(Range<usize>, String)>;

/// Returns the new text of each affected file, or an error that lists the edits that do not apply.
pub fn all_files(root: &Path, bugs: &[Bug]) -> Result<BTreeMap<String, String>> {
    let files: BTreeSet<_> =
        bugs.iter().flat_map(|bug| &bug.edits).map(|edit| &edit.file).collect();
    let (mut mutated, mut errors) = (BTreeMap::new(), Vec::new());
    for file in files {
        // In a missing file no edit matches, which reports every bug that names it.
        let source = fs::read_to_string(root.join(file)).unwrap_or_default();
        match one_file(file, source, bugs) {
            Ok(text) => drop(mutated.insert(file.clone(), text)),
            Err(error) => errors.push(format!("{error:#}")),
        }
    }
    ensure!(errors.is_empty(), "update the files of these bugs:\n{}", errors.join("\n"));
    Ok(mutated)
}

fn one_file(file: &str, mut source: String, bugs: &[Bug]) -> Result<String> {
    let edits = bugs.iter().flat_map(|bug| bug.edits.iter().map(move |edit| (&*bug.name, edit)));
    let (scaffolding, mutations): (Vec<_>, Vec<_>) =
        edits.filter(|(_, edit)| edit.file == file).partition(|(_, edit)| edit.function.is_none());
    for (bug, edit) in scaffolding {
        let (code, _) = locate(&Tokens::parse(&source)?, bug, edit)?;
        source.replace_range(code, &edit.new);
    }
    let tokens = Tokens::parse(&source).with_context(|| file.to_owned())?;
    let mut bodies = BTreeMap::<(usize, usize), BTreeMap<&str, Replacements>>::new();
    let mut errors = Vec::new();
    for (bug, edit) in mutations {
        match locate(&tokens, bug, edit) {
            Ok((code, body)) => {
                let mutants = bodies.entry((body.start, body.end)).or_default();
                mutants.entry(bug).or_default().push((code, edit.new.clone()));
            }
            Err(error) => errors.push(error.to_string()),
        }
    }
    ensure!(errors.is_empty(), errors.join("\n"));
    let mut switches = Vec::new();
    for ((start, end), mutants) in bodies {
        switches.push((start..end, switch(&source, start..end, mutants)?));
    }
    splice(&source, 0..source.len(), switches)
}

/// Returns the only match of an edit, and the body of its function if it names one.
pub fn locate(tokens: &Tokens<'_>, bug: &str, edit: &Edit) -> Result<(Range<usize>, Range<usize>)> {
    let with_body = |code: Range<usize>| match &edit.function {
        Some(name) => tokens.body_around(name, &code).map(|body| (code, body)),
        None => Some((code, 0..0)),
    };
    let mut found: Vec<_> = tokens.find(&edit.old).into_iter().filter_map(with_body).collect();
    ensure!(
        found.len() == 1,
        "{bug}: {} {}: expected 1 match, found {}:{}",
        edit.file,
        edit.function.as_deref().unwrap_or("(whole file)"),
        found.len(),
        edit.old
    );
    Ok(found.remove(0))
}

/// Returns a function body that runs one of the mutants or the original.
fn switch(
    source: &str,
    body: Range<usize>,
    mutants: BTreeMap<&str, Replacements>,
) -> Result<String> {
    let mut text = format!(
        "{{ static BUG: std::sync::LazyLock<String> = \
         std::sync::LazyLock::new(|| std::env::var({SWITCH:?}).unwrap_or_default());\n\
         match BUG.as_str() {{\n"
    );
    for (bug, replacements) in mutants {
        let mutant = splice(source, body.clone(), replacements).with_context(|| bug.to_owned())?;
        text += &format!("{bug:?} => {mutant}\n");
    }
    Ok(format!("{text}_ => {} }} }}", &source[body]))
}

/// Returns `source[within]` with the replacements made.
pub fn splice(
    source: &str,
    within: Range<usize>,
    mut replacements: Replacements,
) -> Result<String> {
    replacements.sort_by_key(|(range, _)| range.start);
    let (mut text, mut copied) = (String::new(), within.start);
    for (range, new) in replacements {
        text += source.get(copied..range.start).context("two edits overlap")?;
        text += &new;
        copied = range.end;
    }
    Ok(text + &source[copied..within.end])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mutate(edits: &str) -> Result<String> {
        let bug = Bug::parse("01-a", &format!("A bug.\nseed: 1\n{edits}"))?;
        one_file("a.rs", "fn f() { x + 1 } fn g() { x + x + 1 }".into(), &[bug])
    }

    #[test]
    fn only_the_named_function_gets_a_mutant() {
        let text = mutate("@ a.rs f\n- + 1\n+ - 1").unwrap();
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(text.ends_with(r#""01-a" => { x - 1 } _ => { x + 1 } } } fn g() { x + x + 1 }"#));
    }

    #[test]
    fn edit_must_match_exactly_once() {
        assert!(mutate("@ a.rs f\n- y").unwrap_err().to_string().contains("found 0"));
        assert!(mutate("@ a.rs g\n- x").unwrap_err().to_string().contains("found 2"));
    }
}
