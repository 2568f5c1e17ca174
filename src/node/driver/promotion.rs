//! The event loop's part in the promotion of a standby site.

use std::collections::BTreeSet;

use raftkv_api_client::responses::Health;
use raftkv_frontends::backend::{LogEnd, SiteState};
use raftkv_replica::Replica;
use raftkv_storage::members::MemberStatus;
use raftkv_storage::types::{ClusterId, EntryId, NodeId};

use super::members::Members;
use crate::peers::contacts::Caller;

/// Returns the caller's cluster if this node must move to it. That cluster must list this node, and
/// must replace `ours` unless `ours` is an abandoned promotion. A node without a site waits for the
/// operator instead.
pub(super) fn successor(
    caller: &Caller,
    ours: Option<ClusterId>,
    replica: &Replica,
) -> Option<ClusterId> {
    let ours = ours.filter(|ours| caller.cluster != Some(*ours))?;
    let (guard, own) = (replica.split_guard(), replica.raft().last());
    let is_invited = match caller.invitation {
        _ if !caller.is_reconfigured || caller.is_superseded() => false,
        // The old cluster may have carried on after the promotion was interrupted.
        Some((old, last)) => {
            old == ours
                && ((own.term, own.index) <= (last.term, last.index)
                    || replica.diverged_at().is_some())
                && !guard.state().is_superseded
                && guard.has_polled_voters()
                && !reaches_voters(replica)
        }
        None if guard.invitation().is_some() && guard.state().is_superseded => true,
        None => caller.fenced.contains(&ours),
    };
    let site = || replica.roster().site(replica.raft().id()).or(replica.report().settings.site);
    caller.cluster.filter(|_| is_invited && site().is_some())
}

/// Returns whether this node hears a leader, or enough voters to elect one.
fn reaches_voters(replica: &Replica) -> bool {
    let (raft, view) = (replica.raft(), replica.cluster_status());
    let can_vote = |id: &&NodeId| {
        let row = view.members.iter().find(|row| row.id == id.as_str());
        row.is_some_and(|row| matches!(Health::of(row), Health::Healthy | Health::Degraded))
    };
    let has_majority = |ids: &BTreeSet<NodeId>| {
        ids.is_empty() || ids.iter().filter(can_vote).count() * 2 > ids.len()
    };
    let configuration = raft.configuration();
    let can_elect = raft.last().index > 0
        && has_majority(&configuration.voters)
        && has_majority(&configuration.outgoing);
    raft.leader().is_some() || can_elect
}

pub(super) fn state(replica: &Replica, members: &Members) -> SiteState {
    let (raft, roster, view) = (replica.raft(), replica.roster(), members.status(replica));
    let end = |EntryId { term, index }, time_ms| LogEnd { term, index, time_ms };
    let unfit = match () {
        () if raft.last().index == 0 => Some("its log is empty"),
        () if replica.diverged_at().is_some() => Some("it has diverged"),
        () if roster.site(raft.id()).is_none() => Some("its log does not record its site"),
        () => None,
    };
    let former = roster.predecessor.iter().flat_map(|it| it.members.keys()).filter_map(|id| {
        let (record, mut row) = (roster.former(*id)?, MemberStatus::default());
        (row.id, row.addresses) = (id.to_string(), record.addresses.clone());
        row.site = record.site.map(|site| site.to_string());
        Some(row)
    });
    SiteState {
        log: end(raft.last(), replica.logged_time_ms()),
        unfit: unfit.map(str::to_owned),
        fenced: replica.split_guard().state().is_superseded,
        serving: raft.leader().is_some() && !replica.split_guard().is_suspended(),
        reaches_voters: reaches_voters(replica),
        candidate: None,
        promoted_from: roster.predecessor.as_ref().map(|it| end(it.last, it.time_ms)),
        former: former.collect(),
        view,
    }
}
