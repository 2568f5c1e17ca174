//! The state of one routed request, and the rules for retrying it.

use std::sync::Arc;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, Position};
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::waits::{BlockedCall, is_nothing};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::{Index, NodeId, Term};

use super::withdrawal::WITHDRAWN;
use crate::state_machine::{Outcome, RequestId, SCRIPT_QUEUE_TIMEOUT_MS};

/// A million members take seconds to apply.
const TIMEOUT_MS_PER_MIB: u64 = 2_000;
/// The most read batches that go through the log to stay ordered behind their client's write. A
/// further batch waits until they have ended, and then reads locally.
const LOGGED_READS_MAX: u8 = 16;

#[derive(Debug)]
pub(super) enum Command {
    Batch(Arc<Batch>),
    Blocking(BlockedCall),
}

/// Where an attempt runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    Local,
    Peer(NodeId),
}

/// A response that has arrived, but cannot end its attempt yet.
#[derive(Debug)]
pub(super) enum Answer {
    /// The leader keeps the replies until this node fetches them.
    Offered,
    /// The leader's applied index and the outcome, while earlier replies are being fetched.
    Deferred(Index, Outcome),
}

/// A request of one of this node's clients.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) command: Command,
    pub(super) origin: u64,
    pub(super) dedup_id: Option<DedupId>,
    /// The same client's previous request, until that one ends.
    pub(super) predecessor: Option<RequestId>,
    /// How many more read batches may be logged behind this request.
    pub(super) logged_reads: u8,
    /// The number of the attempt in flight, or else of the next one.
    pub(super) attempt: u32,
    pub(super) in_flight: Option<Destination>,
    pub(super) answer: Option<Answer>,
    /// The time from which the deadline counts. `None` while the client is blocked on the leader.
    since_ms: Option<u64>,
    pub(super) has_blocked: bool,
    /// Whether the client has been told that it is blocked.
    pub(super) is_reported: bool,
    /// The earliest time of the next attempt.
    pub(super) not_before_ms: u64,
    pub(super) is_cancelled: bool,
    /// Whether all its clients have left.
    pub(super) is_abandoned: bool,
    /// Whether the attempt in flight has been cancelled, because some of its clients have left.
    pub(super) is_recalled: bool,
    /// Whether an earlier attempt may have taken effect, or still may.
    pub(super) is_in_doubt: bool,
    /// The term in which an attempt last ended as unknown.
    unknown_in: Option<Term>,
}

impl Request {
    pub(super) fn new(command: Command, origin: u64) -> Self {
        let (predecessor, logged_reads) = match &command {
            Command::Batch(batch) => match batch.predecessor() {
                Some(Position::RoutedWrite(id, left)) if !batch.has_writes() => {
                    (Some(id), left.saturating_sub(1))
                }
                Some(Position::RoutedWrite(id, _) | Position::RoutedRead(id)) => {
                    (Some(id), LOGGED_READS_MAX)
                }
                // The leader may skip logging a no-op, and would then refuse the reads behind it.
                _ if batch.may_be_no_op() => (None, 0),
                _ => (None, LOGGED_READS_MAX),
            },
            Command::Blocking(_) => (None, 0),
        };
        let dedup_id = match &command {
            Command::Batch(batch) => batch.dedup_id(),
            Command::Blocking(blocked) => blocked.dedup_id,
        };
        Self {
            predecessor: predecessor.map(RequestId),
            logged_reads,
            command,
            origin,
            dedup_id: dedup_id.filter(|id| id.is_of_proxy()),
            attempt: 0,
            in_flight: None,
            answer: None,
            since_ms: None,
            has_blocked: false,
            is_reported: false,
            not_before_ms: 0,
            is_cancelled: false,
            is_abandoned: false,
            is_recalled: false,
            is_in_doubt: false,
            unknown_in: None,
        }
    }

    /// Returns whether its last attempt has named a predecessor.
    pub(super) fn follows(&self) -> bool {
        matches!(&self.command, Command::Batch(batch) if batch.predecessor().is_some())
    }

    /// Returns whether a successor may be sent to `target` now. A logged retry may still be refused
    /// at apply, if its deduplication record may have been dropped, so its successors wait for it.
    pub(super) fn may_be_followed(&self, target: Destination) -> bool {
        self.in_flight == Some(target) && (self.attempt == 0 || self.dedup_id.is_none())
    }

    /// Sets or clears the logged request that the next attempt names as its predecessor.
    pub(super) fn follow(&mut self, logged: Option<DedupId>) {
        let position = logged.map(Position::Logged);
        if let Command::Batch(batch) = &mut self.command
            && batch.predecessor() != position
        {
            Arc::make_mut(batch).follow(position);
        }
    }

    pub(super) fn is_write(&self) -> bool {
        match &self.command {
            Command::Batch(batch) => batch.has_writes(),
            Command::Blocking(blocked) => blocked.call.spec.is_write(),
        }
    }

    pub(super) fn is_blocking(&self) -> bool {
        matches!(self.command, Command::Blocking(_))
    }

    pub(super) fn is_blocking_write(&self) -> bool {
        self.is_blocking() && self.is_write()
    }

    /// Returns whether a follower read can serve it.
    pub(super) fn is_plain_read(&self) -> bool {
        !self.is_write() && !self.is_blocking()
    }

    /// Returns whether it is a read barrier: an empty batch that waits for the *local* replica to
    /// become current. Its sender then relies on local state, so it is never forwarded.
    pub(super) fn is_barrier(&self) -> bool {
        matches!(&self.command, Command::Batch(batch) if batch.is_empty())
    }

    /// Returns whether it is reading from the local replica, which always ends the attempt itself.
    pub(super) fn is_reading_locally(&self) -> bool {
        self.in_flight == Some(Destination::Local) && self.is_plain_read()
    }

    pub(super) fn changes_settings(&self) -> bool {
        matches!(&self.command, Command::Batch(batch) if AdminEntry::of_batch(batch).is_some())
    }

    /// Returns whether a retry is safe even if an earlier attempt took effect.
    pub(super) fn is_idempotent(&self) -> bool {
        self.dedup_id.is_some() || !self.is_write()
    }

    /// Sets the deadline, unless one is running.
    pub(super) fn start_deadline(&mut self, now_ms: u64) {
        self.since_ms.get_or_insert(now_ms);
    }

    pub(super) fn is_late(&self, now_ms: u64, timeout_ms: u64) -> bool {
        let Some(since_ms) = self.since_ms.filter(|_| self.answer.is_none()) else { return false };
        let (bytes, is_speculative) = match &self.command {
            Command::Batch(batch) => (batch.size(), batch.is_speculative()),
            Command::Blocking(blocked) => (blocked.size(), false),
        };
        // The leader may keep a script queued behind others before its own time limit starts.
        let queue_ms =
            if is_speculative && self.in_flight.is_some() { SCRIPT_QUEUE_TIMEOUT_MS } else { 0 };
        let extra_ms = queue_ms + TIMEOUT_MS_PER_MIB * (bytes >> 20) as u64;
        now_ms - since_ms > timeout_ms.saturating_add(extra_ms)
    }

    /// Records that the attempt in flight has found nothing. It has fenced all earlier ones.
    pub(super) fn note_blocked(&mut self) {
        (self.has_blocked, self.is_in_doubt) = (true, false);
        self.since_ms = self.since_ms.filter(|_| self.is_cancelled);
    }

    /// Gives up on the attempt in flight. Its response will be ignored.
    pub(super) fn lose_attempt(&mut self) {
        self.answer = None;
        if self.in_flight.take().is_some() {
            self.attempt += 1;
            self.is_in_doubt |= self.is_write();
        }
    }

    /// As [`Request::lose_attempt`], because the leader that had the attempt is gone. A read may
    /// have aborted that node, so it is isolated on the next one.
    pub(super) fn lose_leader(&mut self) {
        if self.is_plain_read()
            && !self.is_barrier()
            && let Command::Batch(batch) = &mut self.command
        {
            Arc::make_mut(batch).isolate_reads();
        }
        self.lose_attempt();
    }

    /// Ends the attempt in flight. Returns the outcome for the client if it is final.
    pub(super) fn end_attempt(&mut self, outcome: Outcome, term: Term) -> Option<Outcome> {
        (self.in_flight, self.answer) = (None, None);
        self.attempt += 1;
        let is_final = match outcome.as_deref() {
            // Unless the client asked for this, the leader wants to know whether it still waits.
            Ok([reply]) if self.is_blocking() && is_nothing(reply) => self.is_cancelled,
            Ok(_) => true,
            Err(Error::Unknown) if self.is_write() => {
                self.is_in_doubt = true;
                // Lost leadership explains only one unknown outcome per term. A second one means
                // that the leader has dropped the replies or the dedup record, so do not retry.
                self.unknown_in.replace(term) == Some(term)
            }
            Err(
                Error::Unknown
                | Error::NoLeader
                | Error::NotLeader { .. }
                | Error::Unavailable(Unavailable::Loading | Unavailable::Stopping),
            ) => false,
            Err(&WITHDRAWN) if self.is_recalled => false,
            Err(Error::Unavailable(_)) => !self.is_in_doubt,
        };
        is_final.then_some(outcome)
    }

    /// Between attempts, returns the outcome if there must be no further one.
    pub(super) fn outcome_without_retry(&self) -> Option<Outcome> {
        if self.is_abandoned {
            return Some(Err(self.error_or_unknown(Error::NoLeader)));
        }
        // A cancelled pop that is in doubt is retried, to fetch the element that it may have taken.
        let has_ended = self.is_cancelled && self.has_blocked && !self.is_in_doubt;
        has_ended.then(|| Ok(vec![Reply::NullArray]))
    }

    /// Returns `error`, which means that nothing was executed, only if that is certain.
    pub(super) fn error_or_unknown(&self, error: Error) -> Error {
        if self.is_in_doubt { Error::Unknown } else { error }
    }
}
