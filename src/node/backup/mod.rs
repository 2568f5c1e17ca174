//! Backups and exports of a running node: streamed to a client, or written on a schedule.

pub(crate) mod archive;
pub(crate) mod offload;
mod schedule;
mod space;
mod stream;

pub(crate) use schedule::Schedule;
pub(crate) use stream::{Content, Frozen, Streams, freeze};
