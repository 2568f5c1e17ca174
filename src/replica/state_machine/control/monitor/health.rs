//! Health: the feature level, clock skew and alarms that `/status`, INFO and the log show.

use std::collections::BTreeSet;

use raftkv_raft::Raft;
use raftkv_storage::health::{Alarm, Health, PeerHealth};
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::types::NodeId;

use super::digests::Digests;
use crate::limits::Limits;
use crate::state_machine::clock::{ABSORBED_MS, Clock, difference_ms, is_skewed};
use crate::state_machine::peers::{Peer, Peers};

pub(super) struct HealthCheck<'a> {
    pub(super) raft: &'a Raft,
    pub(super) peers: &'a Peers,
    pub(super) digests: &'a Digests,
    pub(super) clock: &'a Clock,
    /// The applied feature level.
    pub(super) level: FeatureLevel,
    pub(super) is_reconfigured: bool,
    pub(super) limits: Limits,
}

impl HealthCheck<'_> {
    /// Returns this node's health, except for its memory use.
    pub(super) fn run(&self) -> Health {
        let own = self.peers.own().unwrap_or_default();
        let mut health = Health {
            feature_level: self.level.0,
            supported_feature_level: own.supported_level.0,
            priority: own.priority,
            recovering: self.raft.is_recovering(),
            diverged: self.digests.diverged_at().is_some(),
            ..Health::default()
        };
        if let Some(index) = self.digests.diverged_at() {
            let message = format!(
                "replica diverged: its keyspace digest at index {index} differs from the \
                 majority's, so it neither serves nor leads; stop this node, move its data \
                 directory away and start it again"
            );
            health.alarms.push(Alarm::new("diverged", None, message));
        }
        for (id, peer) in self.peers.iter() {
            let shown = PeerHealth {
                supported_feature_level: Some(peer.supported_level().0),
                is_reachable: peer.is_reachable(),
                clock_skew_ms: self.clock.skew_ms(id),
            };
            health.peers.insert(id, shown);
            self.check_peer(id, peer, &mut health.alarms);
        }
        for (id, reason) in self.peers.refusals() {
            health.alarms.push(Alarm::new("version_too_old", Some(id), reason.to_owned()));
        }
        self.check_clock(&mut health);
        health
    }

    fn check_clock(&self, health: &mut Health) {
        let skews = health.peers.values().filter_map(|peer| peer.clock_skew_ms);
        health.clock_skew_ms = skews.map(i64::unsigned_abs).max().unwrap_or(0);
        let Some(agreed_ms) = self.clock.agreed_ms() else { return };
        health.clock_quorum = true;
        health.clock_offset_ms = difference_ms(self.clock.wall_ms(), agreed_ms);
        let ahead_ms = self.clock.now_ms().saturating_sub(agreed_ms);
        health.log_time_ahead_ms = ahead_ms;
        if ahead_ms > ABSORBED_MS {
            let message = format!(
                "clock skew: log time is {ahead_ms} ms ahead of the wall clocks; if the clocks are \
                 right, run 'raftkv cluster reset-clock --endpoint URL'"
            );
            health.alarms.push(Alarm::new("log_time_ahead", None, message));
        }
    }

    fn check_peer(&self, id: NodeId, peer: &Peer, alarms: &mut Vec<Alarm>) {
        let mut raise = |code, message| alarms.push(Alarm::new(code, Some(id), message));
        let (supported, level) = (peer.supported_level(), self.level);
        if supported < level {
            let message = format!(
                "node {id} supports feature level {supported}, and the cluster is at level \
                 {level}: update its binary"
            );
            raise("version_too_old", message);
        }
        if let Some(skew_ms) = self.clock.skew_ms(id).filter(|skew_ms| is_skewed(*skew_ms)) {
            let side = if skew_ms > 0 { "ahead of" } else { "behind" };
            let message = format!(
                "clock skew: the clock of node {id} is {} ms {side} this node's; check NTP on both",
                skew_ms.unsigned_abs()
            );
            raise("clock_skew", message);
        }
        let report = peer.report();
        if let Some(index) = self.digests.mismatch_with(report) {
            let message = format!(
                "replicas diverged: the keyspace digests of this node and node {id} differ at \
                 index {index}"
            );
            raise("digest_mismatch", message);
        }
        let (theirs, ours) = (report.value_bytes_max, self.limits.base().value_bytes());
        if theirs != ours {
            let message = format!(
                "--max-value-bytes is {theirs} on node {id} and {ours} here: set the same value \
                 on all nodes; until then the smallest among the voters limits the size of a write"
            );
            raise("max_value_bytes_mismatch", message);
        }
        if peer.is_reachable() && report.cache_flags != self.peers.cache_flags.fingerprint() {
            let message = format!(
                "--cache-prefixes, --cache-databases, --maxmemory-policy or \
                 --search-default-language differs on node {id}: set the same values on all \
                 nodes; a change takes effect only once the voters agree"
            );
            raise("cache_flags_mismatch", message);
        }
        let (theirs, ours) = (&report.members, self.raft.configuration().members());
        let own = List { id: self.raft.id(), members: &ours, has_log: self.raft.last().index > 0 };
        let other = List { id, members: theirs, has_log: report.last.index > 0 };
        let is_explained = self.is_reconfigured
            || report.is_reconfigured
            || own.will_join(&other)
            || other.will_join(&own);
        if *theirs != ours && !is_explained {
            let message = format!(
                "--grpc-peers must name the same members on all nodes: node {id} has {theirs:?}, \
                 and this node has {ours:?}"
            );
            raise("members_mismatch", message);
        }
    }
}

/// A node's members: those in its log, or else itself and those in its flags.
struct List<'a> {
    id: NodeId,
    members: &'a BTreeSet<NodeId>,
    has_log: bool,
}

impl List<'_> {
    /// Returns whether the lists differ only because this node has yet to join the other's cluster.
    fn will_join(&self, other: &Self) -> bool {
        let (is_new, names_all) =
            (!other.members.contains(&self.id), self.members.is_superset(other.members));
        match (self.has_log, other.has_log) {
            (true, _) => false,
            // With `--join`, an empty node names only itself.
            (false, true) => is_new || names_all || self.members.len() == 1,
            // The other node founds its cluster without this one.
            (false, false) => is_new && names_all,
        }
    }
}
