//! Backups of a running node: streamed to a client, or written to a directory on a schedule.

mod directory;
mod schedule;
mod stream;

pub(super) use schedule::Schedule;
pub(super) use stream::{Frozen, Streams, freeze};
