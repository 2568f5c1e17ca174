//! Blocked clients: `BLPOP`, `XREAD BLOCK` and the other blocking commands.
//!
//! A blocking command is a series of non-blocking *attempts*. The first runs like any other
//! command. If it finds nothing, the leader queues the client in a FIFO [`WaitQueue`] (a *lane*)
//! per key, and retries in one of three ways:
//!
//! 1. A batch that may push to such a key carries the attempts of the longest-waiting clients
//!    ([`Batch::serve`]). Push and pop then share one entry, so no other command comes between
//!    them, as in Redis. A client is tied to that entry until it is applied, so none is attached to
//!    a batch that cannot push.
//! 2. Any other change (`RENAME` of a list, a push that raced with the first attempt) is noticed at
//!    apply, and a separate entry serves the clients. This is also the only way behind a
//!    *speculative* attempt, one attached to a batch that may push nothing (`LMOVE`, a
//!    transaction): later clients must not overtake it.
//! 3. A pipeline that runs on a fork borrows the clients, and serves them there; see `loan`.
//!
//! A client of another node is served like this only if the push came through that node too.
//! Otherwise the node must first confirm that the client is still there; see `wakeups`.
//!
//! Only the leader knows the blocked clients. The log ensures that each element goes to exactly one
//! of them: an attempt pops at apply, and a client has at most one attempt in flight. When
//! leadership is lost, a queued client is told "not done", and one with an uncommitted attempt
//! "unknown".

use std::collections::BTreeSet;
use std::collections::btree_map::{BTreeMap, Entry};
use std::ops::Bound;

use raftkv_raft::Options;
use raftkv_storage::keyspace::acl::Users;
use raftkv_storage::keyspace::changes::Change;
use raftkv_storage::keyspace::command::{Args, Batch, Spec};
use raftkv_storage::keyspace::script::Waiters;
use raftkv_storage::keyspace::waits::{BlockedCall, WaitQueue, is_nothing};
use raftkv_storage::keyspace::{DbIndex, Keyspace, Reply, panics};
use raftkv_storage::types::NodeId;

use super::claims::Claims;
use super::wakeups::{Attempt, Wakeups};
use crate::state_machine::outbox::{Outbox, Outcome, RequestId};

/// The most consumer groups per stream that one command serves, which bounds its cost. The others
/// get a separate entry.
const GROUPS_MAX: usize = 32;
/// The most clients that are copied for one script job, and the size of their calls.
const LENT_CLIENTS_MAX: usize = 1024;
const LENT_BYTES_MAX: usize = 1 << 20;
/// An upper bound on the size of an entry without its commands and attempts.
const ENTRY_OVERHEAD_BYTES: usize = 64;

#[derive(Debug)]
struct WaitingClient {
    call: BlockedCall,
    /// The follower that has forwarded the request, if any.
    node: Option<NodeId>,
    /// Whether an attempt is in flight.
    is_in_flight: bool,
    /// Whether that attempt is attached to a batch that may push nothing.
    is_speculative: bool,
    /// Whether the first attempt has found nothing.
    has_blocked: bool,
    /// Whether the request ends with the attempt in flight, whatever its result.
    is_cancelled: bool,
}

#[derive(Debug, Default)]
pub(crate) struct BlockedClients {
    /// In order of arrival.
    clients: BTreeMap<RequestId, WaitingClient>,
    /// The clients that are not woken, and have no attempt in flight.
    lanes: BTreeMap<WaitQueue, BTreeSet<RequestId>>,
    pub(crate) wakeups: Wakeups,
    /// The number of speculative attempts per lane. Their clients may return to its head.
    speculative: BTreeMap<WaitQueue, usize>,
    /// The clients in `lanes` that also wait for idle stream entries.
    claims: Claims,
    /// The clients in `lanes` that the running script job may serve.
    lent: BTreeSet<RequestId>,
    /// The lanes whose key may have data.
    ready: BTreeSet<WaitQueue>,
    /// The clients whose first attempt found nothing in this iteration.
    newly_blocked: Vec<RequestId>,
    /// The revision of the users against which all clients were last checked.
    users_revision: u64,
}

/// The clients that one entry is to serve.
#[derive(Default)]
pub(super) struct Selection {
    requests: BTreeSet<RequestId>,
    /// The last selected client of each lane. All before it are selected too.
    last: BTreeMap<WaitQueue, RequestId>,
    /// Selected clients not yet checked for pushes of their own, as in `BLMOVE`.
    unvisited: Vec<RequestId>,
    /// Whether some of the attempts may find nothing.
    is_speculative: bool,
    /// Set for a loan, which takes no client that must be woken.
    borrower: Option<Borrower>,
    /// The lanes in which the loan has stopped at such a client.
    unlent: BTreeSet<WaitQueue>,
}

/// The pipelines of a script job that borrow clients.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Borrower {
    /// The forwarding session that has sent all of them, if there is one.
    pub(super) session: Option<u64>,
    /// Whether they have a blocking command, which must not overtake a client that waits already.
    pub(super) has_blocking_command: bool,
}

impl BlockedClients {
    pub(crate) fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    /// Returns whether any of the indexes is non-empty. Tests use this to detect leaks.
    pub(crate) fn holds_state(&self) -> bool {
        let Self { clients, lanes, speculative, claims, lent, ready, newly_blocked, .. } = self;
        !(clients.is_empty()
            && lanes.is_empty()
            && speculative.is_empty()
            && claims.is_empty()
            && self.wakeups.is_empty()
            && lent.is_empty()
            && ready.is_empty()
            && newly_blocked.is_empty())
    }

    pub(crate) fn call(&self, request: RequestId) -> Option<&BlockedCall> {
        self.clients.get(&request).map(|client| &client.call)
    }

    pub(super) fn is_cancelled(&self, request: RequestId) -> bool {
        self.clients.get(&request).is_some_and(|client| client.is_cancelled)
    }

    pub(crate) fn take_newly_blocked(&mut self) -> Vec<RequestId> {
        std::mem::take(&mut self.newly_blocked)
    }

    /// Returns whether a retry is due.
    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn take_ready(&mut self) -> BTreeSet<WaitQueue> {
        std::mem::take(&mut self.ready)
    }

    pub(super) fn queued_in(&self, lane: &WaitQueue) -> Vec<RequestId> {
        self.lanes.get(lane).into_iter().flatten().copied().collect()
    }

    /// Registers a client whose first attempt is about to be submitted.
    pub(crate) fn insert(&mut self, request: RequestId, call: BlockedCall, node: Option<NodeId>) {
        let client = WaitingClient {
            call,
            node,
            is_in_flight: true,
            is_speculative: false,
            has_blocked: false,
            is_cancelled: false,
        };
        self.clients.insert(request, client);
    }

    /// Unblocks a client. Waits for an attempt in flight, so that no popped element is lost.
    pub(crate) fn cancel(&mut self, request: RequestId, outbox: &mut Outbox) {
        let Some(client) = self.clients.get_mut(&request) else { return };
        if client.is_in_flight || self.lent.contains(&request) {
            client.is_cancelled = true;
            return;
        }
        self.remove(request);
        outbox.respond(request, Ok(vec![Reply::NullArray]));
    }

    /// Unblocks a lane's clients with an error reply, even if they also wait on other keys.
    pub(super) fn fail_lane(&mut self, lane: &WaitQueue, error: &Reply, outbox: &mut Outbox) {
        for request in self.queued_in(lane) {
            self.remove(request);
            outbox.respond(request, Ok(vec![error.clone()]));
        }
    }

    /// Unblocks the clients that have lost their permission. One with an attempt in flight is
    /// checked again in the next iteration.
    pub(super) fn revoke(&mut self, users: &Users, outbox: &mut Outbox) {
        if self.users_revision == users.revision() {
            return;
        }
        let denied = self.clients.iter().filter_map(|(request, client)| {
            let is_in_flight = client.is_in_flight || self.lent.contains(request);
            Some((*request, is_in_flight, client.call.denial(users)?))
        });
        let (in_flight, queued): (Vec<_>, Vec<_>) = denied.partition(|client| client.1);
        for (request, _, error) in queued {
            self.remove(request);
            outbox.respond(request, Ok(vec![error]));
        }
        if in_flight.is_empty() {
            self.users_revision = users.revision();
        }
    }

    /// Redirects the clients that have no attempt in flight.
    pub(super) fn redirect_queued(&mut self, leader: Option<NodeId>, outbox: &mut Outbox) {
        let queued = self.clients.iter().filter(|(_, client)| !client.is_in_flight);
        let queued: Vec<RequestId> = queued.map(|(request, _)| *request).collect();
        for request in queued {
            self.remove(request);
            outbox.redirect(request, leader);
        }
    }

    pub(crate) fn remove(&mut self, request: RequestId) {
        self.begin_attempt(request, false);
        self.clients.remove(&request);
        let released = self.wakeups.end(request).into_iter();
        self.ready.extend(released.filter(|lane| self.lanes.contains_key(lane)));
    }

    /// Returns whether a client needs no confirmation to be served by a request of this forwarding
    /// session. A request from the client's own node shows that this node was still running.
    /// The session of a proxy names no node.
    fn is_present(&self, request: RequestId, session: Option<u64>) -> bool {
        let client = &self.clients[&request];
        client.node.is_none_or(|node| {
            client.call.dedup_id.is_some_and(|id| Some(id.session) == session && !id.is_of_proxy())
                && !self.wakeups.is_slow(node)
        })
    }

    /// Takes a client out of its lanes until it is confirmed. It can still leave at once.
    fn wake(&mut self, request: RequestId, is_present: bool, attempt: Attempt) {
        self.begin_attempt(request, false);
        let client = self.clients.get_mut(&request).expect("a queued client exists");
        client.is_in_flight = false;
        self.wakeups.begin(request, client.node, is_present, attempt);
    }

    /// Unblocks the woken clients whose nodes do not answer. A running node sends them again.
    pub(super) fn tick(&mut self, options: &Options, outbox: &mut Outbox) {
        for request in self.wakeups.tick(options) {
            self.cancel(request, outbox);
        }
    }

    /// Begins the attempts of the confirmed clients. Returns entries with the clients of each.
    pub(super) fn begin_confirmed(
        &mut self,
        entry_bytes_max: usize,
    ) -> Vec<(Batch, Vec<RequestId>)> {
        let (mut pops, mut claims) = (Vec::<(Vec<_>, Vec<_>)>::new(), Vec::new());
        let mut free_bytes = 0;
        for (request, attempt) in self.wakeups.take_due() {
            let Attempt::Pop { call, is_speculative } = attempt else {
                self.begin_attempt(request, false);
                claims.push((Batch::attempt(&self.clients[&request].call), vec![request]));
                continue;
            };
            self.begin_attempt(request, is_speculative);
            if call.size() > free_bytes {
                pops.push(Default::default());
                free_bytes = entry_bytes_max.saturating_sub(ENTRY_OVERHEAD_BYTES);
            }
            free_bytes = free_bytes.saturating_sub(call.size());
            pops.last_mut().expect("an entry has begun").extend([(call, request)]);
        }
        let pops = pops.into_iter().map(|(calls, requests)| {
            let mut batch = Batch::new();
            batch.serve(&calls);
            (batch, requests)
        });
        pops.chain(claims).collect()
    }

    /// Takes a client out of its lanes until [`BlockedClients::finish_attempts`] sees its outcome.
    pub(super) fn begin_attempt(&mut self, request: RequestId, is_speculative: bool) {
        let Some(client) = self.clients.get_mut(&request) else { return };
        (client.is_in_flight, client.is_speculative) = (true, is_speculative);
        for lane in client.call.queues() {
            if is_speculative {
                *self.speculative.entry(lane.clone()).or_default() += 1;
            }
            self.claims.remove(request, &lane);
            let Some(waiting) = self.lanes.get_mut(&lane) else { continue };
            waiting.remove(&request);
            if waiting.is_empty() {
                self.lanes.remove(&lane);
                self.ready.remove(&lane);
            }
        }
    }

    pub(crate) fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    /// Wakes the clients that may claim an idle stream entry by now.
    pub(super) fn wake_claimants(&mut self, keyspace: &Keyspace, now_ms: u64) {
        for request in self.claims.poll(keyspace, now_ms) {
            self.wake(request, self.is_present(request, None), Attempt::Claim);
        }
    }

    /// Adds to a batch the attempts of the clients that it may unblock. Returns them in the order
    /// of their replies.
    pub(super) fn attach(&mut self, batch: &mut Batch, entry_bytes_max: usize) -> Vec<RequestId> {
        // In a transaction, a later command may pop the elements that an earlier one pushed.
        let mut selection = Selection { is_speculative: batch.is_atomic(), ..Selection::default() };
        let mut args = Args::default();
        let mut commands = batch.written();
        while !self.lanes.is_empty()
            && let Ok(Some(spec)) = commands.next(&mut args)
        {
            self.select_unblocked_by(spec, args.from(0), commands.db(), &mut selection);
        }
        self.serve(selection, batch, entry_bytes_max)
    }

    /// Returns whether any client has no attempt in flight.
    pub(super) fn has_queued(&self) -> bool {
        !self.lanes.is_empty()
    }

    /// Returns the lanes whose clients take elements from a key of this name, in any database.
    pub(super) fn lanes_of(&self, key: &[u8]) -> impl Iterator<Item = &WaitQueue> {
        let lanes = self.lanes.range(WaitQueue::first(key, "")..).map(|(queue, _)| queue);
        let lanes = lanes.take_while(move |queue| queue.lane.key == key);
        lanes.filter(|queue| !queue.lane.only_reads()).take(GROUPS_MAX)
    }

    /// Lends the first clients of some lanes to a script job, and those that they unblock in turn.
    /// They stay in their lanes, but cannot leave before [`BlockedClients::end_loan`].
    pub(super) fn lend<'a>(
        &mut self,
        wanted: impl Iterator<Item = (&'a WaitQueue, usize)>,
        borrower: Borrower,
    ) -> (Vec<RequestId>, Waiters) {
        let mut selection = Selection { borrower: Some(borrower), ..Selection::default() };
        let (mut lanes, mut bytes) = (BTreeSet::new(), 0);
        for (lane, count) in wanted {
            lanes.insert(lane);
            for _ in 0..count {
                let before = selection.requests.len();
                if before < LENT_CLIENTS_MAX && bytes < LENT_BYTES_MAX {
                    self.select(lane, 1, &mut selection);
                }
                let Some(next) = selection.unvisited.get(before) else { break };
                bytes += self.call(*next).map_or(0, BlockedCall::size);
            }
        }
        self.select_in_turn(&mut selection);
        let Selection { requests, last, unlent, .. } = selection;
        let mut waiters = Waiters::default();
        for request in &requests {
            let call = &self.clients[request].call;
            let is_next = |lane: &WaitQueue| last.get(lane).is_some_and(|last| request <= last);
            waiters.push(call.clone(), call.queues().into_iter().filter(is_next));
        }
        for lane in lanes.into_iter().chain(last.keys()) {
            let is_cut = self.lanes.get(lane).and_then(BTreeSet::last) != last.get(lane);
            // A pipeline that ended for each wake-up would need a commit for each of its pushes.
            let may_overtake = unlent.contains(lane) && !borrower.has_blocking_command;
            if is_cut && !may_overtake && !self.speculative.contains_key(lane) {
                waiters.mark_incomplete(lane.clone());
            }
        }
        self.lent = requests;
        (self.lent.iter().copied().collect(), waiters)
    }

    /// Ends a loan. Unblocks the unserved clients that were cancelled or lost their permission
    /// meanwhile, before a held write can serve them.
    pub(super) fn end_loan(&mut self, users: &Users, outbox: &mut Outbox) {
        if self.lent.is_empty() {
            return;
        }
        for request in std::mem::take(&mut self.lent) {
            if self.is_cancelled(request) {
                self.cancel(request, outbox);
            }
        }
        self.revoke(users, outbox);
    }

    /// Selects the clients blocked on the keys to which a command may push.
    fn select_unblocked_by(
        &self,
        spec: &Spec,
        args: &[&[u8]],
        db: DbIndex,
        selection: &mut Selection,
    ) {
        let (firsts, count) = spec.unblocked_queues(args);
        for first in firsts {
            let lanes = self
                .lanes
                .range(WaitQueue::first(&first.key, first.type_name)..)
                .map(|(lane, _)| lane);
            let matches = |queue: &&WaitQueue| {
                queue.lane.key == first.key && queue.lane.type_name == first.type_name
            };
            let lanes = lanes
                .take_while(matches)
                .filter(|queue| queue.db == db && !queue.lane.only_reads());
            for lane in lanes.take(GROUPS_MAX) {
                self.select(lane, count, selection);
                selection.is_speculative |= !spec.always_adds_elements(args);
            }
        }
    }

    /// Selects a lane's next clients for `count` elements. A client that is already selected may be
    /// served from another key, so it does not count.
    pub(super) fn select(&self, lane: &WaitQueue, mut count: usize, selection: &mut Selection) {
        if self.speculative.contains_key(lane) {
            return;
        }
        let after =
            selection.last.get(lane).map_or(Bound::Unbounded, |last| Bound::Excluded(*last));
        let waiting = self.lanes.get(lane).into_iter();
        let mut waiting = waiting.flat_map(|queue| queue.range((after, Bound::Unbounded)));
        let mut last = None;
        while count > 0
            && let Some(request) = waiting.next()
        {
            if let Some(Borrower { session, .. }) = selection.borrower
                && (!self.is_present(*request, session) || self.wakeups.has_unproposed(lane))
            {
                selection.unlent.insert(lane.clone());
                break;
            }
            last = Some(*request);
            if selection.requests.insert(*request) {
                selection.unvisited.push(*request);
                count = count
                    .saturating_sub(self.call(*request).map_or(1, |blocked| blocked.call.takes()));
            }
        }
        selection.last.extend(last.map(|last| (lane.clone(), last)));
    }

    /// Selects the clients that the selected ones may unblock, as BLMOVE does.
    fn select_in_turn(&self, selection: &mut Selection) {
        while let Some(request) = selection.unvisited.pop() {
            if let Some(BlockedCall { call, db, .. }) = self.call(request) {
                self.select_unblocked_by(call.spec, &call.args(), *db, selection);
            }
        }
    }

    /// Adds to a batch the attempts of the selected clients, and of the clients that they unblock
    /// in turn, up to the entry size limit. Wakes those that cannot be served yet.
    pub(super) fn serve(
        &mut self,
        mut selection: Selection,
        batch: &mut Batch,
        entry_bytes_max: usize,
    ) -> Vec<RequestId> {
        self.select_in_turn(&mut selection);
        let mut free_bytes = entry_bytes_max.saturating_sub(batch.size() + ENTRY_OVERHEAD_BYTES);
        let (mut served, mut calls) = (Vec::new(), Vec::new());
        let session = batch.dedup_id().map(|id| id.session);
        for request in selection.requests {
            let Some(client) = self.clients.get(&request) else { continue };
            // Keep FIFO order: try only the keys on which all earlier clients are selected too.
            let lanes = client.call.queues();
            let is_next =
                |lane: &&WaitQueue| selection.last.get(lane).is_some_and(|last| request <= *last);
            let lanes: Vec<&WaitQueue> = lanes.iter().filter(is_next).collect();
            let is_tried = |key: &[u8]| lanes.iter().any(|queue| queue.lane.key == key);
            let call = client.call.with_call(client.call.call.on(is_tried));
            // Once one attempt does not fit, no later one may overtake it.
            free_bytes = free_bytes.saturating_sub(call.size());
            if free_bytes == 0 {
                self.ready.extend(client.call.queues());
                continue;
            }
            let is_present = self.is_present(request, session);
            if !is_present || lanes.iter().any(|lane| self.wakeups.has_unproposed(lane)) {
                let is_speculative = selection.is_speculative;
                self.wake(request, is_present, Attempt::Pop { call, is_speculative });
                continue;
            }
            self.begin_attempt(request, selection.is_speculative);
            served.push(request);
            calls.push(call);
        }
        if !calls.is_empty() {
            batch.serve(&calls);
        }
        served
    }

    pub(super) fn mark_ready(&mut self, changes: &[Change]) {
        if self.lanes.is_empty() {
            return;
        }
        // Deduplicate the keys. A change without a key affects all of them.
        let keys: Option<BTreeSet<_>> = changes.iter().map(|change| change.key.as_ref()).collect();
        let Some(keys) = keys else { return self.ready.extend(self.lanes.keys().cloned()) };
        for key in keys {
            let lanes = self.lanes.range(WaitQueue::first(key, "")..).map(|(lane, _)| lane);
            self.ready.extend(lanes.take_while(|queue| queue.lane.key == *key).cloned());
        }
    }

    /// Withdraws the outcomes of attempts that found nothing, and keeps their clients blocked.
    pub(super) fn finish_attempts(&mut self, keyspace: &Keyspace, outbox: &mut Outbox) {
        if !self.is_empty() {
            outbox.retain_outcomes(|request, outcome| {
                self.finish_attempt(request, outcome, keyspace)
            });
        }
    }

    /// Returns whether an outcome ends its request. If not, queues the client again.
    fn finish_attempt(
        &mut self,
        request: RequestId,
        outcome: &mut Outcome,
        keyspace: &Keyspace,
    ) -> bool {
        let Some(client) = self.clients.get_mut(&request) else { return true };
        let lanes = client.call.queues();
        self.wakeups.end(request);
        let found_nothing = matches!(outcome.as_deref(), Ok([reply]) if is_nothing(reply));
        let mut has_ended = client.is_cancelled || !found_nothing;
        if !has_ended
            && !client.has_blocked
            && let Err(panic) = panics::catch(|| keyspace.pin(&mut client.call))
        {
            (*outcome, has_ended) = (Ok(vec![panic.into_reply(client.call.call.spec.name)]), true);
        }
        if std::mem::take(&mut client.is_speculative) {
            for lane in &lanes {
                if let Entry::Occupied(mut count) = self.speculative.entry(lane.clone()) {
                    *count.get_mut() -= 1;
                    if *count.get() == 0 {
                        count.remove();
                    }
                }
            }
        }
        if has_ended {
            self.clients.remove(&request);
        } else {
            client.is_in_flight = false;
            if !std::mem::replace(&mut client.has_blocked, true) {
                self.newly_blocked.push(request);
            }
            for lane in &lanes {
                self.lanes.entry(lane.clone()).or_default().insert(request);
            }
            self.claims.insert(request, &client.call);
        }
        // A client that blocks again may have missed a push, and one that leaves may have left
        // elements. Neither applies to a client that only reads.
        let lanes = lanes.into_iter().filter(|queue| !queue.lane.only_reads());
        self.ready.extend(lanes.filter(|lane| self.lanes.contains_key(lane)));
        has_ended
    }
}
