//! The catalog: the periods of a cluster's history that can be restored, according to the names.
//!
//! A period begins with a base, and lasts while the log continues it. The catalog holds one record
//! for each base, group and gap, and none for a chunk.

use std::collections::BTreeMap;
use std::fmt;

use raftkv_storage::keyspace::ClusterState;
use raftkv_storage::keyspace::acl::users_after;
use raftkv_storage::types::{Index, Payload, SnapshotMeta};

use crate::error::Error;
use crate::folder::{Chunks, Folder};
use crate::log::evidence::Evidence;
use crate::objects::names::{Base, Chunk, Point, timestamp};

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The last archived entry.
    End,
    /// The state after this entry.
    Index(Index),
    /// The state after the last entry at or before this time, in Unix milliseconds.
    Time(u64),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::End => f.write_str("the end of the archive"),
            Self::Index(index) => write!(f, "index {index}"),
            Self::Time(time_ms) => write!(f, "time {}", timestamp(time_ms)),
        }
    }
}

/// A part of the history, with both of its ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    /// The earliest point.
    pub first: Point,
    /// The latest point.
    pub last: Point,
}

/// Entries that cannot be restored, because the first of them is missing from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The last valid point before the gap.
    pub after: Point,
    /// The base that ends the gap, if one has been taken.
    pub before: Option<Point>,
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} is missing from the log", self.after.index + 1)?;
        match self.before {
            Some(base) => write!(f, ", and the next base is at {base}"),
            None => write!(f, ", and no base follows"),
        }
    }
}

/// An entry that set the cluster's clock, and the log time before it.
#[derive(Clone, Copy, Debug)]
struct ClockChange {
    from_ms: u64,
    to: Point,
}

/// How to reach a target.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    /// The period that holds the target.
    pub(crate) period: Period,
    /// The newest base that is not after the target.
    pub(crate) base: Base,
    /// The target's index is within these bounds.
    pub(crate) at_least: Index,
    pub(crate) at_most: Index,
}

/// The content of a cluster's folder when it was listed.
#[derive(Clone, Debug)]
pub struct Catalog {
    folder: Folder,
    bases: Vec<Base>,
    periods: Vec<Period>,
    /// The ranges of consecutive entries: the first index of each, and its end.
    spans: Vec<(Index, Point)>,
    /// The highest index in each group.
    groups: BTreeMap<Point, Index>,
    clock_changes: Vec<ClockChange>,
    chunks: u64,
    log_bytes: u64,
}

impl Folder {
    /// Lists the whole folder.
    pub fn catalog(&self) -> Result<Catalog, Error> {
        let catalog = Catalog::list(self, self.groups()?)?;
        // A listing is not atomic: it may show a new chunk without the one before it.
        if catalog.open_gap().is_some() { Catalog::list(self, self.groups()?) } else { Ok(catalog) }
    }
}

impl Catalog {
    pub(crate) fn list(folder: &Folder, groups: Vec<Point>) -> Result<Self, Error> {
        let mut catalog = Self {
            folder: folder.clone(),
            bases: Vec::new(),
            periods: Vec::new(),
            spans: Vec::new(),
            groups: BTreeMap::new(),
            clock_changes: Vec::new(),
            chunks: 0,
            log_bytes: 0,
        };
        for chunk in Chunks::new(folder, groups) {
            catalog.add_chunk(chunk?);
        }
        // Retention removes a base before its log, so in this order it cannot cause a false gap.
        for base in folder.bases()? {
            catalog.add_base(base);
        }
        Ok(catalog)
    }

    fn add_chunk(&mut self, chunk: Chunk) {
        self.chunks += u64::from(!chunk.is_marker());
        self.log_bytes = self.log_bytes.saturating_add(chunk.bytes);
        let highest = self.groups.entry(chunk.group).or_default();
        *highest = chunk.last.max(*highest);
        let from_ms = self.spans.last().map_or(0, |(_, end)| end.time_ms);
        let is_new = self.spans.last().is_none_or(|(_, end)| end.index < chunk.last);
        if chunk.sets_clock && is_new {
            self.clock_changes.push(ClockChange { from_ms, to: chunk.end() });
        }
        match self.spans.last_mut().filter(|(_, end)| chunk.first <= end.index + 1) {
            None => self.spans.push((chunk.first, chunk.end())),
            Some((_, end)) if chunk.sets_clock && is_new => *end = chunk.end(),
            Some((_, end)) if chunk.last >= end.index => {
                *end = Point { index: chunk.last, time_ms: from_ms.max(chunk.time_ms) };
            }
            Some(_) => {}
        }
    }

    fn add_base(&mut self, base: Base) {
        self.bases.push(base);
        let span = self.spans.iter().rfind(|(first, _)| *first <= base.index + 1);
        let mut last = span.map_or(base.point(), |(_, end)| base.point().max(*end));
        if self.clock_changes.last().is_none_or(|change| change.to.index <= base.index) {
            last.time_ms = last.time_ms.max(base.time_ms);
        }
        match self.periods.last_mut().filter(|period| base.index <= period.last.index) {
            Some(period) => period.last = period.last.max(last),
            None => self.periods.push(Period { first: base.point(), last }),
        }
    }

    /// Returns the folder.
    #[must_use]
    pub fn folder(&self) -> &Folder {
        &self.folder
    }

    /// Returns the bases, oldest first.
    #[must_use]
    pub fn bases(&self) -> &[Base] {
        &self.bases
    }

    /// Returns the last intact entry after the newest base, with the users at that entry. The rest
    /// of the state is that of the base. No entry is applied.
    pub fn last_users(&self) -> Result<Option<(SnapshotMeta, ClusterState)>, Error> {
        let Some(&base) = self.bases.last() else { return Ok(None) };
        let found = self.folder().read_base(base, |it| Ok(it.summary().clone()))?;
        let (mut meta, mut state) = (found.origin.meta, found.preamble.cluster);
        self.scan(u64::MAX, &mut |entry, _| {
            meta.last = entry.id;
            if let Payload::Command(bytes) = &entry.payload
                && let Some(users) = users_after(&state.users, [&**bytes].into_iter())
            {
                state.users = users.into();
            }
        })?;
        Ok(Some((meta, state)))
    }

    /// Returns the periods that can be restored, oldest first.
    #[must_use]
    pub fn periods(&self) -> &[Period] {
        &self.periods
    }

    /// Returns the gaps after the first base, oldest first.
    #[must_use]
    pub fn gaps(&self) -> Vec<Gap> {
        let between = |it: &[Period]| Gap { after: it[0].last, before: Some(it[1].first) };
        self.periods.windows(2).map(between).chain(self.open_gap()).collect()
    }

    /// Returns the gap that no base has ended.
    fn open_gap(&self) -> Option<Gap> {
        let (after, (_, log_end)) = (self.end()?, self.spans.last()?);
        (log_end.index > after.index).then_some(Gap { after, before: None })
    }

    /// Returns the last point that can be restored.
    #[must_use]
    pub fn end(&self) -> Option<Point> {
        self.periods.last().map(|period| period.last)
    }

    /// Returns the number of chunks, and the stored size of the log.
    #[must_use]
    pub fn log_size(&self) -> (u64, u64) {
        (self.chunks, self.log_bytes)
    }

    /// Returns the earliest and the latest time in any name.
    pub fn lifetime_ms(&self) -> (u64, u64) {
        let log = self.groups.keys().copied().chain(self.spans.iter().map(|(_, end)| *end));
        let times = log.chain(self.bases.iter().map(|base| base.point())).map(|it| it.time_ms);
        let known = times.filter(|time_ms| *time_ms > 0);
        known.fold((u64::MAX, 0), |(first, last), time_ms| (first.min(time_ms), last.max(time_ms)))
    }

    /// Returns the chunks of the groups that reach `index`.
    pub(crate) fn chunks_from(&self, index: Index) -> Chunks {
        let groups = self.groups.iter().filter(|(_, highest)| **highest >= index);
        Chunks::new(&self.folder, groups.map(|(group, _)| *group).collect())
    }

    /// Fails if the archived log and the base disagree at the base's index, so that a replay to
    /// `through` would mix two histories. The replay itself detects any later divergence.
    pub(crate) fn check_log_continues(&self, base: Evidence, through: Index) -> Result<(), Error> {
        let (index, mut expected) = (base.index(), base);
        if through <= index {
            return Ok(());
        }
        let groups = self.groups.iter().filter(|it| (it.0.index..=*it.1).contains(&index));
        for chunk in Chunks::new(&self.folder, groups.map(|(group, _)| *group).collect()) {
            let chunk = chunk?;
            if !(chunk.first..=chunk.last).contains(&index) {
                continue;
            }
            let Some(entry) = self.folder.last_entries(chunk, index)?.pop() else { continue };
            if expected.contradicts(&entry) {
                return Err(Error::Refused(format!(
                    "{} holds two histories, which differ at index {index}, because a copy of \
                     the cluster has written to it",
                    self.folder
                )));
            }
            expected = Evidence::of(&entry);
        }
        Ok(())
    }

    pub(crate) fn period_of(&self, base: Base) -> Period {
        let period = self.periods.iter().rfind(|period| period.first.index <= base.index);
        *period.expect("every base is in a period")
    }

    /// Returns the index of the first base from `index` on, or else of the end of that period.
    pub(crate) fn end_of_stretch(&self, index: Index) -> Index {
        let base = self.bases.iter().map(|base| base.index).find(|base| *base >= index);
        let period = self.periods.iter().rfind(|period| period.first.index <= index);
        base.unwrap_or(Index::MAX).min(period.map_or(index, |period| period.last.index))
    }

    /// Finds the way to a target, or explains why there is none.
    pub(crate) fn plan(&self, target: Target) -> Result<Plan, Error> {
        let Some(oldest) = self.bases.first() else {
            let reason = format!("{} has no base, so no point can be restored", self.folder);
            return Err(Error::Refused(reason));
        };
        let at_least = self.check_unambiguous(target)?;
        let is_reached = |point: Point| match target {
            Target::End => true,
            Target::Index(index) => point.index <= index,
            Target::Time(time_ms) => point.time_ms <= time_ms,
        };
        let Some(&base) = self.bases.iter().rfind(|base| is_reached(base.point())) else {
            return Err(unreachable(format!("{target} is before the first base"), oldest.point()));
        };
        let period = self.period_of(base);
        let gap = self.gaps().into_iter().find(|gap| gap.after == period.last);
        let (at_most, is_covered) = match target {
            Target::End => (period.last.index, gap.is_none()),
            Target::Index(index) => (index, index <= period.last.index),
            Target::Time(time_ms) => (period.last.index, time_ms <= period.last.time_ms),
        };
        if is_covered {
            return Ok(Plan { period, base, at_least, at_most });
        }
        let cause = match gap {
            Some(gap) => format!("{target} is in a gap: {gap}"),
            None => format!("{target} is beyond the end of the archive"),
        };
        Err(unreachable(cause, period.last))
    }

    /// Refuses a time that the log passes twice. Returns the last change of the clock before it.
    fn check_unambiguous(&self, target: Target) -> Result<Index, Error> {
        let Target::Time(time_ms) = target else { return Ok(0) };
        let mut earlier = self.clock_changes.iter().filter(|it| it.to.time_ms <= time_ms);
        match earlier.clone().find(|change| time_ms < change.from_ms) {
            None => Ok(earlier.next_back().map_or(0, |change| change.to.index)),
            Some(ClockChange { from_ms, to }) => Err(Error::Refused(format!(
                "{target} occurs twice: the cluster's clock was set back from {} at {to}; use \
                 --to-index, with an index from 'raftkv archive find'",
                timestamp(*from_ms)
            ))),
        }
    }
}

/// Returns the error for a target that cannot be restored.
pub(crate) fn unreachable(cause: impl fmt::Display, nearest: Point) -> Error {
    let index = nearest.index;
    Error::Refused(format!("{cause}; the nearest valid point is {nearest}: use --to-index {index}"))
}
