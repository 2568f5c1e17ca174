//! Limits of JSON documents and paths.
//!
//! They decide which writes are refused, so changing one needs a new feature level.

use super::error::JsonError;

/// The most arrays and objects around a value, as in Redis.
pub(crate) const DEPTH_MAX: usize = 128;
/// The largest footprint of a document.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 512 << 20;
pub(crate) const PATH_BYTES_MAX: usize = 64 << 10;
/// The most parentheses and negations around a condition.
pub(crate) const PARENTHESES_MAX: usize = 32;
/// The most filters around a path. Each can recurse through the whole depth of a document.
pub(crate) const FILTERS_MAX: usize = 4;
/// The most memory of a compiled regular expression.
pub(crate) const REGEX_BYTES_MAX: usize = 256 << 10;
/// The most steps of one command. A step takes about as long as visiting one value.
pub(crate) const STEPS_MAX: usize = 10_000_000;
/// The most matches of one command.
pub(crate) const MATCHES_MAX: usize = 1 << 20;

/// Comparing, hashing or copying this many bytes is one step.
pub(super) const BYTES_PER_STEP: usize = 64;

/// The steps that a command has left, and the matches that it has found.
#[derive(Debug)]
pub(crate) struct Budget {
    steps: usize,
    matches: usize,
    matches_max: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self::with_matches(MATCHES_MAX)
    }
}

impl Budget {
    pub(crate) fn with_matches(matches_max: usize) -> Self {
        Self { steps: STEPS_MAX, matches: 0, matches_max: matches_max.min(MATCHES_MAX) }
    }

    pub(crate) fn with_steps(steps: usize) -> Self {
        Self { steps, ..Self::default() }
    }

    pub(crate) fn steps_left(&self) -> usize {
        self.steps
    }

    pub(crate) fn spend(&mut self, steps: usize) -> Result<(), JsonError> {
        self.steps = self.steps.checked_sub(steps).ok_or(JsonError::TooManySteps)?;
        Ok(())
    }

    pub(super) fn count_match(&mut self) -> Result<(), JsonError> {
        self.matches += 1;
        if self.matches > self.matches_max {
            return Err(JsonError::TooManyMatches(self.matches_max));
        }
        Ok(())
    }
}
