//! The planner of `set-members`: chooses the next step from the members and the wanted list.
//!
//! Invariant: fault tolerance never falls below the lower of its current value and that of the
//! wanted list. So nodes are added first, and voters leave only once the new nodes vote. A list
//! that only adds nodes waits for nothing, because they may not exist yet.
//!
//! A list whose members are in one site changes only that site, whether it votes or is a standby.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_api_client::responses::{Health, is_leader};
use raftkv_storage::members::MemberStatus;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum PlanStep {
    Done,
    /// Add this node as a learner, or correct its address.
    Add(String),
    /// As `Add`, for a node in a standby site, which stays a learner.
    AddStandby(String),
    Remove(String),
    /// Plan again later, for this reason.
    Wait(String),
    /// Fail with this reason, because waiting would not help.
    Refuse(String),
}

/// `wanted` has each node's gRPC address. `answering` is the node that takes the requests.
pub(super) fn next_step(
    members: &[MemberStatus],
    wanted: &BTreeMap<String, String>,
    answering: &str,
) -> PlanStep {
    let is_wanted = |it: &MemberStatus| wanted.contains_key(&it.id);
    let listed = members.iter().filter(|it| is_wanted(it));
    let mut sites = BTreeSet::from_iter(listed.filter_map(|it| it.site.as_ref())).into_iter();
    let (Some(site), None) = (sites.next(), sites.next()) else {
        return voters_step(members, wanted, answering);
    };
    let is_own = |it: &MemberStatus| is_wanted(it) || it.site.as_ref() == Some(site);
    let (mut scope, others): (Vec<_>, Vec<_>) = members.iter().cloned().partition(is_own);
    if !scope.iter().any(|it| it.voter) {
        return standby_step(&scope, wanted, answering);
    }
    if others.iter().all(|it| it.site.is_none()) {
        return voters_step(members, wanted, answering);
    }
    // Other sites' voters stay, and count for the quorum. A learner that has not reported its site
    // may be another site's too.
    let mut wanted = wanted.clone();
    for voter in others.into_iter().filter(|it| it.voter) {
        if voter.site.is_some() {
            wanted.insert(voter.id.clone(), voter.addresses.grpc.clone());
        }
        scope.push(voter);
    }
    voters_step(&scope, &wanted, answering)
}

/// A standby is in no quorum, so no step waits. Removals come first, as they free addresses.
fn standby_step(
    site: &[MemberStatus],
    wanted: &BTreeMap<String, String>,
    answering: &str,
) -> PlanStep {
    let surplus = site.iter().filter(|it| !wanted.contains_key(&it.id));
    if let Some(member) = surplus.min_by_key(|it| it.id == answering) {
        return PlanStep::Remove(member.id.clone());
    }
    let is_settled = |id: &str, address: &str| {
        let has_started = |it: &MemberStatus| it.site.is_some() || !is_unreachable(it);
        site.iter().any(|it| it.id == id && (has_started(it) || it.addresses.grpc == address))
    };
    let missing = wanted.iter().find(|(id, at)| !is_settled(id, at));
    missing.map_or(PlanStep::Done, |(id, _)| PlanStep::AddStandby(id.clone()))
}

fn voters_step(
    members: &[MemberStatus],
    wanted: &BTreeMap<String, String>,
    answering: &str,
) -> PlanStep {
    let is_wanted = |it: &MemberStatus| wanted.contains_key(&it.id);
    if !members.iter().any(|it| it.voter && is_wanted(it)) {
        return PlanStep::Refuse(format!(
            "the list names no voter of this cluster (the members are {})",
            names(members, |_| true)
        ));
    }
    let is_surplus = |it: &&MemberStatus| !is_replica(it) && !is_wanted(it);
    let is_settled = |id: &str, address: &str| {
        let is_mistyped = |it: &MemberStatus| {
            it.awaits_promotion && is_unreachable(it) && it.addresses.grpc != address
        };
        members.iter().any(|it| it.id == id && !is_mistyped(it))
    };
    let missing: Vec<_> = wanted.iter().filter(|(id, at)| !is_settled(id, at)).collect();
    let is_in_the_way = |it: &MemberStatus| missing.iter().any(|(_, at)| **at == it.addresses.grpc);
    let surplus = members.iter().filter(is_surplus);
    if let Some(MemberStatus { id, addresses, .. }) =
        surplus.clone().find(|it| it.voter && is_in_the_way(it) && !is_unreachable(it))
    {
        return PlanStep::Refuse(format!(
            "the list gives {}, where voter {id} runs, to another node; correct the list, or run \
             'raftkv cluster remove {id}' first",
            addresses.grpc
        ));
    }
    // Unlisted learners, and dead voters whose address is reused, can be removed at once.
    if let Some(member) = surplus.clone().find(|it| !it.voter || is_in_the_way(it)) {
        return PlanStep::Remove(member.id.clone());
    }
    if let Some((id, _)) = missing.first() {
        return PlanStep::Add((*id).clone());
    }
    // Remove dead voters first, as they only enlarge the quorum. Among equally healthy voters,
    // remove the node that takes our requests last, because a removed node exits.
    let order = |it: &&MemberStatus| {
        (!is_unreachable(it), is_healthy(it), it.id == answering, is_leader(it))
    };
    match surplus.min_by_key(order) {
        Some(voter) => {
            removal_blocker(members, wanted).unwrap_or_else(|| PlanStep::Remove(voter.id.clone()))
        }
        None => PlanStep::Done,
    }
}

/// Returns a `Wait` or `Refuse` step if the unlisted voters cannot be removed yet.
fn removal_blocker(
    members: &[MemberStatus],
    wanted: &BTreeMap<String, String>,
) -> Option<PlanStep> {
    let kept: Vec<_> = members.iter().filter(|it| wanted.contains_key(&it.id)).cloned().collect();
    let learners = names(&kept, |it| it.awaits_promotion);
    if !learners.is_empty() {
        return Some(PlanStep::Wait(format!(
            "the old voters stay until the new nodes vote ({learners}); start those and let them \
             catch up, or correct the list"
        )));
    }
    let (left, floor) =
        (failures_tolerated(&kept), failures_tolerated(members).min((wanted.len() - 1) / 2));
    let loss = format!("the remaining voters would tolerate {left} failures instead of {floor}");
    let unhealthy = names(&kept, |it| it.voter && !is_healthy(it));
    (left < floor).then(|| match unhealthy.is_empty() {
        true => PlanStep::Refuse(format!(
            "{loss}; promote the read replicas ({}), or leave them out of the list",
            names(&kept, is_replica)
        )),
        false => PlanStep::Wait(format!(
            "{loss} (not healthy: {unhealthy}); repair those, or use 'raftkv cluster remove'"
        )),
    })
}

/// Returns how many more voters can fail without a loss of quorum; zero if it is already lost.
fn failures_tolerated(members: &[MemberStatus]) -> usize {
    let voters = members.iter().filter(|it| it.voter);
    voters.clone().filter(|it| is_healthy(it)).count().saturating_sub(voters.count() / 2 + 1)
}

fn is_replica(member: &MemberStatus) -> bool {
    !member.voter && !member.awaits_promotion
}

pub(super) fn is_healthy(member: &MemberStatus) -> bool {
    Health::of(member) == Health::Healthy
}

pub(super) fn is_unreachable(member: &MemberStatus) -> bool {
    Health::of(member) == Health::Unreachable
}

fn names(members: &[MemberStatus], holds: impl Fn(&MemberStatus) -> bool) -> String {
    Vec::from_iter(members.iter().filter(|it| holds(it)).map(|it| &*it.id)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: [&str; 5] = ["A", "B", "C", "D", "E"];
    /// Voter, learner, read replica and non-member. A node in upper case runs.
    const STATES: &[u8] = b"VvLlRNn";

    fn member(id: &str, state: u8) -> MemberStatus {
        let mut member = MemberStatus::default();
        (member.id, member.addresses.grpc) = (id.to_owned(), id.to_owned());
        (member.voter, member.awaits_promotion) = (b"Vv".contains(&state), b"Ll".contains(&state));
        member.health = if state.is_ascii_uppercase() { "healthy" } else { "unreachable" }.into();
        member
    }

    fn members(states: &[u8]) -> Vec<MemberStatus> {
        let members = IDS.iter().zip(states).filter(|(_, state)| !b"Nn".contains(state));
        members.map(|(id, state)| member(id, *state)).collect()
    }

    fn spare(states: &[u8]) -> usize {
        let count = |of: &[u8]| states.iter().filter(|state| of.contains(state)).count();
        count(b"V").saturating_sub(count(b"Vv") / 2 + 1)
    }

    /// Runs the plan for a list of the first `listed` nodes. Promotes a learner at each `Wait`.
    fn check(start: [u8; 5], listed: usize) {
        let wanted = IDS[..listed].iter().map(|&id| (id.to_owned(), id.to_owned())).collect();
        let (mut states, floor) = (start, spare(&start).min((listed - 1) / 2));
        let case = format!("{} to the first {listed}", start.escape_ascii());
        let at = |id: String| usize::from(id.as_bytes()[0] - b'A');
        for _ in 0..20 {
            let learner = states.iter().position(|state| *state == b'L');
            match (next_step(&members(&states), &wanted, "D"), learner) {
                (PlanStep::Add(id), _) => states[at(id)] -= b'N' - b'L',
                (PlanStep::Remove(id), _) => states[at(id)] = b'n',
                (PlanStep::Wait(_), Some(learner)) => states[learner] = b'V',
                (PlanStep::Done, _) => {
                    assert!(!states[..listed].iter().any(|it| b"Nn".contains(it)), "{case}");
                    let mut others = start.iter().zip(&states).skip(listed);
                    let is_final = |(old, new): (&u8, &u8)| (*old == b'R') != b"Nn".contains(new);
                    return assert!(others.all(is_final), "{case}");
                }
                _ => {
                    let has_voter = |states: &[u8]| states.iter().any(|it| b"Vv".contains(it));
                    let (kept, others) = start.split_at(listed);
                    let is_risky = has_voter(others) && kept.iter().any(|it| !b"VLN".contains(it));
                    return assert!(is_risky || !has_voter(kept), "{case} stops needlessly");
                }
            }
            assert!(spare(&states) >= floor, "{case} passes {}", states.escape_ascii());
        }
        panic!("{case} does not end");
    }

    #[test]
    fn no_step_tolerates_fewer_failures_than_both_lists() {
        let count = STATES.len();
        for number in 0..count.pow(5) {
            let states = [0, 1, 2, 3, 4].map(|at| STATES[number / count.pow(at) % count]);
            (1..=5).for_each(|listed| check(states, listed));
        }
    }

    #[test]
    fn list_of_one_site_changes_only_that_site() {
        let remove = |id: &str| PlanStep::Remove(id.into());
        for (states, sites, list, expected) in [
            ("VVRR", "eeww", "AB", PlanStep::Done),
            ("VVRR", "eeww", "CD", PlanStep::Done),
            ("VVRR", "--ww", "CD", PlanStep::Done),
            ("VVVV", "eeww", "CD", PlanStep::Done),
            ("VVRLl", "eeww-", "AB", PlanStep::Done),
            ("VVRRl", "eeww-", "CD", PlanStep::Done),
            ("VVRRr", "eeww-", "CDE", PlanStep::Done),
            ("VVRR", "eeww", "ABE", PlanStep::Add("E".into())),
            ("VVRR", "eeww", "CDE", PlanStep::AddStandby("E".into())),
            ("VVRR", "eeww", "A", remove("B")),
            ("VVRR", "eeww", "C", remove("D")),
            ("VVVV", "eeww", "C", remove("D")),
            ("VVl", "ee-", "AB", remove("C")),
            ("VVV", "ewn", "AB", remove("C")),
        ] {
            let mut members = members(states.as_bytes());
            for (member, site) in members.iter_mut().zip(sites.chars()) {
                member.site = (site != '-').then(|| site.into());
            }
            let wanted = list.chars().map(|id| (id.into(), id.into())).collect();
            assert_eq!(next_step(&members, &wanted, "A"), expected, "{states} {sites} {list}");
        }
    }

    #[test]
    fn address_passes_only_from_a_dead_voter_and_a_mistyped_one_is_corrected() {
        let step = |states: &[u8], address: &str| {
            let wanted = [("A", "A"), ("B", "B"), ("D", address)];
            next_step(&members(states), &wanted.map(|(id, at)| (id.into(), at.into())).into(), "A")
        };
        assert!(matches!(step(b"VVV", "C"), PlanStep::Refuse(_)));
        assert_eq!(step(b"VVv", "C"), PlanStep::Remove("C".into()));
        assert_eq!(step(b"VVVl", "other"), PlanStep::Add("D".into()));
        assert!(matches!(step(b"VVvl", "D"), PlanStep::Wait(_)));
    }
}
