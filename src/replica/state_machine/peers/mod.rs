//! Peer table: the latest report of each member, and the cluster-wide limits derived from them.

pub(super) mod latencies;
pub(super) mod report;

use raftkv_raft::Raft;
use raftkv_storage::keyspace::{ClusterSettings, FeatureLevel};
use raftkv_storage::members::{Addresses, Site};
use raftkv_storage::types::{Index, NodeId};
use raftkv_types::small_map::SmallMap;

use crate::limits::Limits;

use report::{HealthReport, Report, Settings};

/// Returns whether a node's `--maxmemory`, which is zero for no limit, reaches `required`.
pub fn holds(maxmemory: u64, required: u64) -> bool {
    maxmemory == 0 || maxmemory >= required
}

/// The last answer of a peer.
#[derive(Debug)]
pub(crate) struct Peer {
    report: Report,
    /// Our monotonic time when the answer was requested.
    polled_ms: u64,
    is_reachable: bool,
    /// Our commit index when the answer arrived.
    pub(crate) committed: Index,
    /// The same for the answer before it. A follower that keeps up has long reached this index.
    pub(super) committed_before: Index,
}

impl Peer {
    pub(crate) fn report(&self) -> &Report {
        &self.report
    }

    /// Returns whether no poll has failed since the answer.
    pub(crate) fn is_reachable(&self) -> bool {
        self.is_reachable
    }

    pub(crate) fn supported_level(&self) -> FeatureLevel {
        self.report.settings.supported_level
    }
}

/// The peers that have answered since this node started.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    own: Option<Settings>,
    own_addresses: Option<Addresses>,
    /// This node's flags for the replicated settings, such as `--cache-prefixes`.
    pub(super) cache_flags: ClusterSettings,
    known: SmallMap<NodeId, Peer>,
    /// The peers whose last answer came from a release before the previous one, with the reason for
    /// their refusal. They are not in `known`, and their messages are dropped.
    refused: SmallMap<NodeId, String>,
    /// The last [`Report::required_maxmemory`] of a leader, which an empty log does not list.
    required_by_leader: u64,
}

impl Peers {
    /// Returns this node's settings; `None` if it exchanges no reports.
    pub(crate) fn own(&self) -> Option<Settings> {
        self.own
    }

    pub(super) fn set_own(&mut self, settings: Settings) {
        self.own = Some(settings);
    }

    pub(super) fn advertise(&mut self, addresses: Addresses) {
        self.own_addresses = Some(addresses);
    }

    /// Returns whether this node has addresses to put in the roster.
    pub(crate) fn advertises(&self) -> bool {
        self.own_addresses.is_some()
    }

    /// Returns the addresses that this node or a reachable peer advertises.
    pub(crate) fn addresses_of(&self, id: NodeId, raft: &Raft) -> Option<&Addresses> {
        if id == raft.id() {
            return self.own_addresses.as_ref();
        }
        Some(&self.current_report(id)?.addresses)
    }

    /// Returns the site that this node or a reachable peer reports.
    pub(crate) fn site_of(&self, id: NodeId, raft: &Raft) -> Option<Site> {
        if id == raft.id() { self.own?.site } else { self.current_report(id)?.settings.site }
    }

    pub(super) fn retain(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.known.retain(|id, _| is_member(id));
        self.refused.retain(|id, _| is_member(id));
    }

    pub(super) fn voters(&self, raft: &Raft) -> impl Iterator<Item = (NodeId, &Peer)> + Clone {
        let peers = self.known.iter().map(|(id, peer)| (*id, peer));
        peers.filter(|(id, _)| raft.configuration().is_voter(*id))
    }

    /// Returns whether every other voter has reported an intact log without a membership change.
    pub(super) fn confirm_founders(&self, raft: &Raft) -> bool {
        let confirms = |report: &Report| {
            !report.is_reconfigured && !report.is_recovering && report.last.index > 0
        };
        let mut others = raft.configuration().voters.iter().filter(|id| **id != raft.id());
        others.all(|id| self.get(*id).is_some_and(|peer| confirms(&peer.report)))
    }

    pub(super) fn are_healthy(&self, raft: &Raft) -> bool {
        let voters = &raft.configuration().voters;
        let is_reachable =
            |id: &NodeId| *id == raft.id() || self.get(*id).is_some_and(Peer::is_reachable);
        raft.configuration().learners.iter().all(is_reachable)
            && voters.iter().filter(|id| **id != raft.id()).all(|&id| {
                self.health_of(id).is_some_and(|health| health.not_ready.is_none())
                    && voters.iter().all(|&to| to == id || self.reaches(id, to) == Some(true))
            })
    }

    pub(super) fn record(&mut self, id: NodeId, report: Report, polled_ms: u64, committed: Index) {
        self.refused.remove(&id);
        let committed_before = self.get(id).map_or(committed, |peer| peer.committed);
        let peer = Peer { report, polled_ms, committed, committed_before, is_reachable: true };
        self.known.insert(id, peer);
    }

    /// Refuses a peer that does not support [`FeatureLevel::PREVIOUS`], or sends no report.
    pub(super) fn refuse(&mut self, id: NodeId, report: Option<&Report>) {
        let program = match report.filter(|report| !report.version.is_empty()) {
            Some(report) => format!("release {}", report.version),
            None => "an unknown release or another program".to_owned(),
        };
        let reason = format!(
            "node {id} runs {program}, and this release runs only beside {} or later: stop all \
             nodes, update their binaries, and start them again",
            FeatureLevel::PREVIOUS_RELEASE
        );
        self.known.remove(&id);
        self.refused.insert(id, reason);
    }

    /// Returns why a peer is refused, if it is.
    #[inline]
    pub(crate) fn refusal(&self, id: NodeId) -> Option<&str> {
        self.refused.get(&id).map(String::as_str)
    }

    pub(crate) fn refusals(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.refused.iter().map(|(id, reason)| (*id, reason.as_str()))
    }

    pub(super) fn mark_unreachable(&mut self, id: NodeId) {
        self.refused.remove(&id);
        if let Some(peer) = self.known.get_mut(&id) {
            peer.is_reachable = false;
        }
    }

    /// Returns whether a peer has answered a poll that began after this monotonic time.
    pub(crate) fn has_answered_since(&self, id: NodeId, since_ms: u64) -> bool {
        self.get(id).is_some_and(|peer| peer.polled_ms > since_ms)
    }

    /// Returns the monotonic start time of the last poll that the peer answered.
    pub(super) fn answered_ms(&self, id: NodeId) -> Option<u64> {
        self.get(id).map(|peer| peer.polled_ms)
    }

    pub(super) fn has_reports(&self) -> bool {
        self.reports().next().is_some()
    }

    pub(crate) fn get(&self, id: NodeId) -> Option<&Peer> {
        self.known.get(&id)
    }

    /// Returns a peer's report, unless the peer is unreachable now.
    pub(super) fn current_report(&self, id: NodeId) -> Option<&Report> {
        self.get(id).filter(|peer| peer.is_reachable).map(Peer::report)
    }

    pub(super) fn health_of(&self, id: NodeId) -> Option<&HealthReport> {
        self.current_report(id)?.health.as_deref()
    }

    /// Returns whether a peer can connect to a member, if its current report says so.
    pub(super) fn reaches(&self, from: NodeId, to: NodeId) -> Option<bool> {
        Some(self.current_report(from)?.reachable.contains(&to))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.known.iter().map(|(id, peer)| (*id, peer))
    }

    /// Returns the last report of each peer, also of those that are down now.
    pub(crate) fn reports(&self) -> impl Iterator<Item = &Report> + Clone {
        self.known.values().map(Peer::report)
    }

    pub(super) fn longest_apply_lag_ms(&self) -> u64 {
        let reports = self.iter().filter_map(|(id, _)| self.current_report(id));
        reports.map(|report| report.apply_lag_ms).max().unwrap_or(0)
    }

    /// Returns the highest feature level that this node and all known peers support.
    pub(crate) fn common_level(&self) -> FeatureLevel {
        let own = self.own.map_or(FeatureLevel::PREVIOUS, |own| own.supported_level);
        self.known.values().map(Peer::supported_level).fold(own, FeatureLevel::min)
    }

    /// Returns the smallest of `own` and the other voters' limits. Learners do not count.
    fn smallest<T: Ord + Copy>(&self, raft: &Raft, own: T, limit: impl Fn(&Report) -> T) -> T {
        self.iter().fold(own, |smallest, (id, peer)| match limit(&peer.report) {
            limit if limit < smallest && raft.configuration().is_voter(id) => limit,
            _ => smallest,
        })
    }

    /// Returns whether the reachable voters are a majority, and all have this node's cache flags.
    /// So a mistake on one node neither declares a cache nor stops eviction.
    pub(super) fn agree_on_cache_flags(&self, raft: &Raft) -> bool {
        let (voters, own) = (&raft.configuration().voters, self.cache_flags.fingerprint());
        let mut flags = voters.iter().filter_map(|&id| match id == raft.id() {
            true => Some(own),
            false => self.current_report(id).map(|report| report.cache_flags),
        });
        flags.clone().count() > voters.len() / 2 && flags.all(|theirs| theirs == own)
    }

    /// Returns whether every other voter has sent a report.
    pub(crate) fn knows_all_voters(&self, raft: &Raft) -> bool {
        let mut others = raft.configuration().voters.iter().filter(|id| **id != raft.id());
        others.all(|id| self.get(*id).is_some())
    }

    /// Returns the least `--maxmemory` with which a node can hold `data_bytes`. The data may exceed
    /// the voters' own limit, and a node that is as large as they are always qualifies.
    pub(crate) fn required_maxmemory(&self, raft: &Raft, data_bytes: u64) -> u64 {
        self.smallest_maxmemory(raft).map_or(data_bytes, |smallest| smallest.min(data_bytes))
    }

    pub(super) fn set_required_by_leader(&mut self, maxmemory: u64) {
        self.required_by_leader = maxmemory;
    }

    /// Returns the `--maxmemory` that this node would need, if it is a learner that is too small.
    pub(crate) fn own_shortage(&self, raft: &Raft) -> Option<u64> {
        // A node without a log counts itself as a voter.
        let is_too_small = !holds(self.own?.maxmemory, self.required_by_leader)
            && (raft.last().index == 0 || !raft.configuration().is_voter(raft.id()));
        is_too_small.then_some(self.required_by_leader)
    }

    /// Returns the smallest memory limit of the known voters.
    pub(crate) fn smallest_maxmemory(&self, raft: &Raft) -> Option<u64> {
        let own = self.own.filter(|_| raft.configuration().is_voter(raft.id()));
        // Zero means no limit, so it sorts last.
        let order = |settings: Settings| (settings.maxmemory == 0, settings.maxmemory);
        let (is_unlimited, bytes) =
            self.smallest(raft, own.map_or((true, 0), order), |peer| order(peer.settings));
        (!is_unlimited).then_some(bytes)
    }

    /// Returns the smallest bound among the known voters that have one.
    pub(crate) fn smallest_bound(
        &self,
        raft: &Raft,
        bound: fn(Settings) -> Option<u64>,
    ) -> Option<u64> {
        let own = self.own.filter(|_| raft.configuration().is_voter(raft.id()));
        let others = self.voters(raft).map(|(_, peer)| peer.report.settings);
        own.into_iter().chain(others).filter_map(bound).min()
    }

    /// Returns the highest value that is within the bounds of a majority of the voters, if they
    /// have any. An unknown voter has none.
    pub(crate) fn majority_bound(
        &self,
        raft: &Raft,
        bound: fn(Settings) -> Option<u64>,
    ) -> Option<u64> {
        let settings = |id: &NodeId| match *id == raft.id() {
            true => self.own,
            false => Some(self.get(*id)?.report.settings),
        };
        let voters = &raft.configuration().voters;
        let mut bounds = Vec::from_iter(voters.iter().filter_map(settings).filter_map(bound));
        bounds.sort_unstable();
        bounds.get(voters.len().saturating_sub(1) / 2).copied()
    }

    /// Returns the largest entry that every voter accepts.
    pub(crate) fn entry_bytes_max(&self, raft: &Raft, limits: Limits) -> usize {
        self.smallest(raft, limits.entry_bytes(), |peer| peer.entry_bytes_max)
    }
}
