//! Merges the members' views into one. The best-informed view gives the members and their links,
//! and each member gives its own readiness and alarms.

use raftkv_storage::members::{ClusterStatus, MemberStatus};

const CUT_OFF: &str = "it is cut off from the other voters, which have a quorum; check its network";

pub(super) fn is_unreachable(member: &MemberStatus) -> bool {
    member.health == MemberStatus::UNREACHABLE
}

fn row<'a>(view: &'a ClusterStatus, id: &str) -> Option<&'a MemberStatus> {
    view.members.iter().find(|member| member.id == id)
}

/// Returns whether any view shows that the member runs.
pub(super) fn answers(member: &MemberStatus, views: &[ClusterStatus]) -> bool {
    views.iter().filter_map(|view| row(view, &member.id)).any(|it| !is_unreachable(it))
}

fn is_from_leader(view: &ClusterStatus) -> bool {
    view.leader.as_ref() == Some(&view.reported_by)
}

/// Ranks views by reliability. A quorum outranks the term, which an isolated candidate may raise.
fn rank(view: &ClusterStatus) -> impl Ord + use<> {
    let reached = view.members.iter().filter(|member| !is_unreachable(member)).count();
    let (has_quorum, has_leader) = (view.quorum != Some(false), view.leader.is_some());
    (view.cluster.is_some(), has_quorum, has_leader, view.term, is_from_leader(view), reached)
}

pub(super) fn merge(views: &[ClusterStatus]) -> Option<ClusterStatus> {
    let best = views.iter().rev().max_by_key(|view| rank(view))?;
    let mut merged = best.clone();
    // A node that has just started may not have been probed by all proxies.
    merged.proxies.clone_from(&views.iter().max_by_key(|view| view.proxies.len())?.proxies);
    for member in &mut merged.members {
        let own = views.iter().find(|view| view.reported_by == member.id);
        if let Some(own) = own.and_then(|view| row(view, &member.id)) {
            (member.ready, member.not_ready) = (own.ready, own.not_ready.clone());
            member.alarms.clone_from(&own.alarms);
            member.version.clone_from(&own.version);
        }
        correct_advice(member, best.quorum == Some(true));
        // A leader assumes an empty log for a member that has never answered it.
        let was_measured = is_from_leader(best) && member.lag != Some(best.commit_index);
        if best.leader.is_none() || is_unreachable(member) && !was_measured {
            member.lag = None;
        }
    }
    let voters = merged.members.iter().filter(|member| member.voter);
    if voters.clone().filter(|it| !answers(it, views)).count() * 2 > voters.count() {
        merged.failures_tolerated = None;
    }
    Some(merged)
}

/// Corrects the advice of a member that is cut off: it wrongly reports the others as down.
fn correct_advice(member: &mut MemberStatus, has_quorum: bool) {
    let is_cut_off = has_quorum && is_unreachable(member);
    for problem in member.not_ready.iter_mut().chain(&mut member.alarms) {
        if is_cut_off && matches!(&*problem.code, "no_quorum" | "no_leader") {
            CUT_OFF.clone_into(&mut problem.message);
        }
    }
}
