//! Simulated network that delays, drops and duplicates messages.
//!
//! Links are one-way. A healthy link preserves order, like the real transport's streams. Raft must
//! not depend on that, so some faults reorder messages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use raftkv_raft::{Envelope, Message};
use raftkv_storage::members::Incarnation;
use raftkv_test_support::random::Random;

/// The number of old messages that are kept for replay.
const OLD_MAX: usize = 64;

/// An old message, with its recipient and its sender's incarnation.
type Replay = (usize, Envelope, Incarnation);

/// A one-way link: the indexes of the sender and the recipient.
pub(crate) type Link = (usize, usize);

/// Returns whether a message travels on a connection that its sender has opened.
pub(crate) fn is_dialed(message: &Message) -> bool {
    matches!(
        message,
        Message::RequestVote { .. }
            | Message::AppendEntries { .. }
            | Message::Heartbeat { .. }
            | Message::TimeoutNow
            | Message::RequestRecoveryResponse { .. }
            | Message::RequestReadIndexResponse { .. }
    )
}

/// The state of all links. Faults that are set here last until `mend` is called.
#[derive(Debug)]
pub(crate) struct Network {
    random: Random,
    pub(crate) latency: Range<u64>,
    pub(crate) cut: BTreeSet<Link>,
    /// The first node cannot connect to the second. Its responses still arrive.
    pub(crate) no_dial: BTreeSet<Link>,
    /// Until when a link holds its messages back.
    pub(crate) clogged: BTreeMap<Link, u64>,
    /// The extra latency of each slow link.
    pub(crate) slow: BTreeMap<Link, u64>,
    /// The loss rate of each flaky link, per mille.
    pub(crate) flaky: BTreeMap<Link, u64>,
    pub(crate) drop_per_mille: u64,
    pub(crate) duplicate_per_mille: u64,
    pub(crate) replay_per_mille: u64,
    pub(crate) reorder: bool,
    pub(crate) delay: u64,
    pub(crate) snapshot_loss_per_mille: u64,
    pub(crate) snapshot_delay: u64,
    /// Whether a fault with several steps, such as `LaggingLeader`, is running. Other faults are
    /// suspended meanwhile.
    pub(crate) lags: bool,
    /// A leader that still receives its followers' delayed messages, but whose own are dropped.
    pub(crate) laggard: Option<usize>,
    /// Nodes that clients do not reach.
    pub(crate) client_cut: BTreeSet<usize>,
    pub(crate) client_delay: u64,
    /// The latest arrival time on each link, which keeps its messages in order.
    last: BTreeMap<Link, u64>,
    old: VecDeque<Replay>,
}

impl Network {
    pub(crate) fn new(seed: u64, latency: Range<u64>) -> Self {
        Self {
            random: Random::for_part(seed, "network"),
            latency,
            cut: BTreeSet::new(),
            no_dial: BTreeSet::new(),
            clogged: BTreeMap::new(),
            slow: BTreeMap::new(),
            flaky: BTreeMap::new(),
            drop_per_mille: 0,
            duplicate_per_mille: 0,
            replay_per_mille: 0,
            reorder: false,
            delay: 0,
            snapshot_loss_per_mille: 0,
            snapshot_delay: 0,
            lags: false,
            laggard: None,
            client_cut: BTreeSet::new(),
            client_delay: 0,
            last: BTreeMap::new(),
            old: VecDeque::new(),
        }
    }

    /// Heals all network faults.
    pub(crate) fn mend(&mut self) {
        let healthy = Self::new(0, self.latency.clone());
        let broken = std::mem::replace(self, healthy);
        (self.random, self.last) = (broken.random, broken.last);
    }

    /// Returns the arrival times of a message that is sent now: none if it is lost, two if it is
    /// duplicated.
    pub(crate) fn route(&mut self, now: u64, link: Link) -> Vec<u64> {
        let flaky = self.flaky.get(&link).copied().unwrap_or(0).max(self.drop_per_mille);
        if self.cut.contains(&link) || self.random.per_mille(flaky) {
            return Vec::new();
        }
        let mut times = vec![self.arrival(now, link)];
        if self.random.per_mille(self.duplicate_per_mille) {
            times.push(self.arrival(now, link));
        }
        times
    }

    fn arrival(&mut self, now: u64, link: Link) -> u64 {
        let mut time = now + self.random.within(&self.latency);
        time += self.slow.get(&link).copied().unwrap_or(0);
        if self.delay > 0 {
            time += self.random.below_u64(self.delay);
        }
        if let Some(until) = self.clogged.get(&link) {
            time = time.max(*until);
        }
        let last = self.last.entry(link).or_default();
        if self.reorder {
            time += self.random.below_u64(5 * self.latency.end);
        } else {
            time = time.max(*last);
        }
        *last = time.max(*last);
        time
    }

    /// Returns when a client's message to or from a node arrives, if it does.
    pub(crate) fn route_client(&mut self, now: u64, node: usize) -> Option<u64> {
        if self.client_cut.contains(&node) {
            return None;
        }
        let mut time = now + self.random.within(&self.latency);
        if self.client_delay > 0 {
            time += self.random.below_u64(self.client_delay);
        }
        Some(time)
    }

    /// Returns when a snapshot that is sent now has arrived in full; `None` if the transfer fails.
    pub(crate) fn route_snapshot(&mut self, now: u64, link: Link, bytes: usize) -> Option<u64> {
        let is_cut = self.cut.contains(&link) || self.no_dial.contains(&link);
        if is_cut || self.random.per_mille(self.snapshot_loss_per_mille) {
            return None;
        }
        Some(self.arrival(now, link) + self.snapshot_delay + bytes as u64 / 100)
    }

    /// Stops replaying what has been sent to a node so far.
    pub(crate) fn forget_messages_to(&mut self, node: usize) {
        self.old.retain(|(to, ..)| *to != node);
    }

    /// Keeps a sample of the messages, and sometimes returns an old one to deliver again.
    pub(crate) fn replay(
        &mut self,
        to: usize,
        envelope: &Envelope,
        sender: Incarnation,
    ) -> Option<Replay> {
        if self.replay_per_mille == 0 {
            return None;
        }
        if self.random.one_in(4) {
            self.old.push_back((to, envelope.clone(), sender));
        }
        let full = self.old.len() > OLD_MAX;
        if full && self.random.per_mille(self.replay_per_mille) {
            let at = self.random.below_u64(self.old.len() as u64);
            return self.old.remove(usize::try_from(at).expect("an index"));
        }
        if full {
            self.old.pop_front();
        }
        None
    }
}
