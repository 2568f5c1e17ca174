//! Change feed: the ordered stream of committed key changes, for watchers.
//!
//! The events of an entry are a function of the log, so an event has the same [`Position`] on every
//! node, and a watcher can resume on any of them. Each node records events whether or not it has
//! watchers, and keeps the latest in memory. None of this is in a snapshot.
//!
//! ```text
//! apply ──► Recorder ── once per event-loop iteration ──► Feed ──► watchers
//! ```
//!
//! # Invariants
//!
//! - A watcher gets every matching event after its position, once and in order, or else [`Gone`].
//! - A change to the events that an entry causes needs a new feature level.
//!
//! [`Position`]: event::Position
//! [`Gone`]: watchers::Gone

mod chunk;
pub(crate) mod event;
mod history;
pub(crate) mod idle;
pub(crate) mod recorder;
pub(crate) mod watchers;
