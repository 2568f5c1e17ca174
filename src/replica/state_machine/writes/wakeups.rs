//! Wake-ups: asks the node of a remote blocked client whether that client is still there, before an
//! element is popped for it.
//!
//! A follower's machine can stop without closing its connections, and an element that was popped
//! for one of its clients would be lost. So the leader first *wakes* the client: it reserves the
//! element, and the router asks the follower to repeat the request. That repetition *confirms* the
//! client, and a separate entry then pops the element.
//!
//! ```text
//! leader     log: push ── wake ──┐            ┌── log: pop ── reply
//! follower                       └── repeat ──┘
//! ```
//!
//! To keep the order of a lane, the clients behind a woken one are woken too, even local ones, and
//! their pops wait for it. They wait for at most one heartbeat interval, and not at all for a node
//! whose last answer was late. A reservation ends after an election timeout without an answer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raftkv_raft::Options;
use raftkv_storage::keyspace::waits::{BlockedCall, WaitQueue};
use raftkv_storage::types::NodeId;

use crate::state_machine::outbox::RequestId;

/// A confirmation that is older when its pop can be proposed is requested again. That happens only
/// once, or a series of long scripts would starve the client.
const CONFIRMATION_TICKS_MAX: u64 = 2;

/// A node counts as slow for this many election timeouts after its last late answer.
const SLOW_TIMEOUTS: u64 = 5;

/// The attempt that a woken client makes once it is confirmed.
#[derive(Clone, Debug)]
pub(super) enum Attempt {
    /// Takes elements from the keys of this call. A speculative pop may find none.
    Pop { call: BlockedCall, is_speculative: bool },
    /// Repeats the client's whole command, to claim idle stream entries.
    Claim,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Asked,
    Confirmed,
    Proposed,
}

#[derive(Debug)]
struct Wakeup {
    /// `None` for a client of this node.
    node: Option<NodeId>,
    attempt: Attempt,
    /// The lanes in which it has reserved elements, and how many in each.
    lanes: Vec<WaitQueue>,
    elements: usize,
    state: State,
    /// The tick at which it was last asked or confirmed.
    since: u64,
    is_repeated: bool,
}

/// The totals of the wake-ups in one lane.
#[derive(Debug, Default)]
struct Reservation {
    /// The sum of counts that clients choose, each of which can be near `usize::MAX`.
    elements: u128,
    unproposed: usize,
}

/// The woken clients, until their attempts have ended.
#[derive(Debug, Default)]
pub(crate) struct Wakeups {
    /// In order of the clients' arrival.
    woken: BTreeMap<RequestId, Wakeup>,
    reservations: BTreeMap<WaitQueue, Reservation>,
    /// The nodes whose last answer was late or is missing, each with the last tick that showed it.
    slow_nodes: BTreeMap<NodeId, u64>,
    /// The clients whose nodes the router has yet to ask.
    unsent: VecDeque<(NodeId, RequestId)>,
    ticks: u64,
    /// Whether [`Wakeups::take_due`] may have a result.
    is_due: bool,
}

impl Wakeups {
    pub(crate) fn is_empty(&self) -> bool {
        self.woken.is_empty() && self.reservations.is_empty()
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    /// Returns whether a node has yet to confirm a client.
    pub(super) fn awaits_confirmation(&self) -> bool {
        self.woken.values().any(|wakeup| wakeup.state == State::Asked)
    }

    pub(super) fn is_slow(&self, node: NodeId) -> bool {
        self.slow_nodes.contains_key(&node)
    }

    /// Returns the number of a lane's elements that woken clients are about to take.
    pub(super) fn reserved(&self, lane: &WaitQueue) -> usize {
        self.reservations.get(lane).map_or(0, |it| it.elements.try_into().unwrap_or(usize::MAX))
    }

    /// Returns whether a pop that is proposed now would overtake a woken client of this lane.
    pub(super) fn has_unproposed(&self, lane: &WaitQueue) -> bool {
        self.reservations.get(lane).is_some_and(|it| it.unproposed > 0)
    }

    /// Wakes a client of `node`. That node is asked, unless the client is known to be present.
    pub(super) fn begin(
        &mut self,
        request: RequestId,
        node: Option<NodeId>,
        is_present: bool,
        attempt: Attempt,
    ) {
        let (lanes, elements) = match &attempt {
            Attempt::Pop { call, .. } => (call.queues(), call.call.takes()),
            Attempt::Claim => (Vec::new(), 0),
        };
        for lane in &lanes {
            let reservation = self.reservations.entry(lane.clone()).or_default();
            reservation.elements += elements as u128;
            reservation.unproposed += 1;
        }
        self.unsent.extend(node.filter(|_| !is_present).map(|node| (node, request)));
        self.is_due |= is_present;
        let state = if is_present { State::Confirmed } else { State::Asked };
        let (since, is_repeated) = (self.ticks, false);
        self.woken
            .insert(request, Wakeup { node, attempt, lanes, elements, state, since, is_repeated });
    }

    /// Takes the next client whose node must be asked to repeat the request.
    pub(crate) fn next_unsent(&mut self) -> Option<(NodeId, RequestId)> {
        self.unsent.pop_front()
    }

    /// Records that a client's node has repeated the request. Returns false if the wake-up has
    /// ended, and with it the request.
    pub(crate) fn confirm(&mut self, request: RequestId, heartbeat_ticks: u32) -> bool {
        let Some(wakeup) = self.woken.get_mut(&request).filter(|it| it.state == State::Asked)
        else {
            return false;
        };
        let is_in_time = self.ticks - wakeup.since <= heartbeat_ticks.into();
        if let Some(node) = wakeup.node.filter(|_| is_in_time) {
            self.slow_nodes.remove(&node);
        }
        (wakeup.state, wakeup.since, self.is_due) = (State::Confirmed, self.ticks, true);
        true
    }

    /// Advances time by one tick. Returns the clients whose nodes have not answered in time.
    pub(super) fn tick(&mut self, options: &Options) -> Vec<RequestId> {
        self.ticks += 1;
        let slow_ticks = SLOW_TIMEOUTS * u64::from(options.election_ticks.start);
        self.slow_nodes.retain(|_, last_seen| self.ticks - *last_seen < slow_ticks);
        let mut expired = Vec::new();
        for (request, wakeup) in self.woken.iter().filter(|(_, it)| it.state == State::Asked) {
            let waited = self.ticks - wakeup.since;
            if let Some(node) = wakeup.node.filter(|_| waited > options.heartbeat_ticks.into()) {
                self.is_due |= self.slow_nodes.insert(node, self.ticks).is_none();
            }
            if waited >= options.election_ticks.start.into() {
                expired.push(*request);
            }
        }
        expired
    }

    /// Takes the attempts of the confirmed clients that need not wait for an earlier one, in order.
    /// The caller must propose them.
    pub(super) fn take_due(&mut self) -> Vec<(RequestId, Attempt)> {
        self.is_due = false;
        let (mut due, mut held_lanes) = (Vec::new(), BTreeSet::new());
        for (request, wakeup) in self.woken.iter_mut().filter(|(_, it)| it.state != State::Proposed)
        {
            let is_next = wakeup.state == State::Confirmed
                && !wakeup.lanes.iter().any(|lane| held_lanes.contains(lane));
            let is_outdated = wakeup.state == State::Confirmed
                && !wakeup.is_repeated
                && self.ticks - wakeup.since > CONFIRMATION_TICKS_MAX;
            if let Some(node) = wakeup.node.filter(|_| is_outdated) {
                (wakeup.state, wakeup.since, wakeup.is_repeated) = (State::Asked, self.ticks, true);
                self.unsent.push_back((node, *request));
            } else if is_next {
                wakeup.state = State::Proposed;
                for lane in &wakeup.lanes {
                    self.reservations.get_mut(lane).expect("the lane is reserved").unproposed -= 1;
                }
                due.push((*request, wakeup.attempt.clone()));
                continue;
            }
            let is_slow = wakeup.node.is_some_and(|node| self.slow_nodes.contains_key(&node));
            if wakeup.state == State::Confirmed || !is_slow {
                held_lanes.extend(&wakeup.lanes);
            }
        }
        due
    }

    /// Ends a client's wake-up, if it has one. Returns the lanes in which it had reserved elements.
    pub(super) fn end(&mut self, request: RequestId) -> Vec<WaitQueue> {
        let Some(wakeup) = self.woken.remove(&request) else { return Vec::new() };
        let is_unproposed = wakeup.state != State::Proposed;
        self.is_due |= is_unproposed;
        for lane in &wakeup.lanes {
            let reservation = self.reservations.get_mut(lane).expect("the lane is reserved");
            reservation.elements -= wakeup.elements as u128;
            reservation.unproposed -= usize::from(is_unproposed);
            if reservation.elements == 0 {
                self.reservations.remove(lane);
            }
        }
        wakeup.lanes
    }
}
