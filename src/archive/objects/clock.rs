//! Log time, derived from the entries alone, by the rules with which the keyspace applies them.

use raftkv_replica::persist::backup::Backup;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::decode;
use raftkv_storage::types::{Entry, Payload};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogClock {
    pub(crate) time_ms: u64,
    /// The cluster's clock offset, which is added to each entry's timestamp.
    pub(crate) offset_ms: i64,
}

impl LogClock {
    pub(crate) fn after(backup: &Backup) -> Self {
        let preamble = &backup.summary().preamble;
        Self { time_ms: preamble.time_ms, offset_ms: preamble.cluster.clock_offset_ms }
    }

    /// Returns the log time at which an entry is applied, if it has a timestamp.
    pub(crate) fn time_of(self, entry: &Entry) -> Option<u64> {
        let Payload::Command(payload) = &entry.payload else { return None };
        let (header, _) = decode(payload).ok()?;
        Some(self.time_ms.max(header.time_ms.saturating_add_signed(self.offset_ms)))
    }

    pub(crate) fn advance(&mut self, entry: &Entry) {
        self.time_ms = self.time_of(entry).unwrap_or(self.time_ms);
        match clock_change(entry) {
            Some(AdminEntry::ResetClock(time_ms)) => self.time_ms = self.time_ms.min(time_ms),
            Some(AdminEntry::SetClockOffset(offset_ms)) => {
                let by_ms = offset_ms.saturating_sub(self.offset_ms);
                *self = Self { time_ms: self.time_ms.saturating_add_signed(by_ms), offset_ms };
            }
            _ => {}
        }
    }
}

/// Returns the request of an entry that may move log time back.
pub(crate) fn clock_change(entry: &Entry) -> Option<AdminEntry> {
    let Payload::Command(payload) = &entry.payload else { return None };
    AdminEntry::decode(payload)
        .filter(|it| matches!(it, AdminEntry::ResetClock(_) | AdminEntry::SetClockOffset(_)))
}
