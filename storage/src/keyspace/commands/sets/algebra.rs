//! Set intersection, union and difference.
//!
//! Each iterates over the smaller operands where it can. A large result starts as an O(1) clone of
//! an operand.

use std::collections::BTreeSet;

use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::set::{Listpacks, Member, Set};

/// Returns the set at each key, or `None` for a missing key.
pub(super) fn sets<'a>(reader: &Reader<'a>, keys: &[&[u8]]) -> Result<Vec<Option<&'a Set>>, Reply> {
    keys.iter().map(|key| reader.kind::<Set>(key)).collect()
}

/// Removes repeated sets, so that naming one key many times does not multiply the work.
fn distinct<'a>(sets: impl IntoIterator<Item = &'a Set>) -> Vec<&'a Set> {
    let mut seen = BTreeSet::new();
    sets.into_iter().filter(|set| seen.insert(std::ptr::from_ref(*set))).collect()
}

/// Returns the members that all sets have, in the order of the smallest.
pub(super) fn intersection<'a>(sets: Vec<Option<&'a Set>>) -> impl Iterator<Item = Member<'a>> {
    intersection_within(sets, usize::MAX)
}

/// As [`intersection`], among the first `visited` members of the smallest set.
pub(super) fn intersection_within<'a>(
    sets: Vec<Option<&'a Set>>,
    visited: usize,
) -> impl Iterator<Item = Member<'a>> {
    // A missing set makes the intersection empty.
    let sets: Option<Vec<_>> = sets.into_iter().collect();
    let mut sets = distinct(sets.unwrap_or_default());
    sets.sort_by_key(|set| set.len());
    let smallest = sets.first().copied();
    let mut others = Vec::from_iter(sets.iter().skip(1).map(|set| set.has_member_of(sets[0])));
    let members = smallest.into_iter().flat_map(|set| set.iter_from(0)).take(visited);
    members.filter(move |member| others.iter_mut().all(|has| has(member)))
}

/// Returns the members that at least one set has.
pub(super) fn union(sets: Vec<Option<&Set>>, listpacks: Listpacks) -> Set {
    let mut sets = distinct(sets.into_iter().flatten());
    let mut all = Set::default();
    // A result that may be a listpack has its members in the order of the operands.
    if listpacks == Listpacks::Forbidden || sets.iter().any(|set| set.is_large()) {
        sets.sort_by_key(|set| set.len());
        all = sets.pop().map(|set| set.reencoded(listpacks)).unwrap_or_default();
    }
    for set in sets {
        all.extend(set.iter_from(0), listpacks);
    }
    all
}

/// Returns the members of the first set that are in no other.
///
/// Redis picks one of two algorithms by the sizes of the sets, and the result's encoding shows
/// which. One adds the remaining members to an empty set. The other adds all members and then
/// removes some, which leaves a hash table if any member did not fit an intset.
pub(super) fn difference(sets: &[Option<&Set>], listpacks: Listpacks) -> Set {
    let Some((Some(first), others)) = sets.split_first() else { return Set::default() };
    let others: Vec<_> = others.iter().flatten().copied().collect();
    if others.iter().any(|other| std::ptr::eq(*other, *first)) {
        return Set::default();
    }
    let looking_up = first.len() * (others.len() + 1) / 2;
    let taking_away = first.len() + others.iter().map(|other| other.len()).sum::<usize>();
    let takes_away = looking_up > taking_away;
    let mut left = if takes_away { first.reencoded(listpacks) } else { (*first).clone() };
    for other in distinct(others) {
        subtract(&mut left, other);
    }
    if takes_away { left } else { left.reencoded(listpacks) }
}

fn subtract(left: &mut Set, other: &Set) {
    if other.len() <= left.len() {
        for member in other.iter_from(0) {
            left.remove(&member.name());
        }
        return;
    }
    for member in left.clone().iter_from(0) {
        let name = member.name();
        if other.contains(&name) {
            left.remove(&name);
        }
    }
}
