//! Outage alarms: a lost quorum, a missing leader and broken links, once they have lasted.
//!
//! Time is counted in ticks, so a process that was paused raises no alarm as it resumes.

use raftkv_raft::Raft;
use raftkv_storage::health::Alarm;
use raftkv_storage::types::NodeId;
use raftkv_types::small_map::SmallMap;

use super::super::copied_log::awaited_voters;
use super::quorum::Quorum;
use super::reason::Reason;
use super::{Inputs, Period};
use crate::state_machine::peers::Peer;
use crate::timeline::startup::explain_wait;

/// How long a condition must last. Elections, restarts and the start of a cluster take less.
const ALARM_DELAY: Period = Period { ms_min: 5_000, election_timeouts: 5 };
const CHECK_INTERVAL_MS: u64 = 100;

/// For how many milliseconds each condition has held.
#[derive(Debug, Default)]
pub(super) struct Outages {
    unchecked_us: u64,
    no_quorum_ms: u64,
    no_leader_ms: u64,
    no_forwarding_ms: u64,
    broken_links_ms: SmallMap<NodeId, u64>,
}

impl Outages {
    /// Counts a tick. Returns whether [`Outages::check`] is due.
    pub(super) fn is_check_due(&mut self, raft: &Raft) -> bool {
        self.unchecked_us += raft.options().tick_us;
        self.unchecked_us >= CHECK_INTERVAL_MS * 1_000
    }

    pub(super) fn check(&mut self, inputs: Inputs<'_>, quorum: &Quorum, cannot_forward: bool) {
        let (raft, elapsed_ms) = (inputs.raft, std::mem::take(&mut self.unchecked_us) / 1_000);
        let count = |held_ms: u64, holds: bool| if holds { held_ms + elapsed_ms } else { 0 };
        let has_leader = raft.leader().is_some();
        self.no_quorum_ms = count(self.no_quorum_ms, !quorum.exists && !is_joining(raft));
        // A series of leaders that commit nothing is one outage.
        let is_led = has_leader && (inputs.knows_commit() || self.no_leader_ms == 0);
        let is_explained = self.no_quorum_ms >= ALARM_DELAY.ms(raft);
        self.no_leader_ms = count(self.no_leader_ms, !is_led && !is_explained);
        self.no_forwarding_ms = count(self.no_forwarding_ms, has_leader && cannot_forward);
        let before = std::mem::take(&mut self.broken_links_ms);
        let members = raft.configuration().members().into_iter();
        self.broken_links_ms = members
            .filter(|id| is_link_broken(*id, inputs))
            .map(|id| (id, before.get(&id).unwrap_or(&0) + elapsed_ms))
            .collect();
    }

    pub(super) fn alarms(&self, inputs: Inputs<'_>, quorum: &Quorum) -> Vec<Alarm> {
        let (delay_ms, mut alarms) = (ALARM_DELAY.ms(inputs.raft), Vec::new());
        if self.no_quorum_ms >= delay_ms && !quorum.exists {
            alarms.push(Alarm::new("no_quorum", None, explain_no_quorum(quorum)));
        }
        match inputs.raft.leader() {
            // Without a quorum, that alarm is about to be raised.
            None if self.no_leader_ms >= delay_ms && self.no_quorum_ms == 0 => {
                alarms.push(Alarm::new("no_leader", None, explain_no_leader(inputs, quorum)));
            }
            // The forwarding timeout has passed before this count began.
            Some(leader) if self.no_forwarding_ms >= delay_ms / 2 => {
                let reason = Reason::LeaderUnreachable(leader);
                alarms.push(Alarm::new(reason.code(), Some(leader), reason.to_string()));
            }
            _ => {}
        }
        for (&id, _) in self.broken_links_ms.iter().filter(|(_, ms)| **ms >= delay_ms) {
            let message = format!(
                "node {id} is running, but this node cannot connect to its gRPC port; check the \
                 firewall, the address that it advertises, and the certificates"
            );
            alarms.push(Alarm::new("peer_unreachable", Some(id), message));
        }
        alarms
    }
}

/// Returns whether this node has not learnt its cluster's voters yet.
fn is_joining(raft: &Raft) -> bool {
    raft.is_recovering() && raft.configuration().voters.iter().all(|id| *id == raft.id())
}

/// Returns whether a member does not answer this node's polls, although it is known to run.
fn is_link_broken(id: NodeId, Inputs { raft, peers, .. }: Inputs<'_>) -> bool {
    if id == raft.id() || peers.own().is_none() || peers.get(id).is_some_and(Peer::is_reachable) {
        return false;
    }
    raft.leader() == Some(id)
        || peers.iter().any(|(other, _)| peers.reaches(other, id) == Some(true))
}

/// This node may only be cut off, so the message does not assume that the others are down.
pub(super) fn explain_no_quorum(quorum: &Quorum) -> String {
    let missing = quorum.missing.iter().map(|(id, why)| format!("{id}: {why}"));
    let missing = match missing.collect::<Vec<_>>().join(", ") {
        list if list.is_empty() => list,
        list => format!(" ({list})"),
    };
    format!(
        "no quorum: a majority of the voters is unreachable or cannot store writes{missing}; check \
         this node's network, and then the state of those nodes"
    )
}

/// Adds the founders that do not answer to the reason why this node founds no cluster.
pub(super) fn explain_hold(hold: &str, Inputs { raft, peers, .. }: Inputs<'_>) -> String {
    let mut silent = raft.awaited_founders();
    silent.retain(|id| !peers.get(*id).is_some_and(Peer::is_reachable));
    match Vec::from_iter(silent.iter().map(NodeId::as_str)).join(", ") {
        names if names.is_empty() => hold.to_owned(),
        names => format!("{hold} (not answering: {names})"),
    }
}

/// Returns whom a node on a copy of its directory waits for, unless it has found a leader.
pub(super) fn explain_copy(inputs: Inputs<'_>) -> Option<String> {
    let Inputs { raft, peers, .. } = inputs;
    let waits = inputs.has_copied_log && raft.is_recovering() && raft.leader().is_none();
    let awaited = waits.then(|| awaited_voters(raft, peers)).filter(|it| !it.is_empty())?;
    let reason = "this node's data directory is a copy, which may lack acknowledged writes, so it \
                  votes only after a leader or all other voters have answered with their data";
    Some(explain_wait(reason, awaited))
}

pub(super) fn explain_no_leader(inputs: Inputs<'_>, quorum: &Quorum) -> String {
    let awaited = inputs.raft.awaited_founders();
    if let Some((_, refusal)) = inputs.peers.refusals().next() {
        format!("no leader is known; {refusal}")
    } else if !awaited.is_empty() && inputs.serving_peer().is_none() {
        let reason = "this node is empty, and founds a cluster only when all nodes in \
                      --grpc-peers have answered that they are empty too; if it should have data, \
                      check its --data-dir";
        explain_wait(reason, awaited)
    } else if is_joining(inputs.raft) || inputs.serving_peer().is_some() {
        "no leader is known: none has reached this node; if this lasts, check that the other nodes \
         can connect to its gRPC port"
            .to_owned()
    } else if quorum.exists {
        "no leader is known: an election is in progress; if this lasts, the log says why votes are \
         refused"
            .to_owned()
    } else {
        format!("no leader is known; {}", explain_no_quorum(quorum))
    }
}
