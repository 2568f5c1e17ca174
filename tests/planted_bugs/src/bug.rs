//! Parser for the `.bug` files of the simulator, the nemesis and the exhaustive search.
//!
//! ```text
//! A node grants every vote request in a term (§5.2: one vote per term).
//! seed: 2
//!
//! @ src/raft/election/mod.rs handle_request_vote
//! - self.hard_state.vote.is_none_or(|vote| vote == from)
//! + true
//! ```
//!
//! `seed` is a seed that exposes the bug; the search needs none. Each `@` line starts an edit and
//! names a file and a function. An edit without a function is scaffolding, such as an extra field:
//! it is compiled in for all bugs and must not change behaviour.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

/// One planted bug.
#[derive(Clone, Debug)]
pub struct Bug {
    /// The file name without its extension.
    pub name: String,
    /// The whole file.
    pub text: String,
    pub description: String,
    pub seed: u64,
    pub edits: Vec<Edit>,
}

/// The replacement of one token sequence.
#[derive(Clone, Debug, Default)]
pub struct Edit {
    pub file: String,
    pub function: Option<String>,
    pub old: String,
    pub new: String,
}

/// Reads all bugs of a directory, ordered by number.
pub fn load_all(directory: &Path) -> Result<Vec<Bug>> {
    let mut bugs = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_string_lossy().strip_suffix(".bug") {
            let text = fs::read_to_string(entry.path())?;
            bugs.push(Bug::parse(name, &text).with_context(|| format!("cannot parse {name}.bug"))?);
        }
    }
    bugs.sort_by_key(|bug| (bug.name.find('-'), bug.name.clone()));
    Ok(bugs)
}

impl Bug {
    pub fn parse(name: &str, text: &str) -> Result<Self> {
        let (head, rest) = text.split_at(text.find("\n@").context("no '@ FILE FUNCTION' line")?);
        let (description, seed) = head.split_once("\nseed: ").unwrap_or((head, "1"));
        let lines = rest.lines().map(str::trim).filter(|line| !line.is_empty());
        let seed = seed.trim().parse().context("the seed is not a number")?;
        let mut edits: Vec<Edit> = Vec::new();
        for line in lines {
            match (line.split_at_checked(1), edits.last_mut()) {
                (Some(("@", place)), _) => {
                    let mut words = place.split_whitespace().map(String::from);
                    let file = words.next().context("'@' needs a file name")?;
                    edits.push(Edit { file, function: words.next(), ..Edit::default() });
                }
                (Some(("-", code)), Some(edit)) => edit.old.push_str(code),
                (Some(("+", code)), Some(edit)) => edit.new.extend([code, "\n"]),
                _ => bail!("expected '@ FILE FUNCTION', then '- CODE' and '+ CODE'; found: {line}"),
            }
        }
        ensure!(edits.iter().any(|edit| edit.function.is_some()), "no edit names a function");
        ensure!(edits.iter().all(|edit| !edit.old.is_empty()), "an edit has no '-' line");
        let description = description.lines().collect::<Vec<_>>().join(" ");
        Ok(Self { name: name.into(), text: text.into(), description, seed, edits })
    }

    /// Returns whether `filter` is this bug's number or, if it is no number, part of its name.
    pub fn matches(&self, filter: &str) -> bool {
        match filter.parse::<u32>() {
            Ok(number) => self.name.starts_with(&format!("{number:02}-")),
            Err(_) => self.name.contains(filter),
        }
    }

    /// Stores another seed in the bug's file.
    pub fn record_seed(&self, directory: &Path, seed: u64) -> Result<()> {
        let line = |seed: u64| format!("\nseed: {seed}");
        ensure!(self.text.contains(&line(self.seed)), "{} has no 'seed: N' line", self.name);
        let text = self.text.replacen(&line(self.seed), &line(seed), 1);
        Ok(fs::write(directory.join(format!("{}.bug", self.name)), text)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_file_is_rejected_with_the_reason() {
        for (text, reason) in [
            ("A bug.\nseed: 1\n- x", "no '@ FILE FUNCTION' line"),
            ("A bug.\nseed: x\n@ a.rs f", "not a number"),
            ("A bug.\nseed: 1\n@ a.rs f\nx", "found: x"),
            ("A bug.\nseed: 1\n@ a.rs\n- x", "no edit names a function"),
            ("A bug.\nseed: 1\n@ a.rs f\n+ x", "no '-' line"),
        ] {
            let error = Bug::parse("01-a", text).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
