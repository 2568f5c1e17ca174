//! Internal commands that administer the cluster. Each is the only command of its log entry.

use super::command::{Args, Batch, Commands, Flags as F, Spec, by_id, decode};
use super::level::FeatureLevel;
use super::reply::SYNTAX;
use super::{Reply, Writer};

const UPGRADE: u16 = 400;
const RESET_CLOCK: u16 = 401;
const DEFAULT_MAXMEMORY: u16 = 402;
const SET_MAXMEMORY: u16 = 403;

pub(super) const ROWS: &[Spec] = &[
    Spec::write(UPGRADE, "cluster.upgrade", 2, upgrade).with(&[F::INTERNAL]),
    // It rewrites every deadline, so it is always applied on a worker thread.
    Spec::write(RESET_CLOCK, "cluster.reset-clock", 2, reset_clock)
        .with(&[F::INTERNAL])
        .walks(|_, _| usize::MAX)
        .gated(|_| FeatureLevel::V2),
    Spec::write(DEFAULT_MAXMEMORY, "cluster.default-maxmemory", 2, default_maxmemory)
        .with(&[F::INTERNAL])
        .gated(|_| FeatureLevel::V2),
    Spec::write(SET_MAXMEMORY, "cluster.set-maxmemory", 2, set_maxmemory)
        .with(&[F::INTERNAL])
        .gated(|_| FeatureLevel::V2),
];

/// A log entry that administers the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AdminEntry {
    /// Raises the feature level. The reply is the level from then on.
    Upgrade(FeatureLevel),
    /// Moves log time back to this Unix time in milliseconds. Every key keeps its remaining TTL, so
    /// expired keys stay expired. The reply is the distance in milliseconds.
    ResetClock(u64),
    /// Records the smallest `--maxmemory` among the members. The reply is OK.
    DefaultMaxmemory(u64),
    /// `CONFIG SET maxmemory`; `None` returns to the default. The reply is OK.
    SetMaxmemory(Option<u64>),
}

impl AdminEntry {
    /// Returns the batch to propose.
    #[must_use]
    pub fn batch(self) -> Batch {
        let (id, argument) = match self {
            Self::Upgrade(level) => (UPGRADE, Some(u64::from(level.0))),
            Self::ResetClock(time_ms) => (RESET_CLOCK, Some(time_ms)),
            Self::DefaultMaxmemory(bytes) => (DEFAULT_MAXMEMORY, Some(bytes)),
            Self::SetMaxmemory(bytes) => (SET_MAXMEMORY, bytes),
        };
        let argument = argument.map(|number| number.to_string()).unwrap_or_default();
        let mut batch = Batch::new();
        let spec = by_id(id).expect("the command table includes this module");
        batch.push(spec, &[argument.as_bytes()]);
        batch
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
        let id = commands.peek_id().filter(|id| (UPGRADE..=SET_MAXMEMORY).contains(id))?;
        let mut args = Args::default();
        commands.next(&mut args).ok()?;
        match id {
            UPGRADE => argument(&args).map(FeatureLevel).map(Self::Upgrade),
            RESET_CLOCK => argument(&args).map(Self::ResetClock),
            DEFAULT_MAXMEMORY => argument(&args).map(Self::DefaultMaxmemory),
            _ => Some(Self::SetMaxmemory(argument(&args))),
        }
    }
}

fn argument<T: std::str::FromStr>(args: &Args<'_>) -> Option<T> {
    str::from_utf8(args.at(0)).ok()?.parse().ok()
}

fn upgrade(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    // A follower rejects an upgrade beyond its own build before the entry reaches its log.
    let level = argument(args).map(FeatureLevel).filter(|level| *level <= FeatureLevel::LATEST);
    let state = writer.database.change().ok_or(Reply::Null)?.cluster_mut();
    state.level = state.level.max(level.ok_or(SYNTAX)?);
    Ok(Reply::Integer(state.level.0.into()))
}

fn reset_clock(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let back_ms = writer.now.saturating_sub(argument(args).ok_or(SYNTAX)?);
    if back_ms > 0 {
        writer.database.change().ok_or(Reply::Null)?.shift_deadlines(writer.now, back_ms);
        writer.now -= back_ms;
    }
    Ok(Reply::Integer(i64::try_from(back_ms).unwrap_or(i64::MAX)))
}

fn default_maxmemory(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let state = writer.database.change().ok_or(Reply::Null)?.cluster_mut();
    state.default_maxmemory = argument(args).ok_or(SYNTAX)?;
    Ok(Reply::Ok)
}

fn set_maxmemory(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let state = writer.database.change().ok_or(Reply::Null)?.cluster_mut();
    state.configured_maxmemory = argument(args);
    Ok(Reply::Ok)
}
