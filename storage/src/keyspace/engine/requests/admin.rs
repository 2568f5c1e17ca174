//! Cluster administration entries: encoding and recognition.

use bytes::Bytes;

use crate::cluster::members::Roster;
use crate::keyspace::commands::internal::admin::{
    DEFAULT_MAXMEMORY, RESET_CLOCK, SET_CLOCK_OFFSET, SET_MAXMEMORY, SET_NOTIFIED_EVENTS,
    SET_ROSTER, UPGRADE, argument,
};
use crate::keyspace::commands::internal::version_offset::RAISE_VERSIONS;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::engine::batch::Batch;
use crate::keyspace::engine::entry::{Commands, EntryHeader, decode};
use crate::keyspace::primitives::event_classes::EventSetting;
use crate::keyspace::spec::args::Args;

/// A log entry that administers the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminEntry {
    /// Raises the feature level. The reply is the level from then on.
    Upgrade(FeatureLevel),
    /// Moves log time back to this Unix time in milliseconds. Every key keeps its remaining TTL, so
    /// expired keys stay expired. The reply is the distance in milliseconds.
    ResetClock(u64),
    /// Records the smallest `--maxmemory` among the voters. The reply is OK.
    DefaultMaxmemory(u64),
    /// `CONFIG SET maxmemory`; `None` returns to the default. The reply is OK.
    SetMaxmemory(Option<u64>),
    /// `CONFIG SET notify-keyspace-events`. The reply is OK.
    SetNotifiedEvents(EventSetting),
    /// Sets the milliseconds that are added to the timestamps of later entries. Log time and the
    /// relative deadlines move by the difference; absolute deadlines stay. The reply is how far log
    /// time has moved back, or zero.
    SetClockOffset(i64),
    /// Makes new key versions exceed this revision, which another cluster of the deployment has
    /// served. The reply is OK.
    RaiseVersions(u64),
}

impl AdminEntry {
    /// Returns the batch to propose.
    #[must_use]
    pub fn batch(self) -> Batch {
        let (id, argument) = match self {
            Self::Upgrade(level) => (UPGRADE, Some(i128::from(level.0))),
            Self::ResetClock(time_ms) => (RESET_CLOCK, Some(time_ms.into())),
            Self::DefaultMaxmemory(bytes) => (DEFAULT_MAXMEMORY, Some(bytes.into())),
            Self::SetMaxmemory(bytes) => (SET_MAXMEMORY, bytes.map(i128::from)),
            Self::SetClockOffset(offset_ms) => (SET_CLOCK_OFFSET, Some(offset_ms.into())),
            Self::RaiseVersions(floor) => (RAISE_VERSIONS, Some(floor.into())),
            Self::SetNotifiedEvents(setting) => (SET_NOTIFIED_EVENTS, Some(setting.bits().into())),
        };
        let argument = argument.map(|number| number.to_string()).unwrap_or_default();
        Batch::of_id(id, &[argument.as_bytes()])
    }

    /// Recognises the payload of a log entry.
    #[must_use]
    pub fn decode(payload: &[u8]) -> Option<Self> {
        Self::first_of(decode(payload).ok()?.1)
    }

    /// Recognises a batch that [`AdminEntry::batch`] has built.
    #[must_use]
    pub fn of_batch(batch: &Batch) -> Option<Self> {
        Self::first_of(batch.written())
    }

    fn first_of(mut commands: Commands<'_>) -> Option<Self> {
        let is_admin = |id: &u16| {
            matches!(*id, UPGRADE..=SET_NOTIFIED_EVENTS | SET_CLOCK_OFFSET | RAISE_VERSIONS)
        };
        let id = commands.peek_id().filter(is_admin)?;
        let mut args = Args::default();
        commands.next(&mut args).ok()?;
        match id {
            UPGRADE => argument(&args).map(FeatureLevel).map(Self::Upgrade),
            RESET_CLOCK => argument(&args).map(Self::ResetClock),
            SET_CLOCK_OFFSET => argument(&args).map(Self::SetClockOffset),
            DEFAULT_MAXMEMORY => argument(&args).map(Self::DefaultMaxmemory),
            RAISE_VERSIONS => argument(&args).map(Self::RaiseVersions),
            SET_MAXMEMORY => Some(Self::SetMaxmemory(argument(&args))),
            _ => argument(&args).and_then(EventSetting::from_bits).map(Self::SetNotifiedEvents),
        }
    }
}

/// Returns the payload of a log entry that replaces the roster.
#[must_use]
pub fn roster_entry(roster: &Roster, header: EntryHeader) -> Bytes {
    let batch = Batch::of_id(SET_ROSTER, &[&roster.encode()]);
    batch.into_parts(header).1.expect("a batch with a write has a payload")
}

/// Recognises the payload of [`roster_entry`]. For any other entry it reads only the header.
#[must_use]
pub fn decode_roster(payload: &[u8]) -> Option<Roster> {
    let (_, mut commands) = decode(payload).ok()?;
    commands.peek_id().filter(|id| *id == SET_ROSTER)?;
    let mut args = Args::default();
    commands.next(&mut args).ok()?;
    Roster::decode(args.at(0))
}
