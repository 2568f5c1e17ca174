//! Tells whether stored objects and a log have the same history.
//!
//! Clusters started from copies of the same disks can have different entries at the same term and
//! index. A command has a timestamp and a random seed, so the last one identifies a history.

use raftkv_replica::persist::backup::Backup;
use raftkv_storage::types::{Entry, EntryId, Index, Payload};

use crate::error::Error;
use crate::folder::Folder;
use crate::objects::clock::{LogClock, clock_change};
use crate::objects::entries;
use crate::objects::names::{Base, Chunk};

/// How many entries before a base are searched for its last command.
const LOOKBACK_ENTRIES: Index = 16;

/// Data from an archived chunk or base that can be compared with a node's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// This index was committed.
    Reached(Index),
    /// An entry and its checksum.
    Entry(EntryId, u32),
    /// The last entry of a base, and the log time after it.
    State(EntryId, LogClock),
}

/// The committed entries of a node.
pub struct LocalLog<'a> {
    /// The last entry that log compaction has removed.
    pub base: EntryId,
    /// The last entry that `read` can return.
    pub through: Index,
    /// An upper bound on the cluster's last index when the archive was listed, if a quorum has
    /// confirmed one. An object with a higher index is from another history.
    pub limit: Option<Index>,
    /// Returns an entry, if it is readable.
    pub read: &'a dyn Fn(Index) -> Option<Entry>,
}

impl Evidence {
    pub(crate) fn of(entry: &Entry) -> Self {
        Self::Entry(entry.id, entries::checksum(entry))
    }

    pub(crate) fn of_base(backup: &Backup) -> Self {
        Self::State(backup.summary().origin.meta.last, LogClock::after(backup))
    }

    pub(crate) fn index(self) -> Index {
        match self {
            Self::Reached(index) => index,
            Self::Entry(id, _) | Self::State(id, _) => id.index,
        }
    }

    /// Returns whether the object is from another history, or `None` if `log` is too far behind.
    pub(crate) fn is_foreign(self, log: &LocalLog<'_>) -> Option<bool> {
        let index = self.index();
        if index > log.through {
            return log.limit.is_some_and(|limit| index > limit).then_some(true);
        }
        Some(match self {
            Self::Reached(_) => false,
            Self::Entry(id, _) | Self::State(id, _) if index <= log.base.index => {
                id.term > log.base.term || index == log.base.index && id != log.base
            }
            Self::Entry(..) => (log.read)(index).is_some_and(|own| self.contradicts(&own)),
            Self::State(..) => {
                let recent = index.saturating_sub(LOOKBACK_ENTRIES)..=index;
                let mut own = recent.rev().map_while(log.read);
                let decisive = own.find(|it| is_command(it) || self.contradicts(it));
                decisive.is_some_and(|it| self.contradicts(&it))
            }
        })
    }

    /// Returns whether `entry` disagrees with this evidence. `entry` is the one at the same index
    /// or, for a base, one of the entries back to the preceding command.
    pub(crate) fn contradicts(self, entry: &Entry) -> bool {
        match self {
            Self::Reached(_) => false,
            Self::Entry(..) => self != Self::of(entry),
            Self::State(id, clock) => {
                let is_later = clock.time_of(entry).is_some_and(|it| it > clock.time_ms);
                id.index == entry.id.index && id != entry.id
                    || is_later && clock_change(entry).is_none()
            }
        }
    }
}

fn is_command(entry: &Entry) -> bool {
    matches!(entry.payload, Payload::Command(_))
}

impl Folder {
    /// Returns the last command and the last entry of a chunk, up to index `through`. Returns no
    /// entries if the chunk is unreadable, because that says nothing about its history.
    pub(crate) fn last_entries(&self, chunk: Chunk, through: Index) -> Result<Vec<Entry>, Error> {
        let path = chunk.path();
        let read = || {
            let download = self.store.join(&path).read(chunk.bytes)?;
            let mut input = self.allowing_unencrypted().unpack(&path, download)?;
            let mut last = Vec::new();
            for index in chunk.first..=through {
                let entry = entries::read(&mut input, index)
                    .map_err(|error| Error::from_io(&self.url(&path), error))?;
                last.retain(|it| is_command(it) && !is_command(&entry));
                last.push(entry);
            }
            Ok(last)
        };
        read().or_else(|it: Error| if it.is_about_content() { Ok(Vec::new()) } else { Err(it) })
    }

    /// Reads the evidence in a base's header. An unreadable base gives only its index.
    pub(crate) fn evidence_of(&self, base: Base) -> Result<Evidence, Error> {
        match self.allowing_unencrypted().read_base(base, |it| Ok(Evidence::of_base(&it))) {
            Err(error) if error.is_about_content() => Ok(Evidence::Reached(base.index)),
            other => other,
        }
    }
}
