//! Internal commands that administer the cluster. Each is the only command of its log entry.

use super::command::{Args, Batch, Flags as F, Spec, by_id, decode};
use super::level::FeatureLevel;
use super::reply::SYNTAX;
use super::{Reply, Writer};

const UPGRADE: u16 = 400;
const RESET_CLOCK: u16 = 401;

pub(super) const ROWS: &[Spec] = &[
    Spec::write(UPGRADE, "cluster.upgrade", 2, upgrade).with(&[F::INTERNAL]),
    // It rewrites every deadline, so it is always applied on a worker thread.
    Spec::write(RESET_CLOCK, "cluster.reset-clock", 2, reset_clock)
        .with(&[F::INTERNAL])
        .walks(|_, _| usize::MAX)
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
}

impl AdminEntry {
    /// Returns the batch to propose.
    #[must_use]
    pub fn batch(self) -> Batch {
        let (id, argument) = match self {
            Self::Upgrade(level) => (UPGRADE, u64::from(level.0)),
            Self::ResetClock(time_ms) => (RESET_CLOCK, time_ms),
        };
        let mut batch = Batch::new();
        let spec = by_id(id).expect("the command table includes this module");
        batch.push(spec, &[argument.to_string().as_bytes()]);
        batch
    }

    /// Recognises the payload of a log entry.
    #[must_use]
    pub fn decode(payload: &[u8]) -> Option<Self> {
        let (_, mut commands) = decode(payload).ok()?;
        let id = commands.peek_id().filter(|id| [UPGRADE, RESET_CLOCK].contains(id))?;
        let mut args = Args::default();
        commands.next(&mut args).ok()?;
        match id {
            UPGRADE => argument(&args).map(FeatureLevel).map(Self::Upgrade),
            _ => argument(&args).map(Self::ResetClock),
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
