//! Internal commands: issued by the frontends and the replica. Clients cannot call them by name.

pub(crate) mod admin;
pub(crate) mod cache;
pub(crate) mod documents;
pub(crate) mod http;
pub(crate) mod import;
mod import_conflicts;
mod import_queries;
pub(crate) mod limits;
pub(crate) mod listing;
pub(super) mod locks;
pub(crate) mod part;
pub(crate) mod reshard;
pub(crate) mod serve;
pub(crate) mod shard;
pub(crate) mod sizes;
pub(crate) mod slots;
pub(crate) mod tree;
pub(crate) mod txn;
pub(crate) mod users;
pub(crate) mod version_offset;
pub(crate) mod versions;
pub(crate) mod watch;
