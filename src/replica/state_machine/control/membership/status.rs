//! Builds the member table of `raftkv cluster status`.

use raftkv_raft::{ProgressState, Raft, Role};
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::members::{ClusterStatus, MemberStatus, Roster};
use raftkv_storage::types::NodeId;

use crate::state_machine::control::monitor::readiness::reason::is_catching_up;
use crate::state_machine::peers::report::Report;
use crate::state_machine::peers::{Peer, Peers};

/// Describes the members. A leader uses its replication progress; other nodes have only reports.
pub(crate) fn cluster_status(
    raft: &Raft,
    roster: &Roster,
    peers: &Peers,
    own: &Report,
    level: FeatureLevel,
) -> ClusterStatus {
    let mut status = ClusterStatus {
        cluster: raft.configuration().cluster.map(|id| id.to_string()),
        reported_by: raft.id().to_string(),
        leader: raft.leader().map(|id| id.to_string()),
        ..ClusterStatus::default()
    };
    (status.term, status.commit_index) = (raft.term(), raft.committed());
    status.feature_level = level.0;
    status.required_maxmemory = (raft.role() == Role::Leader).then_some(own.required_maxmemory);
    // A removal ends with its tombstone.
    let members = raft.configuration().members();
    let lacks_tombstone = roster.members.keys().any(|id| !members.contains(id));
    status.change_in_progress =
        raft.leader().is_some() && (raft.is_changing_members() || lacks_tombstone);
    status.quorum = own.health.as_ref().map(|health| health.has_quorum);
    status.failures_tolerated = own.health.as_ref().map(|health| health.failures_tolerated);
    for id in members {
        let (report, is_reachable) = match peers.get(id) {
            _ if id == raft.id() => (Some(own), true),
            peer => (peer.map(Peer::report), peer.is_some_and(Peer::is_reachable)),
        };
        let mut member = member_status(id, raft, roster, report);
        // Only the leader has a more recent figure than the last poll.
        if let (Some(peer), Some(report), None, true) =
            (peers.get(id), report, raft.peer(id), is_reachable)
        {
            member.lag = Some(peer.committed.saturating_sub(report.last.index));
        }
        member.health = health(id, raft, report, is_reachable).to_owned();
        if let Some(health) = report.filter(|_| is_reachable).and_then(|it| it.health.as_ref()) {
            member.ready = Some(health.not_ready.is_none());
            (member.not_ready, member.alarms) = (health.not_ready.clone(), health.alarms.clone());
        }
        status.members.push(member);
    }
    status
}

fn member_status(
    id: NodeId,
    raft: &Raft,
    roster: &Roster,
    report: Option<&Report>,
) -> MemberStatus {
    let record = roster.members.get(&id).cloned().unwrap_or_default();
    let matched = raft.peer(id).map(|peer| peer.match_index);
    let matched = matched.or(report.map(|report| report.last.index));
    let mut member = MemberStatus {
        id: id.to_string(),
        voter: raft.configuration().is_voter(id),
        ..MemberStatus::default()
    };
    let role = if member.voter { "follower" } else { "learner" };
    member.role = if raft.leader() == Some(id) { "leader" } else { role }.to_owned();
    member.awaits_promotion = record.awaits_promotion && !member.voter;
    member.site = record.site.or(report.and_then(|it| it.settings.site)).map(|it| it.to_string());
    member.standby = roster.is_standby(id, raft.configuration());
    member.lag = matched.map(|index| raft.committed().saturating_sub(index));
    member.version = report.map(|report| report.version.clone()).filter(|text| !text.is_empty());
    member.addresses = match report {
        Some(report) => record.addresses.or(&report.addresses),
        None => record.addresses,
    };
    member
}

fn health(id: NodeId, raft: &Raft, report: Option<&Report>, is_reachable: bool) -> &'static str {
    let progress = raft.peer(id);
    let not_ready = report.and_then(|report| report.health.as_ref()?.code());
    if !is_reachable {
        MemberStatus::UNREACHABLE
    } else if report.is_some_and(|report| report.is_recovering) {
        "catching_up"
    } else if progress.is_some_and(|peer| !peer.active) {
        MemberStatus::UNREACHABLE
    } else if let Some(code) = not_ready {
        if is_catching_up(code) { "catching_up" } else { "degraded" }
    } else if progress.is_some_and(|peer| peer.state != ProgressState::Replicate) {
        "catching_up"
    } else if report.is_some_and(|report| !report.can_lead) {
        "degraded"
    } else {
        "healthy"
    }
}
