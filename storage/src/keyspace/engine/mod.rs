//! Execution engine: encodes commands into log entries, and runs them against the database.
//!
//! A frontend builds a [`batch`], which becomes leading reads and one log [`entry`]. The leader may
//! answer it from a [`dry_run`]. Otherwise every replica's [`keyspace`] applies the committed entry
//! through [`execute`]. The engine learns how commands differ from their specs, never from their
//! names.

pub(super) mod authorize;
pub(super) mod batch;
mod blame;
pub(super) mod blocking;
pub(super) mod containment;
pub(super) mod cost;
mod dedup;
mod demand;
pub(super) mod dry_run;
mod edit_cost;
pub(super) mod entry;
pub(super) mod eviction;
mod execute;
pub(super) mod handout_rules;
pub(super) mod handouts;
mod hits;
mod indexing;
mod key_miss;
mod key_order;
pub(super) mod keyspace;
mod logged_reads;
mod logged_replies;
mod lru;
pub(super) mod memory;
pub(crate) mod overdue;
pub(super) mod own_limits;
mod prefetch;
pub(super) mod read_report;
pub(super) mod reads;
mod reply_limits;
pub(super) mod requests;
mod reserve;
pub(super) mod reshard;
pub(super) mod script;
pub(super) mod taken_jobs;
pub(super) mod view;
mod wire;
pub(super) mod working_memory;
