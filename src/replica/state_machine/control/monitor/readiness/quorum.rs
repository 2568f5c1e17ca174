//! Quorum count: whether enough voters work, and how many more of them may fail.
//!
//! The leader counts from its replication progress and the voters' reports, and its followers take
//! its result. A node without a leader takes a ready peer's result, or else counts its own polls.

use std::collections::BTreeSet;

use raftkv_raft::ProgressState;
use raftkv_storage::types::{Configuration, NodeId};
use raftkv_types::small_map::SmallMap;

use super::Inputs;
use super::reason::{self, Reason};
use crate::state_machine::peers::Peer;
use crate::state_machine::peers::report::{DiskState, HealthReport};

#[derive(Debug)]
pub(super) struct Quorum {
    /// Whether a majority of the voters can store entries or, without a leader, vote.
    pub(super) exists: bool,
    /// How many more voters may fail, whichever they are, without an outage.
    pub(super) failures_tolerated: u32,
    /// The voters that do not count, each with the reason. Empty if this is a peer's result.
    pub(super) missing: SmallMap<NodeId, String>,
}

/// What a voter can do for the cluster.
enum Ability<'a> {
    /// Nothing, for this reason.
    Missing(&'a str),
    /// It counts toward the quorum, but the cluster cannot rely on it after another failure.
    Limited,
    Full,
}

impl Quorum {
    /// `own` is the code of this node's fault, if it has one.
    pub(super) fn count(inputs: Inputs<'_>, own: Option<&str>) -> Self {
        let reported = inputs.leader_health().or_else(|| inputs.serving_peer());
        if let Some(&HealthReport { has_quorum, failures_tolerated, .. }) = reported {
            return Self { exists: has_quorum, failures_tolerated, missing: SmallMap::new() };
        }
        let (raft, mut fit, mut missing) = (inputs.raft, BTreeSet::new(), SmallMap::new());
        let configuration = raft.configuration();
        for &id in configuration.voters.union(&configuration.outgoing) {
            let is_own = id == raft.id();
            match if is_own { ability(inputs.disk, own, inputs) } else { peer_ability(id, inputs) }
            {
                Ability::Missing(why) => drop(missing.insert(id, why.to_owned())),
                Ability::Limited => {}
                Ability::Full => drop(fit.insert(id)),
            }
        }
        keep_connected(&mut fit, inputs);
        // A leader steps down without a quorum, so its heartbeats outweigh this node's polls.
        let follows = raft.leader().is_some_and(|leader| leader != raft.id());
        let exists = follows || spare(configuration, |id| !missing.contains_key(id)).is_some();
        let spare = raft.leader().and(spare(configuration, |id| fit.contains(id)));
        Self { exists, failures_tolerated: spare.unwrap_or(0), missing }
    }
}

fn ability<'a>(disk: DiskState, code: Option<&'a str>, inputs: Inputs<'_>) -> Ability<'a> {
    if let Some(fault) = Reason::of_disk(disk) {
        return Ability::Missing(fault.code());
    }
    match code {
        // It acknowledges entries, but does not vote.
        Some(code @ "recovering") if inputs.raft.leader().is_none() => Ability::Missing(code),
        Some(code) if !reason::leaves_voter_fit(code) => Ability::Limited,
        _ => Ability::Full,
    }
}

fn peer_ability(id: NodeId, inputs: Inputs<'_>) -> Ability<'_> {
    let Inputs { raft, peers, .. } = inputs;
    let is_reachable = peers.get(id).is_some_and(Peer::is_reachable) || peers.own().is_none();
    let report = peers.current_report(id);
    let code = peers.health_of(id).and_then(|health| health.code());
    let reported = ability(report.map_or(DiskState::Healthy, |it| it.disk), code, inputs);
    match raft.peer(id).map(|progress| (progress.active, progress.state)) {
        _ if matches!(reported, Ability::Missing(_)) => reported,
        Some((true, ProgressState::Replicate)) if !is_reachable => Ability::Limited,
        _ if !is_reachable => Ability::Missing("unreachable"),
        Some((false, _)) => Ability::Missing(code.unwrap_or("unreachable")),
        Some((_, ProgressState::Snapshot | ProgressState::Lost)) => Ability::Missing("catching_up"),
        _ => reported,
    }
}

/// Removes voters until all that remain reach each other, those with most broken links first.
fn keep_connected(voters: &mut BTreeSet<NodeId>, inputs: Inputs<'_>) {
    let cannot_reach =
        |from: NodeId, to: NodeId| from != to && inputs.peers.reaches(from, to) == Some(false);
    loop {
        let broken = |id: NodeId| {
            let is_cut = |peer: NodeId| cannot_reach(id, peer) || cannot_reach(peer, id);
            voters.iter().filter(|peer| is_cut(**peer)).count()
        };
        match voters.iter().map(|id| (broken(*id), *id)).max() {
            Some((1.., id)) => voters.remove(&id),
            _ => return,
        };
    }
}

/// Returns by how many the voters that count exceed a majority; `None` if they are no majority.
/// During a membership change both the old and the new voters need one.
fn spare(configuration: &Configuration, counts: impl Fn(&NodeId) -> bool) -> Option<u32> {
    let spare_of = |voters: &BTreeSet<NodeId>| {
        let spare = voters.iter().filter(|id| counts(id)).count().checked_sub(voters.len() / 2 + 1);
        u32::try_from(spare?).ok()
    };
    let halves = [&configuration.voters, &configuration.outgoing];
    halves.into_iter().filter(|voters| !voters.is_empty()).map(spare_of).min().flatten()
}
