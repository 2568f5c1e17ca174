//! The keyspace: a deterministic state machine with Redis' data types and commands.
//!
//! Every replica applies the same log entries in the same order, and must reach the same state,
//! byte for byte. So this module reads no clock, uses no local randomness and iterates over no hash
//! map. The time and the random seed come in each entry's [header](command::EntryHeader), and keys
//! are ordered by a fixed hash. Applying a valid entry cannot fail: an error is only a reply.
//!
//! # Layers
//!
//! Each layer imports only from those below it. The public modules re-export parts of them.
//!
//! | Layer | Contents |
//! |---|---|
//! | `engine` | [`Keyspace`], [`View`], batches, execution, dry runs, blocked clients |
//! | `commands` | The command table, and specs and handlers by family |
//! | `spec` | The types that describe a command |
//! | `rdb` | Redis' serialisation format, for DUMP, RESTORE, import and export |
//! | `db` | [`Reader`], [`Writer`], the key trie, expiry, cluster state, snapshots |
//! | `search` | Secondary indexes and their query language |
//! | `users` | Users and ACL rules |
//! | `values` | Strings and collections |
//! | `primitives` | [`Reply`], numbers, hashes, byte encodings |
//!
//! # Log time
//!
//! Each entry sets `now = max(now, timestamp + clock offset)`. Only a clock reset or a new offset
//! ([`admin`]) moves it back. A key has expired for all commands once `now >= deadline`. As in
//! Redis, DBSIZE, [`View::len`] and [`View::expiring`] count stored keys, so they can include
//! expired keys for a few entries after thousands expire together.

mod commands;
mod db;
mod engine;
mod primitives;
mod rdb;
mod search;
mod spec;
mod users;
mod values;

pub use db::audit::{AuditTrail, Audited, Flushed};
pub use db::changes;
pub use db::cluster_state::ClusterState;
pub use db::database::Garbage;
pub use db::level::FeatureLevel;
pub use db::limits::{ClusterLimits, LimitValue};
pub use db::lookups::Lookups;
pub use db::reader::Reader;
pub use db::settings::ClusterSettings;
pub use db::snapshot::Preamble;
pub use db::writer::{SHARED_BYTES_MIN, Writer};
pub use engine::cost::Cost;
pub use engine::dry_run::DryRun;
pub use engine::keyspace::Keyspace;
pub use engine::view::View;
pub use primitives::db_index::DbIndex;
pub use primitives::reply;
pub use primitives::reply::Reply;
pub use primitives::{glob, panics, reply_codec, resp};

/// Users, ACL rules and the permission check.
pub mod acl {
    pub use super::engine::authorize::{NO_AUTH, TRANSACTION_DENIED, users_after};
    pub use super::spec::permission::{Denial, IndexPrefixes};
    pub use super::users::caller::{Caller, Revoked};
    pub use super::users::caller::{CallerDecoder, CallerEncoder};
    pub use super::users::change::{Change, Definitions, Operation};
    pub use super::users::password::Hash;
    pub use super::users::rule::{
        CATEGORIES, MODULE_CATEGORIES, NameCheck, RuleError, Rules, UNKNOWN_NAME,
    };
    pub use super::users::selector::{Selector, literal_prefix, matches};
    pub use super::users::table::{DEFAULT_USER, Users, Version, check_name};
    pub use super::users::user::User;
}

/// Log entries that administer the cluster.
pub mod admin {
    pub use super::engine::requests::admin::{AdminEntry, decode_roster, roster_entry};
}

/// Command specs, the command table, and the encoding of commands in log entries.
pub mod command {
    pub use super::commands::table::{all, by_id, internal, lookup};
    pub use super::engine::batch::Batch;
    pub use super::engine::batch::key_hashes::Key;
    pub use super::engine::batch::merge::Merger;
    pub use super::engine::batch::pieces::Pieces;
    pub use super::engine::batch::routing::Position;
    pub use super::engine::batch::steps::{Step, StepKind, WATCHED_KEY_CHANGED};
    pub use super::engine::entry::{Commands, DecodeError, EntryHeader, decode, time_entry};
    pub use super::engine::keyspace::is_valid;
    pub use super::engine::overdue::is_overdue_refusal;
    pub use super::engine::own_limits::is_discarded;
    pub use super::engine::read_report::{Access, AccessKind, ReadReport};
    pub use super::engine::reads::Reads;
    pub use super::primitives::supervisor::Supervisor;
    pub use super::spec::args::Args;
    pub use super::spec::command::{Handler, Spec};
    pub use super::spec::flags::Flags;
    pub use super::spec::keys::{Begin, Find, KeySpec};
}

/// The diagnosis of an entry that panics, and the log entries that skip its commands.
pub mod containment {
    pub use super::engine::containment::diagnosis::{Diagnosis, Fingerprint};
    pub use super::engine::containment::skip::{Resolved, Skip, Skips};
}

/// Exactly-once execution of retried requests.
pub mod dedup {
    pub use super::db::dedup::{DedupId, NOT_RUN, REPLIES_UNAVAILABLE};
    pub use super::db::idempotency::{
        IdempotencyKey, KEY_OUT_OF_MEMORY, KEY_REUSED, REPLIES_DROPPED, TOO_MANY_KEYS,
    };
}

/// Defragmentation of the heap, in steps.
pub mod defragment {
    pub use super::db::defragment::{Cursor, Progress};
}

/// The change feed: the ordered stream of committed key changes, and its watchers.
pub mod feed {
    pub use super::db::feed::event::{Event, EventKind, EventValue, Filter, Position};
    pub use super::db::feed::idle::WatcherId;
    pub use super::db::feed::recorder::Recorder;
    pub use super::db::feed::watchers::{Feed, Gone, Progress};
}

/// Requests of the HTTP API, and decoders for their replies.
pub mod http {
    pub use super::commands::internal::listing::{PAGE_BYTES, PAGE_ITEMS_MAX};
    pub use super::commands::internal::tree::TreeOptions;
    pub use super::commands::internal::versions::Versions;
    pub use super::engine::requests::http::{
        Found, Outcome, delete_if, deleted, found, get, get_document, is_document, list, list_tree,
        listed, put_document, put_if, revision, written,
    };
}

/// The steps and the replicated progress of `raftkv import`.
pub mod import {
    pub use super::db::imports::{DbSet, HOLD_MS, POSITION_BYTES_MAX, Record};
    pub use super::engine::requests::import::{
        KeyOrField, ONE_DATABASE, State, Step, StepKind, check_shard, claim, decode_request, end,
        flush, ids, keys, lasting, merges, owned, owner, state,
    };
    pub use super::rdb::part::union::MergeOutcome;
}

/// The declared cache, and eviction.
pub mod cache {
    pub use super::db::cache::scope::CacheScope;
    pub use super::db::imports::IMPORT_EVICTED;
    pub use super::db::key_id::KeyId;
    pub use super::engine::eviction::Evictor;
}

/// Errors and size units of the memory limit.
pub mod memory {
    pub use super::db::scratch::NO_WORKING_MEMORY;
    pub use super::engine::handout_rules::Handout;
    pub use super::engine::handouts::{HandoutRoute, Handouts};
    pub use super::engine::memory::is_out_of_memory;
    pub use super::engine::memory::{OUT_OF_MEMORY, TRANSACTION_OUT_OF_MEMORY, parse_size};
    pub use super::engine::taken_jobs::TakenJobs;
    pub use super::engine::working_memory::{Loan, Pressure, Reservation, WorkingMemory};
}

/// The memory profiler.
pub mod profile {
    pub use super::db::profile::{
        Cursor, DatabaseProfile, Histogram, LargeKey, Profiler, Slice, Usage,
    };
}

/// Pub/sub messages and keyspace notifications.
pub mod pubsub {
    pub use super::db::messages::{Audience, ChannelKind, Message, MessageLog, Messages};
    pub use super::primitives::event_classes::{EventClasses, EventSetting};
}

/// RDB files: the options of an export, the streaming reader, and the parts of imported values.
pub mod rdb_file {
    pub use super::rdb::export::{ExportOptions, Format};
    pub use super::rdb::file::{FileReader, ReadError, Record};
    pub use super::rdb::join::Joiner;
    pub use super::rdb::part::validate::PartError;
    pub use super::rdb::part::{Limits, Part};
}

/// Resharding, offline and online.
pub mod reshard {
    pub use super::engine::reshard::offline::{Resharding, ShardBuilder};
    pub use super::engine::reshard::online::{
        Chunks, Sent, describe, is_control, is_step, load, owner, step,
    };
}

/// Script execution with effects replication, and the store of script sources.
pub mod script {
    pub use super::db::scripts::{Libraries, ScriptChange, ScriptStore, Sha};
    pub use super::engine::script::cursor::is_killed;
    pub use super::engine::script::host::{Aborted, Host};
    pub use super::engine::script::sharing::SharedEntry;
    pub use super::engine::script::speculation::{Evaluated, Interpreter, Speculation};
    pub use super::engine::script::waiters::Waiters;
    pub use super::rdb::functions::{dump_libraries, parse_libraries};

    /// The default run time after which a script is aborted.
    pub const DEFAULT_TIME_LIMIT_MS: u64 = 5_000;
    /// The highest value of `script-time-limit`.
    pub const TIME_LIMIT_MS_MAX: u64 = 3_600_000;
    /// The default size limit of a Lua heap.
    pub const DEFAULT_MEMORY_LIMIT_BYTES: usize = 256 << 20;
}

/// The key counts of all databases.
pub mod sizes {
    pub use super::engine::requests::sizes::{count, counted};
}

/// Redis Cluster hash slots.
pub mod slots {
    pub use super::db::shard::{Shard, ShardRecord};
    pub use super::engine::requests::slots::{claim, count, counts, keys};
    pub use super::primitives::hash_slot::{CROSS_SLOT, KeySlots, slot_of};
}

/// Transactions of the HTTP API, and the decoder for their replies.
pub mod txn {
    pub use super::commands::internal::txn::{
        Action, Branch, Operator, READ_BYTES_MAX, READS_TOO_LARGE, Step,
    };
    pub use super::engine::requests::txn::{Outcome, StepResult, batch, outcome};
}

/// Blocked clients and their wait queues.
pub mod waits {
    pub use super::engine::blocking::waits::{BlockedCall, Call, Lane, WaitQueue, is_nothing};
}

/// Optimistic locking for WATCH and EXEC.
pub mod watch {
    pub use super::engine::requests::watch::{guard, start, versions};
}
