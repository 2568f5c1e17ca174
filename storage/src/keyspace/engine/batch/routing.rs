//! The attributes of a batch that are not logged: its sender, and where and when it may run.

use std::sync::Arc;

use super::{Batch, Properties};
use crate::keyspace::db::dedup::DedupId;
use crate::keyspace::engine::reply_limits::ReplyLimits;
use crate::keyspace::engine::working_memory::Reservation;
use crate::keyspace::primitives::resp::Protocol;
use crate::keyspace::users::caller::Caller;
use crate::types::{Index, Term};

/// The most commands in a read batch that goes through the log to stay behind a forwarded write.
const LOGGED_READS_MAX: usize = 64;

/// The place of an unanswered batch in the order of execution. Its client's next batch may
/// be submitted to run after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// The batch is this entry of the local log.
    Write(Term, Index),
    /// The batch waits on the local replica, and reads at this index or later.
    Read(Term, Index),
    /// The router has sent the request with this number to the leader's log. The second field is
    /// how many more read batches may follow it into the log.
    RoutedWrite(u64, u8),
    /// The router is handling the read-only request with this number.
    RoutedRead(u64),
    /// The leader should have logged the forwarded request with this ID. From feature level 7.
    Logged(DedupId),
}

/// The sender of a batch, its limits, and the nodes that may run it. None of this is logged.
#[derive(Clone, Debug, Default)]
pub(super) struct Routing {
    origin: u64,
    pub(super) caller: Option<Arc<Caller>>,
    allows_follower_read: bool,
    is_forwardable: bool,
    is_local: bool,
    allows_prefix: bool,
    wants_read_report: bool,
    /// See [`Batch::encode_reads_in`].
    pub(super) protocol: Option<Protocol>,
    reply_limits: ReplyLimits,
    reservation: Option<Reservation>,
    predecessor: Option<Box<Position>>,
}

impl Routing {
    /// Returns whether two batches have the same user, and may run on the same nodes.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        let nodes = |it: &Self| (it.is_forwardable, it.is_local, it.allows_follower_read);
        nodes(self) == nodes(other) && self.caller == other.caller
    }

    /// Takes the client and the limits of a joined batch, for the step that replaces it.
    pub(super) fn inherit(&mut self, joined: &mut Self) {
        (self.origin, self.reply_limits) = (joined.origin, joined.reply_limits);
        self.reservation = joined.reservation.take();
        self.wants_read_report = joined.wants_read_report;
    }
}

impl Batch {
    /// Returns whether the batch may be submitted before the one at `position` is answered.
    #[must_use]
    pub fn can_follow(&self, position: Position) -> bool {
        let is_local = !self.is_forwardable() && !self.is_atomic && self.steps().is_empty();
        let is_routed = self.is_forwardable() && self.is_plain();
        let Properties { has_scripts_or_steps, needs_permissions, .. } = self.properties;
        match position {
            // The estimate of working memory would miss the client's unapplied write.
            Position::Write(..) | Position::Read(_, 1..) if self.memory.needs_estimate => false,
            Position::Write(..) => is_local,
            // A script runs at once, so it could see an older state than the read.
            Position::Read(..) => is_local && !has_scripts_or_steps && !needs_permissions,
            Position::RoutedWrite(_, reads) => {
                is_routed && (self.has_writes() || reads > 0 && self.len() <= LOGGED_READS_MAX)
            }
            // A retry of the earlier read would see this batch's writes.
            Position::RoutedRead(_) => is_routed && !self.has_writes(),
            Position::Logged(_) => false,
        }
    }

    /// Returns whether the server's log may have to name the client: for a script that runs for
    /// long, or for an audited command.
    #[inline]
    #[must_use]
    pub fn needs_client(&self) -> bool {
        self.is_speculative() || self.is_audited()
    }

    /// Describes the client for operators, with fields of CLIENT LIST. The text is forwarded, but
    /// not logged.
    pub fn set_client(&mut self, description: Arc<str>) {
        self.extras.get_or_insert_default().client = Some(description);
    }

    /// Returns whether the leader has found a [taken job](crate::keyspace::engine::taken_jobs) in
    /// this request. The mark is neither forwarded nor logged.
    pub(crate) fn records_job(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.records_job)
    }

    pub(crate) fn set_records_job(&mut self) {
        self.extras.get_or_insert_default().records_job = true;
    }

    /// See [`Batch::set_client`].
    #[must_use]
    pub fn client(&self) -> Option<&Arc<str>> {
        self.extras.as_ref()?.client.as_ref()
    }

    /// Asks for a [`ReadReport`](crate::keyspace::command::ReadReport) after the replies. Such a
    /// batch must not be merged. This flag is forwarded, but not logged.
    pub fn ask_for_read_report(&mut self) {
        self.routing.wants_read_report = true;
    }

    /// Lets reads with many elements return a [`Reply::Encoded`](crate::keyspace::Reply::Encoded).
    /// They do so only on this node, in a batch that has no writes and is no transaction.
    pub fn encode_reads_in(&mut self, protocol: Protocol) {
        self.routing.protocol = Some(protocol);
    }

    /// Returns whether a report is to follow the replies. A retry gets none, because its replies
    /// may be those of an earlier attempt.
    #[inline]
    #[must_use]
    pub fn wants_read_report(&self) -> bool {
        self.routing.wants_read_report && !self.is_retry()
    }

    /// Returns whether two batches write with the same commands and arguments.
    #[must_use]
    pub fn repeats(&self, other: &Self) -> bool {
        let (steps, other_steps) = (self.steps(), other.steps());
        self.written().rest == other.written().rest
            && steps.len() == other_steps.len()
            && steps.iter().zip(other_steps).all(|(step, other)| step.batch.repeats(&other.batch))
    }

    /// Sets the reservation that the batch's working memory is charged to. Its reads are then
    /// subject to that node's limit. It is not logged.
    pub fn set_reservation(&mut self, reservation: Reservation) {
        self.routing.reservation = Some(reservation);
    }

    /// Returns the reservation that the batch's working memory is charged to.
    #[must_use]
    pub fn reservation(&self) -> Option<&Reservation> {
        self.routing.reservation.as_ref()
    }

    /// Returns whether working memory is reserved for the batch. If so, no batch should follow it.
    #[must_use]
    pub fn holds_memory(&self) -> bool {
        self.routing.reservation.as_ref().is_some_and(|it| !it.is_empty())
    }

    /// Orders this batch after its client's previous batch, which is at `position`. This batch
    /// writes nothing unless the earlier writes are done. [`Batch::can_follow`] must hold.
    #[inline]
    pub fn follow(&mut self, position: Option<Position>) {
        if let Some(Position::Logged(_)) = position {
            // Reads keep their order across a retry only if they are logged and their replies
            // recorded.
            self.log_reads();
        }
        self.routing.predecessor = position.map(Box::new);
    }

    /// Returns the position that the batch follows.
    #[inline]
    #[must_use]
    pub fn predecessor(&self) -> Option<Position> {
        self.routing.predecessor.as_deref().copied()
    }

    /// Returns whether a write of its client may be unapplied on this replica.
    pub(in crate::keyspace::engine) fn follows_write(&self) -> bool {
        matches!(self.predecessor(), Some(Position::Write(..) | Position::Read(_, 1..)))
    }
}

impl Batch {
    /// Sets the client ID, so that tracking can omit a client's own changes. It is not logged.
    pub fn set_origin(&mut self, origin: u64) {
        self.routing.origin = origin;
    }

    /// Returns the client ID, or zero if none was set.
    #[must_use]
    pub fn origin(&self) -> u64 {
        self.routing.origin
    }

    /// Sets the user whose permissions apply. Without one, everything is permitted. It is not
    /// logged.
    #[inline]
    pub fn set_caller(&mut self, caller: Arc<Caller>) {
        self.routing.caller = Some(caller);
    }

    /// Returns the user whose permissions apply.
    #[must_use]
    pub fn caller(&self) -> Option<&Caller> {
        self.routing.caller.as_deref()
    }

    /// Asks a follower to forward the batch to the leader, also in redirect mode. It is not logged.
    pub fn set_forwardable(&mut self) {
        self.routing.is_forwardable = !self.routing.is_local;
    }

    /// Keeps a batch without writes on this node, also in forward mode, so that it can be merged.
    /// If this node cannot answer it, it fails, and its sender must repeat it elsewhere.
    pub fn keep_reads_local(&mut self) {
        if !self.has_writes() {
            (self.routing.is_local, self.routing.is_forwardable) = (true, false);
        }
    }

    /// Returns whether [`Batch::keep_reads_local`] has taken effect.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.routing.is_local
    }

    /// Returns whether [`Batch::set_forwardable`] was called.
    #[must_use]
    pub fn is_forwardable(&self) -> bool {
        self.routing.is_forwardable
    }

    /// Allows a follower read, if the batch has no writes. It is not logged.
    pub fn allow_follower_read(&mut self) {
        self.routing.allows_follower_read = true;
    }

    /// Returns whether a follower may answer.
    #[must_use]
    pub fn allows_follower_read(&self) -> bool {
        self.routing.allows_follower_read && !self.has_writes()
    }

    /// Discards a transaction or a script that writes, if the replies would exceed this size by
    /// [`Reply::bytes`](crate::keyspace::Reply::bytes). The limit is neither logged nor forwarded.
    pub fn limit_reply_bytes(&mut self, bytes: usize) {
        self.routing.reply_limits.bytes = ReplyLimits::encode(bytes);
    }

    /// As [`Batch::limit_reply_bytes`], for the approximate size of the replies as JSON. This limit
    /// is forwarded, so it must not be set below feature level 7.
    pub fn limit_reply_text(&mut self, bytes: usize) {
        self.routing.reply_limits.text_bytes = ReplyLimits::encode(bytes);
    }

    pub(in crate::keyspace::engine) fn reply_limits(&self) -> ReplyLimits {
        self.routing.reply_limits
    }

    pub(in crate::keyspace::engine) fn memory_limit(&self) -> Option<usize> {
        self.routing.reservation.as_ref().map(Reservation::limit)
    }

    /// Lets the store answer only a prefix of a pipeline with reads and writes. The caller must
    /// submit the rest. This flag is not logged.
    pub fn allow_prefix(&mut self) {
        self.routing.allows_prefix = true;
    }

    pub(in crate::keyspace::engine) fn may_be_shortened(&self) -> bool {
        self.routing.allows_prefix
            && self.properties.has_reads
            && self.has_writes()
            && !self.is_atomic
    }
}
