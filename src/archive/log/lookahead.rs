//! Lookahead for skip entries, which change the entries before them.
//!
//! Few logs have one, so the first pass of a replay assumes that there is none. It ends at a skip
//! entry or a panic, or else at its target. The log from there to the next base is then searched,
//! because no base is inside a skip's range. If a skip concerns the first pass, there is a second.

use raftkv_replica::persist::state::State;
use raftkv_storage::fs::Place;
use raftkv_storage::keyspace::containment::Skips;
use raftkv_storage::types::{Entry, Index};

use super::reader::LogReader;
use crate::catalog::Catalog;
use crate::error::Error;

/// Is told the index that has been reached. It returns false to stop the work.
pub type Progress<'a> = dyn FnMut(Index) -> bool + 'a;

#[derive(Debug, Default)]
pub(crate) struct Lookahead {
    skips: Skips,
    has_searched: bool,
}

impl Lookahead {
    /// Applies the next entry. After an error, the state is unusable.
    pub(crate) fn apply(
        &mut self,
        state: &mut State,
        entry: &Entry,
        place: &Place,
        progress: &mut Progress<'_>,
    ) -> Result<(), Error> {
        if !progress(entry.id.index) {
            return Err(Error::Interrupted);
        }
        if let Some(start) = self.skips.note(entry) {
            return Err(Error::Refused(format!(
                "entry {} skips a part of entry {start}",
                entry.id
            )));
        }
        state.apply(entry, &self.skips, place).map_err(|it| Error::Refused(it.to_string()))
    }

    /// Returns whether a pass must be repeated. It has applied the log up to `reached`, on its way
    /// to at most `through`. A damaged object ends the search, so that an earlier point can still
    /// be restored.
    pub(crate) fn needs_second_pass(
        &mut self,
        catalog: &Catalog,
        (reached, through): (Index, Index),
        progress: &mut Progress<'_>,
    ) -> Result<bool, Error> {
        if std::mem::replace(&mut self.has_searched, true) {
            return Ok(false);
        }
        let end = catalog.end_of_stretch(through);
        let mut visit = |entry: &Entry| {
            self.skips.note(entry);
            progress(reached).then_some(true).ok_or(Error::Interrupted)
        };
        match (reached < end).then(|| LogReader::new(catalog, reached, end).read(&mut visit)) {
            Some(Err(error)) if !error.is_about_content() => Err(error),
            _ => Ok((reached..=reached + 1).any(|it| self.skips.ranges_with(it).next().is_some())),
        }
    }
}
