//! Object names. They hold every index and time that is needed to plan a restore.
//!
//! ```text
//! CLUSTER/base/INDEX-TIME
//! CLUSTER/log/FIRST-TIME/FIRST-LAST-TIME[-clock]
//! ```
//!
//! A name that is not in its canonical form belongs to another program, and is ignored.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use raftkv_storage::types::{ClusterId, INDEX_LIMIT, Index};

pub(crate) const BASES: &str = "base";
pub(crate) const LOG: &str = "log";
/// An empty object `NAME.foreign` quarantines the group or base `NAME`.
pub(crate) const FOREIGN: &str = ".foreign";
/// An empty object `NAME.renew` asks the leader for a base that is newer than `NAME`.
pub(crate) const RENEW: &str = ".renew";
/// Bounds the memory that the comparison of overlapping chunks needs.
pub(crate) const CHUNK_ENTRIES_MAX: usize = 1 << 20;
/// The end of the year 9999, after which RFC 3339 has no dates.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// A position in a cluster's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    /// The last applied entry.
    pub index: Index,
    /// A time at which it was the last, in Unix milliseconds.
    pub time_ms: u64,
}

impl Point {
    pub(crate) fn name(self) -> String {
        format!("{:016}-{:013}", self.index, self.time_ms)
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (index, time_ms) = name.split_once('-')?;
        let point = Self { index: index.parse().ok()?, time_ms: time_ms.parse().ok()? };
        (point.index <= INDEX_LIMIT && point.name() == name).then_some(point)
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "index {} ({})", self.index, timestamp(self.time_ms))
    }
}

/// Formats Unix milliseconds as in RFC 3339.
pub fn timestamp(time_ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(time_ms.min(TIME_MS_MAX));
    humantime::format_rfc3339_millis(time).to_string()
}

/// A backup in an archive, from which the log can be replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Base {
    /// The last entry that it contains.
    pub index: Index,
    /// When it was taken, in Unix milliseconds. No entry in it is later.
    pub time_ms: u64,
    /// Its stored size.
    pub bytes: u64,
}

impl Base {
    /// Returns its position.
    #[must_use]
    pub fn point(self) -> Point {
        Point { index: self.index, time_ms: self.time_ms }
    }

    pub(crate) fn path(self) -> String {
        format!("{BASES}/{}", self.point().name())
    }
}

/// An object with consecutive entries. One without entries is an idle marker: the log ended at
/// `last`, one below `first`, at its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Chunk {
    pub(crate) first: Index,
    pub(crate) last: Index,
    /// The log time after its last entry, or zero if no entry has a time.
    pub(crate) time_ms: u64,
    /// Whether its only entry sets the cluster's clock.
    pub(crate) sets_clock: bool,
    /// The name of its group, which is the folder that holds it. No chunk begins before its group.
    pub(crate) group: Point,
    pub(crate) bytes: u64,
}

impl Chunk {
    pub(crate) fn parse(group: Point, name: &str, bytes: u64) -> Option<Self> {
        let mut fields = name.split('-');
        let mut number = || fields.next()?.parse::<u64>().ok();
        let (first, last, time_ms) = (number()?, number()?, number()?);
        let chunk =
            Self { first, last, time_ms, sets_clock: fields.next().is_some(), group, bytes };
        let entries = last.checked_add(1)?.checked_sub(first)?;
        let is_valid = first >= group.index.max(1) && last < INDEX_LIMIT;
        (is_valid && entries <= CHUNK_ENTRIES_MAX as u64 && chunk.name() == name).then_some(chunk)
    }

    pub(crate) fn name(self) -> String {
        let suffix = if self.sets_clock { "-clock" } else { "" };
        format!("{:016}-{:016}-{:013}{suffix}", self.first, self.last, self.time_ms)
    }

    pub(crate) fn path(self) -> String {
        format!("{}/{}", group_path(self.group), self.name())
    }

    pub(crate) fn is_marker(self) -> bool {
        self.last < self.first
    }

    pub(crate) fn end(self) -> Point {
        Point { index: self.last, time_ms: self.time_ms }
    }
}

pub(crate) fn group_path(group: Point) -> String {
    format!("{LOG}/{}", group.name())
}

/// Parses a cluster id in the form in which it is displayed.
pub fn parse_cluster(name: &str) -> Option<ClusterId> {
    u128::from_str_radix(name, 16).ok().map(ClusterId).filter(|id| id.to_string() == name)
}
