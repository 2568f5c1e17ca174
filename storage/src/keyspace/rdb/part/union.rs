//! Combines a saved collection with the one that clients have since created under the same key.
//!
//! Every element of the current collection stays, and wins over a saved one of the same name. A
//! second union with the same saved collection adds nothing. The saved collection is usually the
//! larger one, so the current elements are added to it, and not the other way round.

use std::collections::BTreeMap;

use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::values::collection::Collection;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::hash::Hash;
use crate::keyspace::values::list::List;
use crate::keyspace::values::set::{Listpacks, Set};
use crate::keyspace::values::stream::Stream;
use crate::keyspace::values::stream::group::{Delivery, Group};
use crate::keyspace::values::stream::id::Id;
use crate::keyspace::values::zset::Zset;

/// The working memory for each element of the current list.
const LIST_ELEMENT_BYTES: usize = 64;

/// What `import.merge` has done with a key. It is the reply to the key's last part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeOutcome {
    /// The key did not exist, and now has the saved value.
    Written = 0,
    /// The collection has gained saved elements.
    Merged = 1,
    /// The collection already had all saved elements.
    Complete = 2,
    /// The key is unchanged, because the two values cannot be merged.
    Kept = 3,
}

impl MergeOutcome {
    pub(crate) fn encode(self) -> Reply {
        Reply::Integer(self as i64)
    }

    /// Decodes a reply. Returns `None` for that of any part but the last.
    #[must_use]
    pub fn decode(reply: &Reply) -> Option<Self> {
        let all = [Self::Written, Self::Merged, Self::Complete, Self::Kept];
        all.into_iter().find(|outcome| outcome.encode() == *reply)
    }
}

/// Returns the union at log time `now`, or the reason to leave the current collection unchanged.
pub(crate) fn union(
    mut saved: Collection,
    current: &Collection,
    now: u64,
    working_memory: usize,
) -> Result<Collection, MergeOutcome> {
    let adds = match (&mut saved, current) {
        (Collection::Hash(saved), Collection::Hash(current)) => add_hash(saved, current, now),
        (Collection::Set(saved), Collection::Set(current)) => add_set(saved, current),
        (Collection::Zset(saved), Collection::Zset(current)) => add_zset(saved, current),
        (Collection::List(saved), Collection::List(current))
            if current.len() <= working_memory / LIST_ELEMENT_BYTES =>
        {
            add_list(saved, current)
        }
        (Collection::Stream(saved), Collection::Stream(current)) if follows(current, saved) => {
            add_stream(saved, current)
        }
        (Collection::Stream(saved), Collection::Stream(current)) if has_ends(current, saved) => {
            false
        }
        _ => return Err(MergeOutcome::Kept),
    };
    if adds { Ok(saved) } else { Err(MergeOutcome::Complete) }
}

/// Adds the current fields. Like the next four functions, it returns whether `saved` has anything
/// that `current` lacks.
fn add_hash(saved: &mut Hash, current: &Hash, now: u64) -> bool {
    for field in current.live(now).iter() {
        let deadline = field.deadline().map(Deadline::relative);
        saved.set_with_deadline(field.name(), field.value(), deadline);
    }
    saved.live(now).len() > current.live(now).len()
}

fn add_set(saved: &mut Set, current: &Set) -> bool {
    for member in current.iter_from(0) {
        saved.insert(&member.name(), Listpacks::Allowed);
    }
    saved.len() > current.len()
}

fn add_zset(saved: &mut Zset, current: &Zset) -> bool {
    current.iter(0..current.len()).for_each(|member| saved.set(member.name(), member.score()));
    saved.len() > current.len()
}

/// Each current element stands for one equal saved element. The other saved ones come first.
fn add_list(saved: &mut List, current: &List) -> bool {
    let mut counts = BTreeMap::<&[u8], usize>::new();
    current.iter_from(0).for_each(|element| *counts.entry(element.as_bytes()).or_default() += 1);
    let mut merged = List::default();
    for element in saved.iter_from(0) {
        match counts.get_mut(element.as_bytes()) {
            Some(count @ 1..) => *count -= 1,
            _ => merged.append(element.as_bytes()),
        }
    }
    current.iter_from(0).for_each(|element| merged.append(element.as_bytes()));
    *saved = merged;
    saved.len() > current.len()
}

/// Returns whether the current stream has only IDs above those of the saved one.
fn follows(current: &Stream, saved: &Stream) -> bool {
    match current.len() {
        0 => current.last_id == Id::MIN || current.last_id > saved.last_id,
        _ => current.first_id() > saved.last_id,
    }
}

/// Returns whether the current stream has the first and the last saved entry, as after a merge.
fn has_ends(current: &Stream, saved: &Stream) -> bool {
    let has = |place: usize| {
        saved.iter(place..place + 1).all(|entry| {
            let mut found = current.iter(current.places(entry.id(), entry.id()));
            found.any(|other| other.texts().eq(entry.texts()))
        })
    };
    saved.len().checked_sub(1).is_some_and(|last| has(0) && has(last))
}

fn add_stream(saved: &mut Stream, current: &Stream) -> bool {
    let adds =
        saved.len() > 0 || saved.groups().iter().any(|(name, _)| current.group(name).is_none());
    for (name, group) in current.groups().iter() {
        let group = merge_group(saved, name, group.clone());
        saved.add_group(name, group);
    }
    for entry in current.iter(0..current.len()) {
        saved.append(entry.id(), &Vec::from_iter(entry.texts()));
    }
    saved.max_deleted_id = saved.max_deleted_id.max(current.max_deleted_id);
    saved.reset_last_id(saved.last_id.max(current.last_id));
    if let Some(producers) = current.producers() {
        *saved.producers_mut() = producers.clone();
    }
    adds
}

/// Returns a current consumer group, with the work that the saved group of its name had left.
fn merge_group(saved: &Stream, name: &[u8], mut group: Group) -> Group {
    // The group has counted only the current entries.
    group.entries_read = None;
    let Some(earlier) = saved.group(name) else { return group };
    for consumer in earlier.consumers().filter(|it| !it.pending().is_empty()) {
        let known = group.consumer(&consumer.name).unwrap_or(consumer);
        let (seen, active) = (known.seen, known.active);
        let number = group.set_consumer(&consumer.name, seen, active);
        for id in consumer.pending().iter().map(|piece| Id::of(piece.as_bytes())) {
            if let (Some(delivery), None) = (earlier.delivery(id), group.delivery(id)) {
                group.deliver(Delivery { consumer: number, ..delivery });
            }
        }
    }
    let mut unowned = Vec::from_iter(earlier.released());
    if group.last_id <= earlier.last_id {
        (group.last_id, group.entries_read) = (earlier.last_id, earlier.entries_read);
    } else if let Some(next) = earlier.last_id.next() {
        // The group has moved past these unread entries, so only a claim can deliver them.
        unowned.extend(saved.iter(saved.places(next, group.last_id)).map(|entry| entry.id()));
    }
    for id in unowned {
        if group.delivery(id).is_none() {
            group.release(id, earlier.delivery(id).map_or(0, |delivery| delivery.count));
        }
    }
    group
}
