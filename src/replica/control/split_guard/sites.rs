//! The split guard's rules for sites.
//!
//! - A promoted site starts with one voter, and refuses clients until most of its nodes vote. A
//!   node belongs to one cluster, so of two promotions of a site only one can serve. The rule reads
//!   only the log, and holds for any leader.
//! - Until then the promotion is *tentative*. It may have been abandoned, so it fences no cluster,
//!   only invites its own site, and gives up if a node of that site serves another cluster.
//! - A voter that starts refuses clients until it has polled the standby, which may have been
//!   promoted meanwhile.

use std::collections::BTreeSet;

use raftkv_storage::members::{MemberRequest, Roster};
use raftkv_storage::types::{ClusterId, EntryId, NodeId};

use crate::raft::Raft;

/// Returns whether a node of the promoted site has yet to get its vote.
fn is_expected(id: NodeId, roster: &Roster) -> bool {
    let records = roster.former(id).zip(roster.members.get(&id));
    records.is_some_and(|(former, now)| {
        now.awaits_promotion && now.site.is_some() && now.site == former.site
    })
}

/// Returns the nodes that a promoted site waits for; none once it has a majority.
pub(super) fn missing_voters(voters: &BTreeSet<NodeId>, roster: &Roster) -> Vec<NodeId> {
    let former = roster.predecessor.iter().flat_map(|it| it.members.keys().copied());
    let missing =
        Vec::from_iter(former.filter(|id| is_expected(*id, roster) && !voters.contains(id)));
    // Only a cluster that has served removes members.
    if missing.len() < voters.len() || !roster.incarnations().is_empty() {
        Vec::new()
    } else {
        missing
    }
}

/// Returns the predecessor and the end of its log, if this log shows the promotion as tentative.
pub(super) fn invitation(raft: &Raft, roster: &Roster) -> Option<(ClusterId, EntryId)> {
    let old = (roster.fenced.first()?.0, roster.predecessor.as_ref()?.last);
    (!missing_voters(&raft.configuration().voters, roster).is_empty()).then_some(old)
}

/// Returns whether every quorum includes this node, so that its log lacks no committed entry.
pub(super) fn is_in_every_quorum(raft: &Raft) -> bool {
    let voters = &raft.configuration().voters;
    voters.len() <= 2 && voters.contains(&raft.id()) && !raft.is_recovering()
}

/// Returns whether a member's site could have been promoted without this voter.
pub(super) fn may_have_taken_over(id: NodeId, raft: &Raft, roster: &Roster) -> bool {
    let configuration = raft.configuration();
    configuration.is_voter(raft.id())
        && roster.site(id) != roster.site(raft.id())
        && (roster.is_standby(id, configuration) || !configuration.outgoing.is_empty())
        && configuration.members().contains(&id)
        && roster.members.get(&id).is_some_and(|record| !record.addresses.grpc.is_empty())
}

/// Corrects the join request of a node whose flags are from before a promotion: the old site gets
/// no vote, even if the leader's `--grpc-peers` names it.
pub(crate) fn correct_join(
    mut request: MemberRequest,
    raft: &Raft,
    roster: &Roster,
) -> MemberRequest {
    if let MemberRequest::Join { id, stays_learner, .. } = &mut request
        && let Some(former) = roster.former(*id)
    {
        let mut voters = raft.configuration().voters.iter();
        *stays_learner |= former.site.is_some() && voters.all(|id| roster.site(*id) != former.site);
    }
    request
}
