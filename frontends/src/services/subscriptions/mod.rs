//! Subscriber counts of the whole cluster, for the replies to PUBLISH and PUBSUB.
//!
//! Each node sends its counts to every peer through a [`Feed`], and the peer stores them through a
//! [`Mirror`]. The counts are not replicated state, and message delivery does not depend on them.

mod counts;
mod directory;
mod outbox;
mod patterns;
#[cfg(test)]
mod tests;

pub use counts::{Count, Topic};
pub use directory::{Directory, Feed, Mirror, MirrorError, Scope};
pub use outbox::{SHARED_NAME_BYTES_MAX, Update};
