//! Derives the exercises from the real source.
//!
//! A file in `exercises` is named after a step of the course, and has the format of a planted bug.
//! Its `-` lines are the code that the learner writes, and its `+` lines replace that code with the
//! task. All other code of the function is given. If the real code changes, the `-` lines no longer
//! match, and a test fails until the task has been reviewed.

use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use raftkv_planted_bugs::bug::{Bug, Edit};
use raftkv_planted_bugs::mutate::{locate, splice};
use raftkv_planted_bugs::tokens::Tokens;

use crate::{read, root};

/// The Raft crate's directory in the repository.
pub const CRATE: &str = "src/raft";

pub struct Exercise {
    /// The step of the course.
    pub step: String,
    pub name: String,
    pub title: String,
    pub functions: Vec<Function>,
}

/// A function that the learner writes.
pub struct Function {
    pub name: String,
    /// The path below the crate's directory.
    pub file: PathBuf,
    pub edits: Vec<Edit>,
    /// The body in the repository, and the body with the task.
    pub real: String,
    pub empty: String,
}

/// Returns all exercises, in the order of the course.
pub fn load_all() -> Result<Vec<Exercise>> {
    let mut exercises = Vec::new();
    for entry in fs::read_dir(root().join("tests/lab/exercises"))? {
        let entry = entry?;
        let file_name = entry.file_name().to_string_lossy().into_owned();
        let Some((step, name)) = file_name.strip_suffix(".txt").and_then(|it| it.split_once('-'))
        else {
            continue;
        };
        let Bug { description, edits, .. } = Bug::parse(name, &read(&entry.path())?)?;
        let functions = edits.chunk_by(|a, b| a.function == b.function).map(Function::new);
        let functions = functions.collect::<Result<_>>().with_context(|| {
            format!("tests/lab/exercises/{file_name} no longer matches {CRATE}; is that unchanged?")
        })?;
        let (step, name) = (step.to_owned(), name.to_owned());
        exercises.push(Exercise { step, name, title: description.trim().into(), functions });
    }
    exercises.sort_by_key(|it| (it.step.len(), it.step.clone()));
    Ok(exercises)
}

/// Returns the exercise with this step number or name.
pub fn find(wanted: &str) -> Result<Exercise> {
    let mut all = load_all()?;
    let is_wanted = |it: &Exercise| it.step == wanted || it.name.eq_ignore_ascii_case(wanted);
    match all.iter().position(is_wanted) {
        Some(at) => Ok(all.swap_remove(at)),
        None => bail!("there is no exercise {wanted:?}. Choose one of these:\n{}", list(&all)),
    }
}

/// Returns one line for each exercise.
pub fn list(all: &[Exercise]) -> String {
    let lines = all.iter().map(|it| format!("  {}  {:12} {}", it.step, it.name, it.title));
    Vec::from_iter(lines).join("\n")
}

impl Function {
    fn new(edits: &[Edit]) -> Result<Self> {
        let name = edits[0].function.clone().context("an edit names no function")?;
        let file = PathBuf::from(&edits[0].file);
        let source = read(&root().join(&file))?;
        let tokens = Tokens::parse(&source)?;
        let (mut body, mut replacements) = (0..0, Vec::new());
        for edit in edits {
            let code;
            (code, body) = locate(&tokens, &name, edit)?;
            let lines = lines_with_comments(&source, code);
            let indent = source[lines.clone()].bytes().take_while(|it| *it == b' ').count();
            // Each line of the edit begins with the space that has followed its `+`.
            let task = edit.new.lines().map(|line| format!("{}{line}\n", " ".repeat(indent - 1)));
            replacements.push((lines, task.collect()));
        }
        let (real, empty) = (source[body.clone()].into(), splice(&source, body, replacements)?);
        let file = file.strip_prefix(CRATE)?.into();
        Ok(Self { name, file, edits: edits.to_vec(), real, empty })
    }
}

/// Extends a range to whole lines, and over the comment before it, which would reveal the answer.
fn lines_with_comments(source: &str, code: Range<usize>) -> Range<usize> {
    let line_start = |at: usize| source[..at].rfind('\n').map_or(0, |newline| newline + 1);
    let mut start = line_start(code.start);
    while source[line_start(start - 1)..start].trim_start().starts_with("//") {
        start = line_start(start - 1);
    }
    start..source[code.end..].find('\n').map_or(source.len(), |newline| code.end + newline + 1)
}
