//! Node reports: the version, settings, clock and digests of every other member.
//!
//! Each node polls all others, outside of Raft and whatever its role. A candidate counts a vote
//! only once it has the voter's report, so a leader always knows a majority's clocks and feature
//! levels before it proposes its first entry.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::types::{EntryId, NodeId};

use super::{Checkpoint, Replica};
use crate::raft::{Envelope, Message};

/// At feature level 1 an entry is at most this much larger than the longest value.
const V1_ENTRY_OVERHEAD_BYTES: usize = 12 << 20;

/// The local settings that other members need to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// The highest feature level that the node can apply.
    pub supported_level: FeatureLevel,
    /// Leadership moves to the healthy node with the highest priority.
    pub priority: u32,
    /// The most bytes of data that the node can hold; zero for no limit.
    pub maxmemory: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self { supported_level: FeatureLevel::LATEST, priority: 0, maxmemory: 0 }
    }
}

/// A node's description of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// Its settings.
    pub settings: Settings,
    /// The members of its configuration.
    pub members: BTreeSet<NodeId>,
    /// Its `--max-value-bytes`.
    pub value_bytes_max: u32,
    /// The largest entry that it accepts.
    pub entry_bytes_max: usize,
    /// Its wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
    /// Its log clock, if that continues a time on which a majority agreed; otherwise zero.
    pub verified_ms: u64,
    /// The last entry of its log.
    pub last: EntryId,
    /// Whether it is fit to take over leadership.
    pub can_lead: bool,
    /// Its latest keyspace digests, oldest first.
    pub checkpoints: Vec<Checkpoint>,
}

/// The result of asking a peer for its report.
#[derive(Clone, Debug)]
pub enum Polled {
    /// It answered.
    Report(Report),
    /// It runs the first release, which has no reports and supports feature level 1.
    Unsupported,
    /// It did not answer.
    Unreachable,
}

/// The last answer of a peer.
#[derive(Debug)]
pub(super) struct Peer {
    /// `None` if it runs the first release.
    pub(super) report: Option<Report>,
    /// Our monotonic time when the answer was requested.
    pub(super) polled_ms: u64,
    /// Whether no poll has failed since.
    pub(super) is_reachable: bool,
}

impl Peer {
    pub(super) fn supported_level(&self) -> FeatureLevel {
        self.report.as_ref().map_or(FeatureLevel::V1, |report| report.settings.supported_level)
    }
}

/// The peers that have answered since this node started.
#[derive(Debug, Default)]
pub(super) struct Peers {
    /// Our own settings. `None` if this replica exchanges no reports.
    pub(super) own: Option<Settings>,
    known: BTreeMap<NodeId, Peer>,
    /// The latest vote of each peer whose report is still missing.
    held_votes: BTreeMap<NodeId, Envelope>,
}

impl Peers {
    pub(super) fn get(&self, id: NodeId) -> Option<&Peer> {
        self.known.get(&id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.known.iter().map(|(id, peer)| (*id, peer))
    }

    /// Returns the last report of each peer, also of those that are down now.
    pub(super) fn reports(&self) -> impl Iterator<Item = &Report> + Clone {
        self.known.values().filter_map(|peer| peer.report.as_ref())
    }

    /// Returns the highest feature level that this node and all known peers support.
    pub(super) fn common_level(&self) -> FeatureLevel {
        let own = self.own.map_or(FeatureLevel::V1, |own| own.supported_level);
        self.known.values().map(Peer::supported_level).fold(own, FeatureLevel::min)
    }

    /// Returns the smallest memory limit of this node and all known peers.
    pub(super) fn smallest_maxmemory(&self) -> Option<u64> {
        let settings = self.reports().map(|report| report.settings).chain(self.own);
        settings.map(|settings| settings.maxmemory).filter(|bytes| *bytes > 0).min()
    }
}

impl Replica {
    /// Turns on node reports. The caller must then poll every peer for its [`Replica::report`],
    /// several times a second, and pass each result to [`Replica::handle_polled`]. Also turns on
    /// [disk loss detection](crate::raft::Raft::with_disk_loss_detection).
    #[must_use]
    pub fn with_settings(mut self, settings: Settings) -> Self {
        self.peers.own = Some(settings);
        self.raft = self.raft.with_disk_loss_detection();
        self
    }

    /// Returns this node's report.
    #[must_use]
    pub fn report(&self) -> Report {
        Report {
            settings: self.peers.own.unwrap_or_default(),
            members: self.raft.configuration().members(),
            value_bytes_max: self.limits.value_bytes(),
            entry_bytes_max: self.limits.entry_bytes(),
            wall_ms: self.clock.wall_ms(),
            verified_ms: self.clock.verified_ms(),
            last: self.raft.last(),
            can_lead: self.can_lead(),
            checkpoints: self.digests.checkpoints().collect(),
        }
    }

    /// Takes the result of a poll that began at `sent_us`, by the monotonic clock of
    /// [`Replica::set_clocks`].
    pub fn handle_polled(&mut self, from: NodeId, sent_us: u64, polled: Polled) {
        let polled_ms = sent_us / 1_000;
        if self.peers.get(from).is_some_and(|peer| peer.polled_ms > polled_ms) {
            return;
        }
        let report = match polled {
            Polled::Report(report) => {
                self.clock.record_sample(from, report.wall_ms, polled_ms);
                self.clock.inherit(report.verified_ms, report.wall_ms);
                Some(report)
            }
            Polled::Unsupported => {
                self.clock.forget(from);
                None
            }
            Polled::Unreachable => {
                self.clock.expire_sample(from);
                self.peers.known.entry(from).and_modify(|peer| peer.is_reachable = false);
                return;
            }
        };
        self.peers.known.insert(from, Peer { report, polled_ms, is_reachable: true });
        self.compare_digests();
        if let Some(vote) = self.peers.held_votes.remove(&from) {
            self.step_or_hold(vote);
        }
    }

    /// Hands a message to the core, unless it is a vote that has to wait for its sender's report.
    pub(super) fn step_or_hold(&mut self, envelope: Envelope) {
        let is_vote =
            matches!(envelope.message, Message::RequestVoteResponse { granted: true, .. });
        if is_vote && envelope.from != envelope.to && !self.counts_vote_of(envelope.from) {
            self.peers.held_votes.insert(envelope.from, envelope);
        } else if !self.defers_pre_vote(&envelope.message) {
            self.raft.step(envelope);
        }
    }

    fn counts_vote_of(&self, voter: NodeId) -> bool {
        let Some(peer) = self.peers.get(voter) else { return self.peers.own.is_none() };
        let Some(report) = &peer.report else { return true };
        let knows_time = self.clock.was_compared() || self.clock.skew_ms(voter).is_some();
        // Founders that were given different members could form disjoint majorities.
        let configuration = self.raft.configuration();
        knows_time && (configuration.cluster.is_some() || report.members == configuration.members())
    }

    /// Returns the largest entry that every member accepts.
    pub(super) fn entry_bytes_max(&self) -> usize {
        let is_v1 = self.proposal_level() == FeatureLevel::V1;
        let limit = |entry_bytes: usize, value_bytes: u32| match is_v1 {
            true => entry_bytes.min(value_bytes as usize + V1_ENTRY_OVERHEAD_BYTES),
            false => entry_bytes,
        };
        let own = limit(self.limits.entry_bytes(), self.limits.value_bytes());
        let reports = self.peers.reports();
        reports.map(|peer| limit(peer.entry_bytes_max, peer.value_bytes_max)).fold(own, usize::min)
    }
}
