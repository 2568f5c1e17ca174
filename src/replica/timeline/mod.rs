//! Timelines: decides which cluster is the real one. `docs/internals/timelines.md` has the
//! rules, whose numbers appear in the comments here.
//!
//! A *timeline* is the history of one cluster. Founding starts the first one of a deployment, and
//! each restore, recovery or promotion starts another. All code in this folder is pure. The node,
//! the command line and the archive collect facts, call it, and carry out its decisions.
//!
//! | Module | Job |
//! |---|---|
//! | `record` | The [`Timeline`] record: how it begins, and which of two timelines wins |
//! | `peer` | The part of the polls that concerns timelines |
//! | `guard` | The state machine of a node, with its table |
//! | `empty` | Which cluster an empty node joins, and whether it may found one |
//! | `candidate` | The conditions under which a new timeline begins to serve |
//! | `takeover` | The rule of `--replace`, and which of several restored backups is kept |
//! | `advice` | The alarms, each with the command that ends it |
//! | `versions` | When a cluster raises its key versions above those of another timeline |
//! | [`automatic`] | When `--archive-restore` waits for its parent |
//! | [`startup`] | Whether the flags and the directory let a node start |
//! | [`shards`] | Which timeline owns a shard, as the other shards see it |
//! | [`map`] | Which groups a node takes for the owners of the shards |
//! | `succession` | Whether a claim to a shard comes from a copy of the deployment |
//! | [`owners`] | Which former owners of a shard its new owner stops |
//! | [`choice`] | The log from which a command starts a timeline |
//! | [`switch`] | Which deployment serves during an online resharding |

mod advice;
pub mod automatic;
mod candidate;
pub mod choice;
mod empty;
mod guard;
pub mod map;
pub mod owners;
mod peer;
mod record;
pub mod shards;
pub mod startup;
mod succession;
pub mod switch;
mod takeover;
mod versions;

pub use advice::Advice;
pub use candidate::Electorate;
pub(crate) use candidate::correct_join;
pub use empty::Heard;
pub use guard::{Effects, Event, Guard, Move, Start, Stored};
pub use peer::{Origin, Peer, REPLACEMENTS_MAX, Seat, Standing, State};
pub use raftkv_storage::timeline::Purpose;
pub use record::{Timeline, View, begin, keep_site, parse_cluster_id, root_of, set_request_time};
pub use takeover::{PARENT_USES_TLS, Source, StoppedBy};
pub use versions::VersionFloor;

#[cfg(test)]
mod tests;
