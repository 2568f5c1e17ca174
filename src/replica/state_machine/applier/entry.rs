//! Applying one entry, on the event loop or on a worker thread.

use raftkv_storage::keyspace::command::Reads;
use raftkv_storage::keyspace::containment::{Diagnosis, Fingerprint};
use raftkv_storage::keyspace::panics::{self, NOT_EXECUTED};
use raftkv_storage::keyspace::{AuditTrail, Keyspace, Lookups, Reply};
use raftkv_storage::types::{Entry, EntryId, Payload};

use crate::state_machine::outbox::RequestId;

/// How often a worker runs an entry whose panic the diagnosis cannot reproduce. After that, the
/// command whose handler has panicked is blamed.
const ATTEMPTS_MAX: u32 = 3;

/// A request of this node whose entry is in the log and not yet applied.
#[derive(Debug)]
pub(crate) struct PendingWrite {
    pub(crate) entry: EntryId,
    pub(crate) request: RequestId,
    /// The client that sent the batch.
    pub(crate) origin: u64,
    pub(crate) is_transaction: bool,
    /// The reads before the batch's first write. They run just before the entry is applied: its
    /// commit in this leader's term proves as much as a ReadIndex round.
    pub(crate) leading_reads: Reads,
    /// The blocked clients that the entry serves.
    pub(crate) served: Vec<RequestId>,
    /// Their replies, if they were served on a fork. Otherwise the entry's last replies are theirs.
    pub(crate) served_replies: Vec<Reply>,
    /// The replies of a request with scripts, whose entry holds only its effects.
    pub(crate) script_replies: Option<Vec<Reply>>,
    /// The later requests whose effects share the entry.
    pub(crate) parts: Vec<Part>,
}

impl PendingWrite {
    /// Replaces the replies from the fork by errors, because a skip has dropped the entry's
    /// effects. The blocked clients go on waiting.
    pub(super) fn lose_effects(&mut self) {
        let parts = self.parts.iter_mut().map(|part| &mut part.replies);
        parts.chain(&mut self.script_replies).for_each(|replies| replies.fill(NOT_EXECUTED));
        self.served_replies = vec![Reply::NullArray; self.served.len()];
    }

    fn wants_replies(&self) -> bool {
        self.script_replies.is_none() || !self.served.is_empty()
    }
}

#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) request: RequestId,
    pub(crate) origin: u64,
    pub(crate) replies: Vec<Reply>,
}

#[derive(Debug)]
pub(crate) struct Applied {
    pub(crate) entry: EntryId,
    pub(crate) write: Option<PendingWrite>,
    /// The replies to [`PendingWrite::leading_reads`].
    pub(crate) read_replies: Vec<Reply>,
    pub(crate) replies: Vec<Reply>,
    pub(super) lookups: Lookups,
    /// The estimated number of elements that applying the entry has visited on the event loop.
    pub(super) cost: usize,
    /// The number of expired keys that the entry has removed.
    pub(super) expired: u64,
    /// The same for hash fields.
    pub(super) expired_fields: u64,
    pub(super) evicted: u64,
    pub(super) audited: Option<Box<AuditTrail>>,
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
    pub(super) entry: EntryId,
    pub(super) result: Result<Applied, Panicked>,
    pub(super) keyspace: Keyspace,
}

/// An entry that has panicked on a worker's copy of the keyspace.
#[derive(Debug)]
pub(super) struct Panicked {
    pub(super) write: Option<PendingWrite>,
    pub(super) diagnosis: Diagnosis,
}

impl Work {
    /// Applies the entry, or finds out why it panics. This may take long.
    #[must_use]
    pub fn run(self) -> Done {
        let Self { entry, mut write, clock_ms, mut keyspace } = self;
        let (mut before, mut attempts) = (keyspace.offload(), 0);
        let result = loop {
            let run = || apply(&mut keyspace, &entry, &mut write, clock_ms, None);
            let panic = match panics::catch(run) {
                Ok(applied) => break Ok(applied.expect("a worker thread has no cost limit")),
                Err(panic) => panic,
            };
            let Payload::Command(payload) = &entry.payload else {
                unreachable!("an entry without commands has panicked at {panic}");
            };
            let wants_replies = write.as_ref().is_some_and(PendingWrite::wants_replies);
            let is_transaction = write.as_ref().map(|it| it.is_transaction);
            let (index, command) = (entry.id.index, panic.command());
            let diagnosis = before.diagnose((index, payload), wants_replies, is_transaction, panic);
            attempts += 1;
            if diagnosis.is_some() || attempts == ATTEMPTS_MAX {
                let was_running = |it: &Fingerprint| Some(it.spec.id) == command;
                let by_name = || Diagnosis::of_known((index, payload), is_transaction, was_running);
                let diagnosis = diagnosis.or_else(by_name).unwrap_or_default();
                break Err(Panicked { write, diagnosis });
            }
            keyspace = before.offload();
        };
        Done { entry: entry.id, result, keyspace }
    }
}

/// Applies an entry, and takes its `write`. Replies are built only if that lacks them. If the entry
/// exceeds `cost_max`, this changes nothing and returns `None`.
#[inline(always)]
pub(super) fn apply(
    keyspace: &mut Keyspace,
    entry: &Entry,
    write: &mut Option<PendingWrite>,
    clock_ms: u64,
    cost_max: Option<usize>,
) -> Option<Applied> {
    let reads = write.as_ref().map(|write| &write.leading_reads).filter(|reads| !reads.is_empty());
    let read_cost = match reads.zip(cost_max) {
        Some((reads, cost_max)) => keyspace.estimate_cost(reads, cost_max).elements()?,
        None => 0,
    };
    let (read_replies, mut lookups) =
        reads.map(|reads| keyspace.read_counted(reads, clock_ms)).unwrap_or_default();
    let index = entry.id.index;
    let wants_replies = write.as_ref().is_some_and(PendingWrite::wants_replies);
    let (replies, cost) = match (&entry.payload, cost_max) {
        (Payload::Command(payload), Some(cost_max)) => {
            keyspace.apply_if_light(index, payload, wants_replies, cost_max)?
        }
        (Payload::Command(payload), None) if wants_replies => (keyspace.apply(index, payload), 0),
        (Payload::Command(payload), None) => {
            keyspace.apply_without_replies(index, payload);
            (Vec::new(), 0)
        }
        (Payload::Noop | Payload::Configuration(_), _) => (Vec::new(), 0),
    };
    lookups += keyspace.take_lookups();
    Some(Applied {
        entry: entry.id,
        write: write.take(),
        read_replies,
        replies,
        lookups,
        cost: read_cost + cost,
        expired: keyspace.take_expired(),
        expired_fields: keyspace.take_expired_fields(),
        evicted: keyspace.take_evicted(),
        audited: keyspace.take_audited(),
    })
}
