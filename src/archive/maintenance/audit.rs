//! Passes over a whole archive: verification, and the search for entries.
//!
//! Retention may run meanwhile. It removes a base before that base's log, so an object is missing
//! only if its base is still there.

use raftkv_replica::persist::backup::Backup;
use raftkv_replica::persist::state::State;
use raftkv_storage::types::{Entry, Index};

use crate::catalog::Catalog;
use crate::error::Error;
use crate::log::lookahead::Lookahead;
use crate::log::reader::LogReader;
use crate::objects::clock::LogClock;
use crate::objects::names::{Base, Point, timestamp};
use crate::replay::{ATTEMPTS_MAX, Progress};

/// The result of [`Catalog::verify`].
#[derive(Debug, Default)]
pub struct Verified {
    /// The number of intact bases.
    pub bases: usize,
    /// The number of bases whose digest was compared with that of the replayed log.
    pub compared: usize,
    /// The number of replayed entries.
    pub entries: u64,
    /// The last index and the keyspace digest there, if the replay got that far.
    pub end: Option<(Index, u128)>,
    /// Gaps, unreadable objects and digests that differ.
    pub problems: Vec<String>,
}

impl Verified {
    /// Records an error about the archive's content, and passes on any other.
    fn note<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Err(error) if error.is_about_content() => {
                self.add(error.to_string());
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    fn is_conclusive(&self) -> bool {
        self.end.is_some() || !self.problems.is_empty()
    }

    fn add(&mut self, problem: String) {
        if self.problems.last() != Some(&problem) {
            self.problems.push(problem);
        }
    }
}

impl Catalog {
    /// Reads every object that a restore can use, replays the log from each base to the next, and
    /// compares the digests. It begins with the last base at or before `since_ms`.
    pub fn verify(&self, since_ms: u64, progress: &mut Progress<'_>) -> Result<Verified, Error> {
        let mut verified = Verified::default();
        if self.bases().is_empty() {
            verified.add(format!("{} has no base, so no point can be restored", self.folder()));
        }
        self.verify_listed(since_ms, &mut verified, progress)?;
        for _ in 0..ATTEMPTS_MAX {
            if verified.is_conclusive() {
                break;
            }
            // Retention has deleted even the newest listed base, so list the archive again.
            self.folder().catalog()?.verify_listed(u64::MAX, &mut verified, progress)?;
        }
        if !verified.is_conclusive() {
            return Err(Error::Refused(format!(
                "retention removes the bases of {} faster than they can be read; raise \
                 --archive-retain",
                self.folder()
            )));
        }
        Ok(verified)
    }

    fn verify_listed(
        &self,
        since_ms: u64,
        verified: &mut Verified,
        progress: &mut Progress<'_>,
    ) -> Result<(), Error> {
        let first = self.bases().iter().rposition(|base| base.time_ms <= since_ms).unwrap_or(0);
        let mut replayed = None;
        for (base, through) in self.stretches().skip(first) {
            let before = replayed.take().filter(|state: &State| state.last.index == base.index);
            let Some(mut state) = self.verify_base(base, before, verified)? else { continue };
            let result = self.replay_stretch(&mut state, (base, through), progress);
            verified.entries += state.last.index - base.index;
            if self.is_pruned(base, &result)? {
                continue;
            }
            let result = result.map_err(|error| match error {
                _ if error.is_about_object() => {
                    let valid = state.last.index;
                    Error::Refused(format!("{error}; the nearest valid point is index {valid}"))
                }
                other => other,
            });
            for unneeded in verified.note(result)?.into_iter().flatten() {
                // Retention deletes old idle markers separately, so a missing one is no problem.
                if !matches!(unneeded, Error::Missing { .. }) {
                    verified.add(unneeded.to_string());
                }
            }
            replayed = Some(state);
        }
        let mut gaps = self.gaps();
        gaps.retain(|gap| gap.after.index >= self.bases()[first].index);
        if !gaps.is_empty() {
            // A listing is not atomic: it may show a new base without the log before it.
            let current = self.folder().catalog()?.gaps();
            gaps.retain(|gap| current.iter().any(|it| it.after.index == gap.after.index));
        }
        for gap in gaps {
            let skip =
                |base: Point| format!("; --since {} skips this gap", timestamp(base.time_ms));
            let advice = gap.before.map(skip).unwrap_or_default();
            verified.add(format!("gap: {gap}; the nearest valid point is {}{advice}", gap.after));
        }
        verified.end = replayed.map(|state| (state.last.index, state.keyspace.view().digest()));
        Ok(())
    }

    /// Applies the log after a base to its state. Returns the errors of unneeded chunks.
    fn replay_stretch(
        &self,
        state: &mut State,
        (base, through): (Base, Index),
        progress: &mut Progress<'_>,
    ) -> Result<Vec<Error>, Error> {
        let (place, mut lookahead) = (self.place(), Lookahead::default());
        loop {
            let mut visit =
                |it: &Entry| lookahead.apply(state, it, &place, progress).map(|()| true);
            let result = LogReader::new(self, base.index, through).with_markers().read(&mut visit);
            let pass = (state.last.index, through);
            let is_refused = matches!(result, Err(Error::Refused(_)));
            if !(is_refused && lookahead.needs_second_pass(self, pass, progress)?) {
                return result;
            }
            drop(std::mem::take(&mut state.keyspace));
            *state = self.folder().read_base(base, Backup::load)?;
        }
    }

    /// Returns whether reading a base or its log has failed because of retention.
    fn is_pruned<T>(&self, base: Base, result: &Result<T, Error>) -> Result<bool, Error> {
        Ok(matches!(result, Err(Error::Missing { .. })) && self.folder().has_expired(base)?)
    }

    /// Records an error as [`Verified::note`] does, but ignores one that retention has caused.
    fn note<T>(
        &self,
        base: Base,
        result: Result<T, Error>,
        verified: &mut Verified,
    ) -> Result<Option<T>, Error> {
        if self.is_pruned(base, &result)? { Ok(None) } else { verified.note(result) }
    }

    /// Checks a base against the state that the log has led to. Returns the state to continue with.
    fn verify_base(
        &self,
        base: Base,
        replayed: Option<State>,
        verified: &mut Verified,
    ) -> Result<Option<State>, Error> {
        let folder = self.folder();
        if let Some(state) = replayed {
            let Some(stored) = self.note(base, folder.read_base(base, Backup::verify), verified)?
            else {
                return Ok(Some(state));
            };
            verified.compared += 1;
            let expected = state.keyspace.view().digest();
            if stored == expected {
                verified.bases += 1;
                return Ok(Some(state));
            }
            verified.add(format!(
                "{} has digest {stored:032x}, but the log before it leads to {expected:032x}",
                folder.url(&base.path())
            ));
        }
        let loaded = self.note(base, folder.read_base(base, Backup::load), verified)?;
        verified.bases += usize::from(loaded.is_some());
        Ok(loaded)
    }

    /// Reads the beginning of the newest base, which shows whether the keys fit.
    pub fn check_newest_base(&self) -> Result<(), Error> {
        let Some(&base) = self.bases().last() else { return Ok(()) };
        let result = self.folder().read_base(base, |_| Ok(()));
        if self.is_pruned(base, &result)? { Ok(()) } else { result }
    }

    /// Passes entries to `visit` with their log times, and applies none. It begins at the last base
    /// before `since_ms`. Returns the errors of the objects that it had to skip.
    pub fn scan(
        &self,
        since_ms: u64,
        visit: &mut dyn FnMut(&Entry, u64),
    ) -> Result<Vec<String>, Error> {
        let (mut skipped, mut position) = (Verified::default(), None);
        let earlier = self.bases().iter().take_while(|base| base.time_ms < since_ms).count();
        for (base, through) in self.stretches().skip(earlier.saturating_sub(1)) {
            let read_clock = |backup: Backup| Ok(LogClock::after(&backup));
            let clock = match position.take() {
                Some((index, clock)) if index == base.index => Some(clock),
                _ => self.note(base, self.folder().read_base(base, read_clock), &mut skipped)?,
            };
            let Some(mut clock) = clock else { continue };
            let result = LogReader::new(self, base.index, through).read(&mut |entry| {
                let time_ms = clock.time_of(entry).unwrap_or(clock.time_ms);
                clock.advance(entry);
                visit(entry, time_ms);
                Ok(true)
            });
            position = self.note(base, result, &mut skipped)?.map(|_| (through, clock));
        }
        Ok(skipped.problems)
    }

    /// Returns each base, with the index of the next one or of the end of its period.
    fn stretches(&self) -> impl Iterator<Item = (Base, Index)> {
        let next = self.bases().iter().skip(1).map(|base| base.index).chain([Index::MAX]);
        let pairs = self.bases().iter().zip(next);
        pairs.map(|(&base, next)| (base, next.min(self.period_of(base).last.index)))
    }
}
