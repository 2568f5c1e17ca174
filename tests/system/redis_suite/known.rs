//! Parser for the lists of expected failures.
//!
//! ```text
//! the name of the test # why it cannot pass
//! the name of the test # not run: why it cannot pass, and must not be tried
//! the name of the test # passes: why, although the list that this one amends has it
//! ```
//!
//! Empty lines and lines that begin with `#` are ignored.

use std::collections::{BTreeMap, BTreeSet};

/// The prefix of the reason for a test that must not be run at all.
const NOT_RUN: &str = "not run: ";
const PASSES: &str = "passes: ";

/// Tests that are known to fail, by name, with their reasons.
#[derive(Debug)]
pub(crate) struct Known {
    reasons: BTreeMap<String, String>,
    /// The tests that the suite must contain.
    required: BTreeSet<String>,
}

impl Known {
    /// Parses several lists into one.
    pub(crate) fn read(texts: &[&str]) -> Result<Self, String> {
        let mut all = BTreeMap::new();
        let is_content = |line: &&str| !line.is_empty() && !line.starts_with('#');
        for line in texts.iter().flat_map(|text| text.lines()).filter(is_content) {
            let (name, reason) = line
                .split_once(" # ")
                .ok_or_else(|| format!("an expected failure has no reason: {line}"))?;
            if all.insert(name.trim().to_owned(), reason.trim().to_owned()).is_some() {
                return Err(format!("an expected failure is listed twice: {name}"));
            }
        }
        Ok(Self { required: all.keys().cloned().collect(), reasons: all })
    }

    /// Applies the list for a later release, which may have renamed or removed any listed test.
    pub(crate) fn amend(&mut self, later: Self) {
        self.reasons.extend(later.reasons);
        self.reasons.retain(|_, reason| !reason.starts_with(PASSES));
        self.required = later.required;
    }

    /// Returns why a test cannot pass, if it is known that it cannot.
    pub(crate) fn reason(&self, name: &str) -> Option<&str> {
        self.reasons.get(name).map(String::as_str)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.required.iter().map(String::as_str)
    }

    /// Returns the names of the tests that must not be run.
    pub(crate) fn not_run(&self) -> impl Iterator<Item = &str> {
        let all = self.reasons.iter().filter(|(_, reason)| reason.starts_with(NOT_RUN));
        all.map(|(name, _)| name.as_str())
    }
}
