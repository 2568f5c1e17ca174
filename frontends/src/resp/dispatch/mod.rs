//! The command dispatcher: checks commands, runs them in as few batches as possible, and writes the
//! replies to a [`Sink`](sink::Sink). It knows no transport.
//!
//! | Module | Job |
//! |---|---|
//! | `direct`, `direct_request`, `collector` | Serve callers without a connection |
//! | `dispatcher` | Owns the session, admits each command, and decides where it runs |
//! | `gate` | Checks the login and its permissions |
//! | `follower` | Selects the commands that a follower serves in redirect mode |
//! | `request`, `reparse` | Check a parsed request, and parse it again |
//! | `pipeline`, `transaction`, `blocking` | The three ways to run data commands |
//! | `joiner`, `deferred`, `submitter` | Let all kinds of commands share a pipeline's syncs |
//! | `subscription`, `relay` | SUBSCRIBE and its relatives; the messages of a direct request |
//! | `executor` | Submits batches to the store, and waits out elections |
//! | `proxied` | Gives a proxy's request its ID, and ends it after one use of the store |
//! | `recorder` | Feeds the statistics, the slow log and MONITOR |
//! | `sink` | The interface to the receiver of the replies |

mod blocking;
mod collector;
pub(super) mod context;
pub(super) mod deferred;
pub(super) mod departure;
pub(super) mod direct;
mod direct_request;
pub(super) mod dispatcher;
mod executor;
mod follower;
mod gate;
mod joiner;
pub(super) mod pipeline;
pub(super) mod proxied;
mod recorder;
mod relay;
mod reparse;
pub(super) mod request;
pub(super) mod sink;
mod submitter;
mod subscription;
mod transaction;
