//! Replica tests: Raft, the keyspace and pending requests together, on an in-memory network.

mod blocking;
mod blocking_streams;
mod clock_steps;
mod clocks;
mod databases;
mod dedup;
mod deprecated;
mod elections;
mod entry_costs;
mod fitness;
mod founding;
mod incarnations;
mod key_counts;
mod listings;
mod long_entries;
mod membership;
mod memory;
mod messages;
mod noop_writes;
mod own_limits;
mod readiness;
mod reports;
mod requests;
mod scripts;
mod steps;
mod users;
