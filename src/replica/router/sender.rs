//! The sending side: dispatches the requests of this node's clients, and retries them.
//!
//! A request is queued, in flight, backing off after a refusal, or waiting for its predecessor. The
//! queue is in order of arrival, so blocked clients keep their order on a new leader.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use raftkv_storage::keyspace::command::{Batch, Position};
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::waits::{BlockedCall, Call};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::{Index, NodeId};

use super::held::HeldReplies;
use super::holds::{DISCONNECT_MS, Holds};
use super::message::{Tag, ToLeader};
use super::order::Order;
use super::output::{JobId, Output, Work};
use super::request::{Answer, Command, Destination, Request};
use super::slots::Slots;
use super::upstream::{Route, Upstream};
use super::withdrawal::WITHDRAWN;
use crate::state_machine::{Outcome, Replica, RequestId};

/// The backoff grows by this much per attempt, up to the maximum. A new leader ends it.
const BACKOFF_STEP_MS: u64 = 10;
const BACKOFF_MS_MAX: u64 = 250;
/// The interval between scans for expired requests.
const SWEEP_MS: u64 = 100;

#[derive(Debug)]
pub(super) struct Sender {
    pub(super) upstream: Upstream,
    pub(super) output: VecDeque<Output>,
    /// Whether this node has subscribers or tracking clients.
    pub(super) is_listening: bool,
    requests: BTreeMap<RequestId, Request>,
    queued: BTreeSet<RequestId>,
    /// The requests that wait for a retry, with the time of their next attempt.
    pub(super) backing_off: BTreeMap<RequestId, u64>,
    pub(super) held: HeldReplies,
    pub(super) slots: Slots,
    order: Order,
    pub(super) holds: Holds,
    now_ms: u64,
}

impl Sender {
    pub(super) fn new(session: u64, entries_max: usize) -> Self {
        Self {
            upstream: Upstream::new(session),
            output: VecDeque::new(),
            is_listening: false,
            requests: BTreeMap::new(),
            queued: BTreeSet::new(),
            backing_off: BTreeMap::new(),
            held: HeldReplies::default(),
            slots: Slots::new(session, entries_max),
            order: Order::new(entries_max),
            holds: Holds::default(),
            now_ms: 0,
        }
    }

    pub(super) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Returns the first attempt, if that runs on this node and overtakes no other.
    pub(super) fn submit(
        &mut self,
        id: RequestId,
        mut request: Request,
        replica: &mut Replica,
    ) -> Option<(JobId, Work)> {
        request.start_deadline(self.now_ms);
        if let Some(dedup_id) = request.dedup_id {
            replica.set_forwarded_origin(dedup_id, request.origin);
        }
        let ended = request.predecessor.take_if(|it| !self.requests.contains_key(it));
        let predecessor = request.predecessor.map(|it| &self.requests[&it]);
        request.follow(predecessor.and_then(|it| it.dedup_id));
        let is_follower_read = request.is_plain_read()
            && self.upstream.leader().is_some()
            && predecessor.is_none_or(Request::is_reading_locally);
        if let Some(predecessor) = request.predecessor {
            self.order.add(predecessor, id);
        }
        let is_new = self.requests.insert(id, request).is_none();
        assert!(is_new, "a request ID was used twice");
        let leads = self.upstream.route() == Route::Ready(Destination::Local);
        if let Some(error) = ended.and_then(|it| self.order.failure(it)) {
            self.finish(id, Err(error));
        } else if self.output.is_empty() && (is_follower_read || leads && self.queued.is_empty()) {
            let may_start = is_follower_read || self.prepare(id, Destination::Local, replica);
            return may_start.then(|| self.begin_attempt(id, Destination::Local))?;
        } else if is_follower_read {
            self.send(id, Destination::Local);
        } else {
            self.queued.insert(id);
            self.dispatch(replica);
        }
        None
    }

    pub(super) fn position(&self, id: RequestId) -> Option<Position> {
        let request = self.requests.get(&id).filter(|it| it.in_flight.is_some())?;
        match (&request.command, self.upstream.route()) {
            (Command::Batch(batch), _) if !batch.is_plain() => None,
            _ if request.is_plain_read() => Some(Position::RoutedRead(id.0)),
            (Command::Batch(_), Route::Ready(_)) => {
                Some(Position::RoutedWrite(id.0, request.logged_reads))
            }
            _ => None,
        }
    }

    pub(super) fn cancel(&mut self, id: RequestId) {
        let Some(request) = self.requests.get_mut(&id) else { return };
        request.is_cancelled = true;
        request.start_deadline(self.now_ms);
        if request.in_flight.is_some() {
            self.unblock(id);
        } else if let Some(outcome) = request.outcome_without_retry()
            && request.predecessor.is_none()
        {
            // The last attempt may have ended with a wake-up, for which an element is reserved.
            if let Some(attempt) = request.attempt.checked_sub(1).filter(|_| request.has_blocked)
                && let Some(Destination::Peer(leader)) = self.upstream.leader()
            {
                let cancel = ToLeader::Cancel(Tag { request: id, attempt });
                self.upstream.send(leader, cancel, &mut self.output);
            }
            self.finish(id, outcome);
        }
    }

    pub(super) fn abandon(&mut self, id: RequestId) {
        if let Some(request) = self.requests.get_mut(&id) {
            request.is_abandoned = true;
            self.cancel(id);
        }
    }

    /// Removes commands from a merged batch. An attempt in flight has them too, so it is cancelled,
    /// and repeated without them unless it has started.
    pub(super) fn remove_merged(&mut self, id: RequestId, positions: &[usize]) {
        let Some(request) = self.requests.get_mut(&id) else { return };
        let Command::Batch(batch) = &mut request.command else { return };
        Arc::make_mut(batch).remove_merged(positions);
        request.is_recalled = request.in_flight.is_some();
        self.unblock(id);
    }

    /// Returns whether an attempt on the local replica is no longer wanted.
    pub(super) fn is_withdrawn(&self, tag: Tag) -> bool {
        let request = self.requests.get(&tag.request);
        request.is_none_or(|it| it.is_abandoned || it.is_recalled)
    }

    /// Delays a write whose client may have left unnoticed, and returns whether it has.
    fn await_disconnect(&mut self, id: RequestId) -> bool {
        let request = &self.requests[&id];
        let (from_ms, is_blocking) = (self.holds.end_ms_for(request), request.is_blocking());
        if self.now_ms < from_ms {
            self.backing_off.insert(id, from_ms);
            if is_blocking {
                self.report_blocked(id);
            }
        }
        self.now_ms < from_ms
    }

    /// Tells a client that it is blocked. Only then does the end of its input cancel its command,
    /// because a half-closed connection still gets an element that is available at once.
    fn report_blocked(&mut self, id: RequestId) {
        let now_ms = self.now_ms;
        let request = self.request(id);
        if !std::mem::replace(&mut request.is_reported, true) {
            request.not_before_ms = now_ms + DISCONNECT_MS;
            self.output.push_back(Output::Blocked(id));
        }
    }

    pub(super) fn stop(&mut self) {
        self.held.release_all(&mut self.output);
        for id in self.select(|_| true) {
            self.fail(id, Error::Unavailable(Unavailable::Stopping));
        }
    }

    pub(super) fn tick(&mut self, now_ms: u64, timeout_ms: u64) {
        let before_ms = std::mem::replace(&mut self.now_ms, now_ms);
        self.upstream.tick();
        let due = self.backing_off.extract_if(.., |_, at_ms| *at_ms <= now_ms);
        self.queued.extend(due.map(|(id, _)| id));
        if before_ms / SWEEP_MS == now_ms / SWEEP_MS {
            return;
        }
        self.assert_no_request_is_lost();
        let is_late = |request: &Request| request.is_late(now_ms, timeout_ms);
        for id in self.select(|request| is_late(request) && !request.is_reading_locally()) {
            self.fail(id, Error::NoLeader);
        }
        for id in self.select(|it| it.is_blocking_write() && it.in_flight.is_none()) {
            self.report_blocked(id);
        }
    }

    /// Checks that every request is in one of the states from which it makes progress.
    fn assert_no_request_is_lost(&self) {
        for (id, request) in &self.requests {
            let will_be_sent = || self.queued.contains(id) || self.backing_off.contains_key(id);
            assert!(
                request.in_flight.is_some() || request.predecessor.is_some() || will_be_sent(),
                "a request is neither in flight nor waiting to be sent"
            );
        }
    }

    pub(super) fn advance(&mut self, replica: &mut Replica) {
        if self.upstream.sync(replica) {
            self.handle_leader_change();
        }
        self.dispatch(replica);
        self.held.release(replica.applied(), self.now_ms, &mut self.output);
    }

    fn handle_leader_change(&mut self) {
        if let Some(leader) = self.upstream.leader() {
            self.holds.note_leader(leader, self.now_ms);
        }
        self.queued.extend(std::mem::take(&mut self.backing_off).into_keys());
        let relies_on_leader =
            |request: &Request| request.in_flight.is_some() && !request.is_reading_locally();
        for id in self.select(relies_on_leader) {
            // The successors of an abandoned request have ended with it.
            if !self.requests.contains_key(&id) {
                continue;
            }
            self.unblock(id);
            self.request(id).lose_leader();
            self.retry(id, 0);
        }
    }

    /// Closes the link to a peer, and retries the requests in flight on it.
    pub(super) fn handle_broken_link(&mut self, peer: NodeId) {
        self.upstream.close(peer);
        for id in self.select(|request| request.in_flight == Some(Destination::Peer(peer))) {
            // The successors of an abandoned request have ended with it.
            if let Some(request) = self.requests.get_mut(&id) {
                request.lose_leader();
                self.retry(id, 0);
            }
        }
    }

    pub(super) fn handle_blocked(&mut self, from: Destination, tag: Tag, pinned: Option<Call>) {
        let (is_leader, now_ms) = (self.upstream.leader() == Some(from), self.now_ms);
        let Some(request) = self.awaiting(from, tag) else { return };
        let Command::Blocking(blocked) = &mut request.command else { return };
        if let Some(pinned) = pinned {
            blocked.call = pinned;
        }
        request.note_blocked();
        if !is_leader {
            request.start_deadline(now_ms);
        }
        self.report_blocked(tag.request);
    }

    /// Notes that the leader has large replies for an attempt.
    pub(super) fn handle_offer(&mut self, from: Destination, tag: Tag) {
        let is_in_order = self.is_predecessor_answered(tag.request);
        let Some(request) = self.awaiting(from, tag) else { return };
        if request.predecessor.is_none() || is_in_order {
            request.answer = Some(Answer::Offered);
        } else {
            request.lose_attempt();
            self.recall_successors(tag.request);
        }
    }

    pub(super) fn decline_offer(&mut self, id: RequestId) {
        let Some(request) = self.requests.get_mut(&id) else { return };
        // `fail` skips a request with a predecessor, which ends by its deadline at the latest.
        request.answer = None;
        self.fail(id, Error::Unavailable(Unavailable::Busy));
    }

    /// Returns whether a request has a predecessor whose response has arrived.
    fn is_predecessor_answered(&self, id: RequestId) -> bool {
        let predecessor = self.requests.get(&id).and_then(|request| request.predecessor);
        predecessor.is_some_and(|it| self.requests[&it].answer.is_some())
    }

    pub(super) fn handle_response(
        &mut self,
        from: Destination,
        tag: Tag,
        applied: Index,
        outcome: Outcome,
    ) {
        let (id, term, is_listening) = (tag.request, self.upstream.term(), self.is_listening);
        let is_leader = self.upstream.leader() == Some(from);
        let is_deferred =
            outcome.is_ok() && from != Destination::Local && self.is_predecessor_answered(id);
        let successors = self.order.successors(id);
        let Some(request) = self.awaiting(from, tag) else { return };
        if is_deferred {
            request.answer = Some(Answer::Deferred(applied, outcome));
            return;
        }
        if request.predecessor.is_some() {
            // The request has overtaken its predecessor, or was refused because it would have.
            if outcome.is_ok() {
                request.lose_attempt();
            } else {
                request.end_attempt(outcome, term);
            }
            return self.recall_successors(id);
        }
        let is_refusal =
            outcome.is_err() && (is_leader || request.is_barrier()) && !request.follows();
        let Some(outcome) = request.end_attempt(outcome, term) else {
            let backoff_ms = (BACKOFF_STEP_MS * u64::from(request.attempt)).min(BACKOFF_MS_MAX);
            return self.retry(id, if is_refusal { backoff_ms } else { 0 });
        };
        // CONFIG GET reads the local state, so CONFIG SET waits for the local apply too.
        if from != Destination::Local && (is_listening || request.changes_settings()) {
            let origin = request.origin;
            self.remove(id, outcome.as_ref().err());
            self.held.hold(Output::Reply(id, outcome), origin, applied, self.now_ms);
        } else {
            self.finish(id, outcome);
        }
        for successor in successors {
            if let Some(request) = self.requests.get_mut(&successor)
                && let Some(Answer::Deferred(applied, outcome)) =
                    request.answer.take_if(|answer| matches!(answer, Answer::Deferred(..)))
            {
                let tag = Tag { request: successor, attempt: request.attempt };
                self.handle_response(from, tag, applied, outcome);
            }
        }
    }

    /// Sends the queued requests, if the leader is ready.
    fn dispatch(&mut self, replica: &mut Replica) {
        let Route::Ready(target) = self.upstream.route() else { return };
        while let Some(id) = self.queued.pop_first() {
            if self.prepare(id, target, replica) {
                self.send(id, target);
            }
        }
    }

    /// Returns whether the next attempt of a request may be sent. If not, it waits or has ended.
    fn prepare(&mut self, id: RequestId, target: Destination, replica: &mut Replica) -> bool {
        let Request { predecessor, dedup_id, is_in_doubt, is_abandoned, .. } = self.requests[&id];
        if predecessor.is_some_and(|it| !self.requests[&it].may_be_followed(target)) {
            return false;
        }
        let error = if is_abandoned {
            WITHDRAWN
        } else if self.await_disconnect(id) {
            return false;
        } else if is_in_doubt
            && dedup_id.is_some_and(|it| replica.keyspace().cluster().may_have_forgotten(it))
        {
            // The dedup record is gone, so no replica can tell whether the write has run.
            Error::Unknown
        } else if self.assign_dedup_id(id, replica) {
            return true;
        } else {
            Error::Unavailable(Unavailable::Overloaded)
        };
        self.fail(id, error);
        false
    }

    /// Gives a write its ID, unless it has one. Returns false if no slot is free.
    fn assign_dedup_id(&mut self, id: RequestId, replica: &mut Replica) -> bool {
        let request = self.requests.get_mut(&id).expect("a queued request exists");
        if !request.is_idempotent() {
            let committed = replica.raft().committed();
            request.dedup_id = self.slots.acquire(request.is_blocking(), committed);
            if let Some(dedup_id) = request.dedup_id {
                replica.set_forwarded_origin(dedup_id, request.origin);
            }
        }
        request.is_idempotent()
    }

    fn send(&mut self, id: RequestId, target: Destination) {
        let local = self.begin_attempt(id, target);
        self.output.extend(local.map(|(job, work)| Output::Job(job, work)));
        if self.request(id).is_cancelled {
            self.unblock(id);
        }
        self.queued.extend(self.order.successors(id));
    }

    /// Sends an attempt to the leader, or returns it if it runs on this node.
    fn begin_attempt(&mut self, id: RequestId, target: Destination) -> Option<(JobId, Work)> {
        assert!(
            target == Destination::Local
                || matches!(self.upstream.route(), Route::Ready(leader) if leader == target),
            "a request was forwarded before the leader had answered a ping"
        );
        let request = self.requests.get_mut(&id).expect("a queued request exists");
        assert!(request.in_flight.is_none(), "a request has two attempts in flight");
        assert!(
            !request.is_in_doubt || request.is_idempotent(),
            "a write in doubt was retried without a deduplication ID"
        );
        let target = if request.is_barrier() { Destination::Local } else { target };
        (request.in_flight, request.is_recalled) = (Some(target), false);
        if request.predecessor.is_none() {
            request.follow(None);
        }
        let Request { origin, attempt, .. } = *request;
        let tag = Tag { request: id, attempt };
        let job = JobId { source: None, tag };
        let dedup_id =
            request.dedup_id.map(|id| DedupId { attempt: attempt.max(id.attempt), ..id });
        match (&mut request.command, target) {
            (Command::Batch(batch), Destination::Local) => {
                let mut batch = match Arc::get_mut(batch) {
                    Some(unique) => unique.duplicate(),
                    None => Batch::clone(batch),
                };
                batch.allow_follower_read();
                if let Some(dedup_id) = dedup_id {
                    batch.set_dedup_id(dedup_id);
                }
                return Some((job, Work::Batch(batch)));
            }
            (Command::Batch(batch), Destination::Peer(leader)) => {
                let execute = ToLeader::Execute { tag, dedup_id, batch: Arc::clone(batch) };
                self.upstream.send(leader, execute, &mut self.output);
            }
            (Command::Blocking(call), Destination::Local) => {
                let call = BlockedCall { dedup_id, ..call.clone() };
                return Some((job, Work::Blocking(Box::new(call), origin)));
            }
            (Command::Blocking(call), Destination::Peer(leader)) => {
                let call = BlockedCall { dedup_id, ..call.clone() };
                self.upstream.send(leader, ToLeader::Block { tag, call }, &mut self.output);
            }
        }
        None
    }

    /// Cancels the attempt in flight, if it is a blocking command, or a client of it has left.
    fn unblock(&mut self, id: RequestId) {
        let request = self.request(id);
        let tag = Tag { request: id, attempt: request.attempt };
        let is_unwanted = request.is_blocking() || request.is_abandoned || request.is_recalled;
        match request.in_flight.filter(|_| is_unwanted) {
            Some(Destination::Local) => {
                self.output.push_back(Output::Unblock(JobId { source: None, tag }));
            }
            Some(Destination::Peer(peer)) => {
                self.upstream.send(peer, ToLeader::Cancel(tag), &mut self.output);
            }
            None => {}
        }
    }

    /// Schedules the next attempt, or ends the request if there must be none.
    fn retry(&mut self, id: RequestId, backoff_ms: u64) {
        self.recall_successors(id);
        let now_ms = self.now_ms;
        let request = self.request(id);
        request.start_deadline(now_ms);
        // A successor ends with its predecessor, or when it is next to be sent.
        if let Some(outcome) = request.outcome_without_retry()
            && request.predecessor.is_none()
        {
            return self.finish(id, outcome);
        }
        // The client may have left while the last attempt was in flight, for example to a leader
        // that had stopped.
        if request.is_blocking_write() {
            self.report_blocked(id);
        } else if request.is_write() && backoff_ms > 0 {
            self.holds.refused_until_ms = self.holds.refused_until_ms.max(now_ms + backoff_ms);
        }
        if backoff_ms == 0 {
            self.queued.insert(id);
        } else {
            self.backing_off.insert(id, now_ms + backoff_ms);
        }
    }

    /// Abandons the attempts of a request's successors. They are resent after its next attempt.
    fn recall_successors(&mut self, id: RequestId) {
        for successor in self.order.successors(id) {
            self.request(successor).lose_attempt();
            self.recall_successors(successor);
        }
    }

    /// Ends a request with `error`, or as unknown if it may have been executed.
    fn fail(&mut self, id: RequestId, error: Error) {
        // A successor ends with its predecessor, and may have done so already.
        if self.requests.get(&id).is_none_or(|it| it.predecessor.is_some()) {
            return;
        }
        self.unblock(id);
        let request = self.request(id);
        request.lose_attempt();
        let error = request.error_or_unknown(error);
        self.finish(id, Err(error));
    }

    fn finish(&mut self, id: RequestId, outcome: Outcome) {
        self.remove(id, outcome.as_ref().err());
        self.output.push_back(Output::Reply(id, outcome));
    }

    fn remove(&mut self, id: RequestId, error: Option<&Error>) {
        self.queued.remove(&id);
        self.backing_off.remove(&id);
        let request = self.requests.remove(&id).expect("the request has not ended");
        assert!(
            !request.is_in_doubt || matches!(error, None | Some(Error::Unknown)),
            "a write in doubt has ended as not done"
        );
        request.dedup_id.into_iter().for_each(|dedup_id| self.slots.release(dedup_id));
        request.predecessor.into_iter().for_each(|it| self.order.remove(it, id));
        error.into_iter().for_each(|error| self.order.note_failure(id, error.clone()));
        for successor in self.order.successors(id) {
            self.order.remove(id, successor);
            let request = self.request(successor);
            request.predecessor = None;
            if let Some(error) = error {
                // The leader logs no attempt of a write whose predecessor it has not logged.
                request.is_in_doubt &= matches!(error, Error::Unknown);
                self.finish(successor, Err(error.clone()));
            } else if request.in_flight.is_none() {
                self.queued.insert(successor);
            }
        }
    }

    /// Returns a request if this attempt is the one in flight.
    pub(super) fn awaiting(&mut self, from: Destination, tag: Tag) -> Option<&mut Request> {
        let request = self.requests.get_mut(&tag.request)?;
        (request.in_flight == Some(from) && request.attempt == tag.attempt).then_some(request)
    }

    fn request(&mut self, id: RequestId) -> &mut Request {
        self.requests.get_mut(&id).expect("the request has not ended")
    }

    fn select(&self, matches: impl Fn(&Request) -> bool) -> Vec<RequestId> {
        self.requests.iter().filter(|(_, request)| matches(request)).map(|(id, _)| *id).collect()
    }
}
