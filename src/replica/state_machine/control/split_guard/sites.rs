//! The split guard's rules for the old site. A voter that starts refuses clients until it has
//! polled the standby, which may have been promoted meanwhile.

use raftkv_raft::Raft;
use raftkv_storage::members::{MemberRequest, Roster};
use raftkv_storage::types::NodeId;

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
