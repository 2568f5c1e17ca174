//! Backups and exports of a running node: streamed to a client, written on a schedule, or kept
//! from before a flush.

pub(crate) mod archive;
mod flush_backlog;
mod flushes;
pub(crate) mod offload;
mod schedule;
mod space;
mod stream;

pub(crate) use schedule::Schedule;
pub(crate) use stream::{Content, Frozen, Streams, freeze};
