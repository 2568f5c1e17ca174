//! Applying one entry, on the event loop or on a worker thread.

use raftkv_storage::keyspace::command::Reads;
use raftkv_storage::keyspace::{Audited, Keyspace, Lookups, Reply};
use raftkv_storage::types::{Entry, EntryId, Payload};

use crate::replica::outbox::RequestId;

/// A request of this node whose entry is in the log and not yet applied.
#[derive(Debug)]
pub(crate) struct PendingWrite {
    pub(crate) entry: EntryId,
    pub(crate) request: RequestId,
    /// The client that sent the batch.
    pub(crate) origin: u64,
    /// The reads before the batch's first write. They run just before the entry is applied: its
    /// commit in this leader's term proves as much as a ReadIndex round.
    pub(crate) leading_reads: Reads,
    /// The blocked clients that the entry serves.
    pub(crate) served: Vec<RequestId>,
    /// Their replies, if they were served on a fork. Otherwise the entry's last replies are theirs.
    pub(crate) served_replies: Vec<Reply>,
    /// The replies of a request with scripts, whose entry holds only its effects.
    pub(crate) script_replies: Option<Vec<Reply>>,
}

/// The result of applying an entry.
#[derive(Debug)]
pub(crate) struct Applied {
    pub(crate) entry: EntryId,
    pub(crate) write: Option<PendingWrite>,
    /// The replies to [`PendingWrite::leading_reads`].
    pub(crate) read_replies: Vec<Reply>,
    pub(crate) replies: Vec<Reply>,
    pub(super) lookups: Lookups,
    /// The number of expired keys that the entry has removed.
    pub(super) expired: u64,
    /// The same for hash fields.
    pub(super) expired_fields: u64,
    pub(super) audited: Vec<Audited>,
}

/// An expensive entry and the keyspace to apply it to, for a worker thread.
#[derive(Debug)]
pub struct Work {
    pub(super) entry: Entry,
    pub(super) write: Option<PendingWrite>,
    pub(super) clock_ms: u64,
    pub(super) keyspace: Keyspace,
}

/// The result of [`Work::run`].
#[derive(Debug)]
pub struct Done {
    pub(super) applied: Applied,
    pub(super) keyspace: Keyspace,
}

impl Work {
    /// Applies the entry. This may take long.
    #[must_use]
    pub fn run(self) -> Done {
        let Self { entry, write, clock_ms, mut keyspace } = self;
        Done { applied: apply(&mut keyspace, &entry, write, clock_ms), keyspace }
    }
}

/// Applies an entry. Replies are built only if a client of this node waits for them.
pub(super) fn apply(
    keyspace: &mut Keyspace,
    entry: &Entry,
    write: Option<PendingWrite>,
    clock_ms: u64,
) -> Applied {
    let reads = write.as_ref().map(|write| &write.leading_reads).filter(|reads| !reads.is_empty());
    let (read_replies, mut lookups) =
        reads.map(|reads| keyspace.read_counted(reads, clock_ms)).unwrap_or_default();
    let replies = match &entry.payload {
        Payload::Command(payload) if write.is_some() => keyspace.apply(entry.id.index, payload),
        Payload::Command(payload) => {
            keyspace.apply_without_replies(entry.id.index, payload);
            Vec::new()
        }
        Payload::Noop | Payload::Configuration(_) => Vec::new(),
    };
    lookups += keyspace.take_lookups();
    let (expired, expired_fields) = (keyspace.take_expired(), keyspace.take_expired_fields());
    let (entry, audited) = (entry.id, keyspace.take_audited());
    Applied { entry, write, read_replies, replies, lookups, expired, expired_fields, audited }
}
