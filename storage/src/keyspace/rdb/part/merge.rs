//! Adds the elements of a [validated](super::validate) payload to a collection.

use std::iter::Peekable;

use super::element::{Element, Elements, Texts, Type};
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::values::collection::{Collection, Kind};
use crate::keyspace::values::content::Content;
use crate::keyspace::values::hash::Hash;
use crate::keyspace::values::list::List;
use crate::keyspace::values::set::{Listpacks, Set};
use crate::keyspace::values::stream::Stream;
use crate::keyspace::values::stream::group::{Delivery, Group, NEVER_ACTIVE};
use crate::keyspace::values::zset::{self, Zset};

/// The consumer that holds pending entries without an owner.
const UNNAMED: &[u8] = b"";

/// A collection that can take the elements of a part.
pub(crate) trait Merge: Kind {
    /// Returns whether the elements can follow those that the collection has.
    fn accepts(&self, _payload: &[u8]) -> bool {
        true
    }

    /// Adds the elements, except hash fields that have expired at `expiry_time`.
    fn merge(&mut self, payload: &[u8], expiry_time: u64);
}

/// Returns a collection of the elements, or `None` for a string. It is empty if all have expired.
pub(crate) fn build(value_type: Type, payload: &[u8], expiry_time: u64) -> Option<Collection> {
    fn build<T: Merge>(payload: &[u8], expiry_time: u64) -> Option<Collection> {
        let mut collection = T::default();
        collection.merge(payload, expiry_time);
        Some(collection.into_collection())
    }
    match value_type {
        Type::String => None,
        Type::Document => unreachable!("a document has fragments instead of elements"),
        Type::List => build::<List>(payload, expiry_time),
        Type::Set => build::<Set>(payload, expiry_time),
        Type::Zset => build::<Zset>(payload, expiry_time),
        Type::Hash => build::<Hash>(payload, expiry_time),
        Type::Stream => build::<Stream>(payload, expiry_time),
    }
}

fn members(payload: &[u8]) -> impl Iterator<Item = &[u8]> {
    Elements(payload)
        .filter_map(|it| if let Element::Member(name) = it { Some(name) } else { None })
}

impl Merge for List {
    fn merge(&mut self, payload: &[u8], _: u64) {
        members(payload).for_each(|element| self.append(element));
    }
}

impl Merge for Set {
    fn merge(&mut self, payload: &[u8], _: u64) {
        if self.len() == 0 {
            *self = Self::smallest(members(payload), Listpacks::Allowed);
            return;
        }
        for member in members(payload) {
            self.insert(member, Listpacks::Allowed);
        }
    }
}

impl Merge for Zset {
    fn merge(&mut self, payload: &[u8], _: u64) {
        let members = Elements(payload).filter_map(|element| match element {
            Element::Scored(name, score) => Some((score, name)),
            _ => None,
        });
        if self.len() > 0 {
            return members.for_each(|(score, name)| self.set(name, score));
        }
        let mut members: Vec<_> = members.collect();
        members.sort_unstable_by(|one, other| zset::compare(*one, *other));
        *self = Self::from_ordered(members);
    }
}

impl Merge for Hash {
    fn merge(&mut self, payload: &[u8], expiry_time: u64) {
        for element in Elements(payload) {
            if let Element::Field { name, value, deadline } = element
                && deadline.is_none_or(|deadline| deadline > expiry_time)
            {
                self.set_with_deadline(name, value, deadline.map(Deadline::relative));
            }
        }
    }
}

impl Merge for Stream {
    fn accepts(&self, payload: &[u8]) -> bool {
        !matches!(Elements(payload).next(), Some(Element::Entry { id, .. }) if id <= self.last_id)
    }

    fn merge(&mut self, payload: &[u8], _: u64) {
        let (mut elements, mut fields) = (Elements(payload).peekable(), Vec::new());
        while let Some(element) = elements.next() {
            match element {
                Element::Entry { id, texts } => {
                    fields.clear();
                    fields.extend(Texts(texts));
                    self.append(id, &fields);
                }
                Element::Counters { last_id, max_deleted_id, entries_added } => {
                    // A client may have added entries since the previous part.
                    self.last_id = self.last_id.max(last_id);
                    self.max_deleted_id = max_deleted_id;
                    self.entries_added = entries_added.max(self.len() as u64);
                }
                Element::Group(group) => {
                    if !group.is_repeated || self.group(group.name).is_none() {
                        self.add_group(group.name, Group::new(group.last_id, group.entries_read));
                    }
                    let (mut group, _) = self.group_mut(group.name).expect("the group exists");
                    merge_group(&mut group, &mut elements);
                }
                Element::Window(window) => self.producers_mut().set_window(window),
                Element::Receipt(receipt) => self.producers_mut().insert(receipt),
                Element::ReceiptCounters { added, duplicates } => {
                    let producers = self.producers_mut();
                    (producers.added, producers.duplicates) = (added, duplicates);
                }
                _ => {}
            }
        }
    }
}

/// Takes the elements that belong to a group.
fn merge_group(group: &mut Group, elements: &mut Peekable<Elements<'_>>) {
    let mut owner = None;
    let is_own = |it: &Element<'_>| !matches!(it, Element::Group(_)) && !it.is_of_producers();
    while let Some(element) = elements.next_if(is_own) {
        match element {
            Element::Pending { id, time, count } => {
                let consumer = *owner.get_or_insert_with(|| group.touch_consumer(UNNAMED, 0));
                group.deliver(Delivery { id, consumer, time, count });
            }
            Element::Consumer(consumer) => {
                let active = consumer.active.unwrap_or(NEVER_ACTIVE);
                owner = Some(group.set_consumer(consumer.name, consumer.seen, active));
            }
            Element::Owned(id) => {
                if let Some((delivery, consumer)) = group.delivery(id).zip(owner) {
                    group.deliver(Delivery { consumer, ..delivery });
                }
            }
            Element::Released(id) => {
                if let Some(delivery) = group.delivery(id) {
                    group.release(id, delivery.count);
                }
            }
            Element::OwnersEnd
                if group.consumer(UNNAMED).is_some_and(|it| it.pending().is_empty()) =>
            {
                group.remove_consumer(UNNAMED);
            }
            _ => {}
        }
    }
}
