//! Decides to which node a client's next stream goes, and when.

use raftkv_storage::types::ClusterId;

use crate::conversation::{Conversation, Ending};
use crate::nodes::{Address, Rank, Route};

/// The delay before a stream grows by this much for each one that has failed, up to the maximum.
const BACKOFF_STEP_MS: u64 = 10;
const BACKOFF_MS_MAX: u64 = 250;
/// A stream that has lasted this long does not count as a failure, even if it has answered nothing.
const GOOD_STREAM_MS: u64 = 1_000;

#[derive(Debug)]
enum State {
    Down { retry_ms: u64 },
    Dialing(Address),
    Open { node: Address, since_ms: u64, was_up: bool },
}

/// The series of one client's streams.
#[derive(Debug)]
pub struct Redial {
    state: State,
    /// The number of streams in a row that have failed.
    failures: usize,
    has_been_up: bool,
    /// The cluster of the last route that has named one.
    cluster: Option<ClusterId>,
}

impl Default for Redial {
    fn default() -> Self {
        Self::resume(None)
    }
}

impl Redial {
    /// Continues after a reload, with the result of [`Redial::served_by`].
    #[must_use]
    pub fn resume(cluster: Option<ClusterId>) -> Self {
        let (state, has_been_up) = (State::Down { retry_ms: 0 }, cluster.is_some());
        Self { state, failures: 0, has_been_up, cluster }
    }

    /// Returns the cluster that has served the client, if any has.
    #[must_use]
    pub fn served_by(&self) -> Option<ClusterId> {
        self.cluster.filter(|_| self.has_been_up)
    }

    /// Returns when the client may open a stream, if it has none.
    #[must_use]
    pub fn retry_at_ms(&self) -> Option<u64> {
        if let State::Down { retry_ms } = self.state { Some(retry_ms) } else { None }
    }

    /// Returns the node to which the client should open a stream now.
    #[must_use]
    pub fn due_node<'a>(&self, route: &'a Route, now_ms: u64) -> Option<&'a Address> {
        self.retry_at_ms().filter(|at_ms| *at_ms <= now_ms)?;
        route.candidate(self.failures)
    }

    pub fn note_dialing(&mut self, node: Address) {
        self.state = State::Dialing(node);
    }

    pub fn note_open(&mut self, now_ms: u64) {
        if let State::Dialing(node) = &self.state {
            self.state = State::Open { node: node.clone(), since_ms: now_ms, was_up: false };
        }
    }

    /// Takes note of input from the node. Returns whether it has completed a move.
    pub fn note_input(&mut self, conversation: &Conversation) -> bool {
        let State::Open { was_up: was_up @ false, .. } = &mut self.state else { return false };
        *was_up = conversation.is_up();
        *was_up && std::mem::replace(&mut self.has_been_up, true)
    }

    /// Reports that the stream is closed, or could not be opened.
    pub fn note_closed(&mut self, conversation: &mut Conversation, route: &Route, now_ms: u64) {
        let was_good = matches!(&self.state, State::Open { node, since_ms, was_up: true }
            if conversation.has_answered()
                || now_ms - since_ms >= GOOD_STREAM_MS
                || Some(node) != route.nodes.first());
        self.failures = if was_good { 0 } else { self.failures + 1 };
        let backoff_ms = BACKOFF_MS_MAX.min(BACKOFF_STEP_MS * self.failures as u64);
        self.state = State::Down { retry_ms: now_ms + backoff_ms };
        conversation.disconnect(now_ms);
    }

    /// Takes a new route. Returns whether the client may keep its stream. If not, the caller must
    /// close that stream, and must not call [`Redial::note_closed`] for it.
    pub fn follow(&mut self, conversation: &mut Conversation, route: &Route, now_ms: u64) -> bool {
        if self.served_by().zip(route.cluster).is_some_and(|(old, new)| old != new) {
            conversation.end(Ending::Broken("the cluster has been restored or replaced"));
        }
        self.cluster = route.cluster.or(self.cluster);
        conversation.note_service(route.serving > 0, now_ms);
        let rank = match &self.state {
            State::Down { .. } => None,
            State::Dialing(node) => route.rank(node).filter(|rank| *rank == Rank::Best),
            State::Open { node, .. } => route.rank(node),
        };
        match rank {
            Some(rank) => conversation.plan_move(rank, now_ms),
            None => {
                (self.state, self.failures) = (State::Down { retry_ms: now_ms }, 0);
                conversation.disconnect(now_ms);
            }
        }
        rank.is_some()
    }
}
