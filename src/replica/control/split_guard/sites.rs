//! The split guard's rules for sites.
//!
//! - A promoted site starts with one voter, and refuses clients until most of its nodes vote. A
//!   node belongs to one cluster, so of two promotions of a site only one can serve. The rule reads
//!   only the log, and holds for any leader.
//! - A voter that starts refuses clients until it has polled the standby, which may have been
//!   promoted meanwhile.

use raftkv_storage::members::{MemberRequest, Roster};
use raftkv_storage::types::NodeId;

use crate::raft::Raft;

/// Returns whether a node of the promoted site has yet to get its vote.
fn is_expected(id: NodeId, roster: &Roster) -> bool {
    let records = roster.former(id).zip(roster.members.get(&id));
    records.is_some_and(|(former, now)| {
        now.awaits_promotion && now.site.is_some() && now.site == former.site
    })
}

/// Returns the nodes that a promoted site waits for; none once it has a majority.
pub(super) fn missing_voters(raft: &Raft, roster: &Roster) -> Vec<NodeId> {
    let voters = &raft.committed_configuration().voters;
    let former = roster.predecessor.iter().flat_map(|it| it.members.keys().copied());
    let missing =
        Vec::from_iter(former.filter(|id| is_expected(*id, roster) && !voters.contains(id)));
    if missing.len() < voters.len() { Vec::new() } else { missing }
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
