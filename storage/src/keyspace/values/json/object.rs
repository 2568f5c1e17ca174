//! JSON objects, which keep their members in insertion order.
//!
//! A small object is searched member by member. A larger one has an index from the hash of a name
//! to the member's serial number, which, unlike its position, survives the removal of others.

use arrayvec::ArrayVec;
use lean_string::LeanStr;
use triomphe::Arc;

use super::tree::{self, Entry, Tree};
use super::value::Json;
use crate::keyspace::primitives::hash;
use crate::keyspace::values::footprint::{self, JSON_CONTAINER, JSON_INDEX_ENTRY};
use crate::keyspace::values::relocation::Relocation;

/// An object with more members has an index.
const UNINDEXED_MAX: usize = 32;

/// A JSON object. A clone shares its members.
#[derive(Clone, Debug, Default)]
pub(crate) struct Object(Arc<Members>);

#[derive(Clone, Debug, Default)]
struct Members {
    /// Sorted by serial number.
    ordered: Tree<Member>,
    /// Sorted by hash.
    index: Option<Arc<Tree<IndexEntry>>>,
}

#[derive(Clone, Debug)]
struct Member {
    serial: u64,
    /// Needs no allocation for up to 16 bytes.
    name: LeanStr,
    value: Json,
}

#[derive(Clone, Copy, Debug)]
struct IndexEntry {
    hash: u64,
    serial: u64,
}

impl Entry for Member {
    fn footprint(&self) -> usize {
        footprint::json_name(self.name.len()) + self.value.footprint()
    }

    fn key(&self) -> u64 {
        self.serial
    }

    fn relocate(&mut self, relocation: &mut Relocation) {
        let name_bytes = footprint::json_name(self.name.len());
        if relocation.enter(name_bytes) {
            // A long name that another copy of this object shares is duplicated here.
            if self.name.is_heap_allocated() {
                relocation.charge(self.name.len());
                self.name = self.name.as_str().into();
            }
            relocation.pass(name_bytes);
        }
        self.value.relocate(relocation);
    }
}

impl Entry for IndexEntry {
    fn footprint(&self) -> usize {
        JSON_INDEX_ENTRY
    }

    fn key(&self) -> u64 {
        self.hash
    }
}

impl IndexEntry {
    fn of(member: &Member) -> Self {
        Self { hash: hash::position(member.name.as_bytes()), serial: member.serial }
    }

    fn add_to(self, index: &mut Tree<Self>) {
        index.insert(index.seek(self.hash).position, self);
    }
}

impl Object {
    pub(crate) fn len(&self) -> usize {
        self.0.ordered.len()
    }

    /// Returns the position and the value of a member.
    pub(crate) fn find(&self, name: &str) -> Option<(usize, &Json)> {
        let Some(index) = &self.0.index else {
            let found = self.iter().enumerate().find(|(_, (other, _))| *other == name);
            return found.map(|(position, (_, value))| (position, value));
        };
        let hash = hash::position(name.as_bytes());
        index.seek(hash).take_while(|entry| entry.hash == hash).find_map(|entry| {
            let mut members = self.0.ordered.seek(entry.serial);
            let (position, member) = (members.position, members.next()?);
            (*member.name == *name).then_some((position, &member.value))
        })
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Json> {
        self.find(name).map(|(_, value)| value)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Json)> {
        self.0.ordered.iter_from(0).map(|member| (&*member.name, &member.value))
    }

    /// Adds a member at the end, or replaces the value of an existing one.
    pub(crate) fn insert(&mut self, name: &str, value: Json) {
        if let Some((position, _)) = self.find(name) {
            return self.edit(position, |old| *old = value);
        }
        let Members { ordered, index } = Arc::make_mut(&mut self.0);
        let last = ordered.get(ordered.len().saturating_sub(1));
        let serial = last.map_or(0, |last| last.serial + 1);
        let member = Member { serial, name: name.into(), value };
        if let Some(index) = index {
            IndexEntry::of(&member).add_to(Arc::make_mut(index));
        }
        ordered.insert(ordered.len(), member);
        if index.is_none() && ordered.len() > UNINDEXED_MAX {
            let mut entries: Vec<_> = ordered.iter_from(0).map(IndexEntry::of).collect();
            entries.sort_by_key(|entry| entry.hash);
            *index = Some(Arc::new(entries.into_iter().collect()));
        }
    }

    /// Removes the member at a position, which must exist, and returns its value.
    pub(crate) fn remove(&mut self, position: usize) -> Json {
        let Members { ordered, index } = Arc::make_mut(&mut self.0);
        let member = ordered.remove(position);
        if ordered.len() <= UNINDEXED_MAX {
            *index = None;
        } else if let Some(index) = index {
            let mut entries = index.seek(IndexEntry::of(&member).hash);
            let first = entries.position;
            let offset = entries.position(|entry| entry.serial == member.serial);
            Arc::make_mut(index).remove(first + offset.expect("every member is in the index"));
        }
        member.value
    }

    /// Changes the value at a position, which must exist.
    pub(crate) fn edit<R>(&mut self, position: usize, change: impl FnOnce(&mut Json) -> R) -> R {
        Arc::make_mut(&mut self.0).ordered.edit(position, |member| change(&mut member.value))
    }

    /// Frees the spare capacity of a new object.
    pub(super) fn shrink(&mut self) {
        Arc::make_mut(&mut self.0).ordered.shrink();
    }

    pub(super) fn footprint(&self) -> usize {
        let index = self.0.index.as_ref().map_or(0, |index| index.footprint());
        JSON_CONTAINER + self.0.ordered.footprint() + index
    }

    pub(super) fn relocate(&mut self, relocation: &mut Relocation) {
        let footprint = self.footprint();
        let Some(members) = tree::enter(&mut self.0, footprint, relocation) else { return };
        relocation.pass(JSON_CONTAINER);
        members.ordered.relocate(relocation);
        if let Some(index) = &mut members.index {
            let footprint = index.footprint();
            if let Some(index) = tree::enter(index, footprint, relocation) {
                index.relocate(relocation);
            }
        }
    }

    /// See [`Tree::unshared`].
    pub(super) fn unshared(objects: [&Self; 2]) -> [Vec<&Json>; 2] {
        let members = Tree::unshared(objects.map(|object| &object.0.ordered));
        members.map(|members| members.map(|member| &member.value).collect())
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// A repeated name keeps its first position and its last value, as with [`Object::insert`].
impl FromIterator<(LeanStr, Json)> for Object {
    fn from_iter<I: IntoIterator<Item = (LeanStr, Json)>>(members: I) -> Self {
        // Most objects are small. Collecting them on the stack gives their tree one allocation.
        const FEW: usize = UNINDEXED_MAX / 2;
        let (mut members, mut first) = (members.into_iter().fuse(), ArrayVec::<Member, FEW>::new());
        while !first.is_full()
            && let Some((name, value)) = members.next()
        {
            match first.iter_mut().find(|member| member.name == name) {
                Some(member) => member.value = value,
                None => first.push(Member { serial: first.len() as u64, name, value }),
            }
        }
        let mut object =
            Self(Arc::new(Members { ordered: first.drain(..).collect(), index: None }));
        for (name, value) in members {
            object.insert(&name, value);
        }
        object.shrink();
        object
    }
}

/// The order of members does not matter.
impl PartialEq for Object {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().all(|(name, value)| other.get(name) == Some(value))
    }
}
