//! The stream type: entries ordered by ID, and consumer groups.
//!
//! ```text
//! entry    = ID | (length varint | bytes)*        fields and their values in turn
//! ID       = ms u64 big-endian | sequence u64 big-endian
//!
//! snapshot = last ID | greatest deleted ID | entries ever added u64 | sequence of entries
//!          | number of groups u64 | group*        in the order of their names; see `group`
//!          | producers?                           see `producers`
//! ```
//!
//! This is the canonical form of an entry. In memory, [`entries`] has a denser one.
//!
//! The highest bit of the number of groups says whether producers follow.
//!
//! No entry's ID exceeds the last ID, which survives the deletion of its entry. An empty stream
//! keeps its key, to preserve the last ID and the groups.

pub(crate) mod entries;
pub(crate) mod group;
pub(crate) mod history;
pub(crate) mod id;
mod idle;
mod nodes;
pub(crate) mod producers;
pub(crate) mod search;
#[cfg(test)]
mod tests;
pub(crate) mod trim;

use std::io::{self, Read, Write};
use std::ops::{Deref, DerefMut, Range};

use bytes::Bytes;
use triomphe::Arc;

use super::content::Content;
use super::cow_map::CowMap;
use crate::keyspace::primitives::encoding::{
    corrupt, read_array, read_bytes, read_u64, write_bytes,
};
use crate::keyspace::values::relocation::{self, Relocation};
use entries::{Entries, Entry};
use group::Group;
use history::History;
use id::Id;
use nodes::NodeSize;
use producers::Producers;
use trim::{References, Retain, Trim};

/// Set in the number of groups of a snapshot if the state of producers follows.
const HAS_PRODUCERS: u64 = 1 << 63;

/// A stream value: its entries and consumer groups.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stream {
    entries: Entries,
    /// The greatest ID ever added, or the one that XSETID has set.
    pub(crate) last_id: Id,
    /// The greatest ID that was deleted explicitly, or the one that XSETID has set.
    pub(crate) max_deleted_id: Id,
    /// The number of entries ever added.
    pub(crate) entries_added: u64,
    groups: Arc<Groups>,
}

/// The consumer groups, and other state that few streams have. As fields of [`Stream`], they would
/// enlarge the values of all collection types.
#[derive(Clone, Debug, Default)]
struct Groups {
    by_name: CowMap<Bytes, Group>,
    /// The counted bytes of all groups and their names.
    footprint: usize,
    /// A cache, so that each XADD with `~` measures only one more entry. Every removal resets it.
    first_node: NodeSize,
    producers: Option<Arc<Producers>>,
}

/// Mutable access to a group. Its footprint is added back to the stream's on drop.
pub(crate) struct GroupMut<'a> {
    group: &'a mut Group,
    others_footprint: &'a mut usize,
}

impl Deref for GroupMut<'_> {
    type Target = Group;

    fn deref(&self) -> &Group {
        self.group
    }
}

impl DerefMut for GroupMut<'_> {
    fn deref_mut(&mut self) -> &mut Group {
        self.group
    }
}

impl Drop for GroupMut<'_> {
    fn drop(&mut self) {
        *self.others_footprint += self.group.footprint();
    }
}

impl Stream {
    /// Returns the history counters, with the rules of the feature levels below 4.
    pub(crate) fn history(&self) -> History {
        History {
            added: self.entries_added,
            left: self.entries.len() as u64,
            first: self.first_id(),
            last: self.last_id,
            max_deleted: self.max_deleted_id,
            is_v4: false,
        }
    }

    /// Returns the ID of the first entry, or the smallest one.
    pub(crate) fn first_id(&self) -> Id {
        self.entries.get(0).map_or(Id::MIN, |entry| entry.id())
    }

    /// Returns the ID of the last entry, which may be smaller than the last ID.
    pub(crate) fn top_id(&self) -> Option<Id> {
        let last = self.entries.len().checked_sub(1)?;
        self.entries.get(last).map(|entry| entry.id())
    }

    /// Appends an entry. Its ID must exceed all existing ones.
    pub(crate) fn append(&mut self, id: Id, fields: &[&[u8]]) {
        self.entries.push(id, fields);
        self.last_id = id;
        self.entries_added = self.entries_added.saturating_add(1);
    }

    /// Removes an entry, and returns whether it was there.
    pub(crate) fn remove(&mut self, id: Id) -> bool {
        let place = self.entries.place(id);
        if let Ok(place) = place {
            self.entries.remove_range(place..place + 1);
            self.set_first_node(NodeSize::default());
            self.max_deleted_id = self.max_deleted_id.max(id);
        }
        place.is_ok()
    }

    /// Removes entries from the beginning, and returns how many.
    pub(crate) fn trim(&mut self, trim: &Trim) -> usize {
        let before = |id| self.entries.place(id).unwrap_or_else(|place| place);
        let (len, mut first_node) = (self.entries.len(), self.groups.first_node);
        let boundary = |end| nodes::last_boundary(&self.entries, end, &mut first_node);
        let count = match trim.limits_node_bytes {
            true => trim.count_by_nodes(len, before, boundary),
            false => trim.count(len, before),
        };
        self.set_first_node(if count == 0 { first_node } else { NodeSize::default() });
        match trim.references {
            References::Keep => {}
            References::Delete => {
                let ids: Vec<Id> = self.ids().take(count).collect();
                ids.into_iter().for_each(|id| self.acknowledge_everywhere(id));
            }
            References::Acknowledged => return self.trim_acknowledged(trim.retain, count),
        }
        self.entries.remove_range(0..count);
        count
    }

    fn set_first_node(&mut self, size: NodeSize) {
        if self.groups.first_node != size {
            Arc::make_mut(&mut self.groups).first_node = size;
        }
    }

    /// Removes the oldest `count` entries that no group needs, and returns how many it found.
    fn trim_acknowledged(&mut self, retain: Retain, count: usize) -> usize {
        let read = self.groups().values().map(|group| group.last_id).min().unwrap_or(Id::MAX);
        let is_old = |id: Id| id <= read && !matches!(retain, Retain::From(first) if id >= first);
        let old = self.ids().enumerate().take_while(|(_, id)| is_old(*id));
        let mut runs: Vec<Range<usize>> = Vec::new();
        for (place, _) in old.filter(|(_, id)| !self.is_referenced(*id)).take(count) {
            match runs.last_mut() {
                Some(run) if run.end == place => run.end += 1,
                _ => runs.push(place..place + 1),
            }
        }
        let before = self.entries.len();
        runs.into_iter().rev().for_each(|run| self.entries.remove_range(run));
        before - self.entries.len()
    }

    /// Prepares the deletion of an entry, and returns whether `references` allows it.
    pub(crate) fn release(&mut self, id: Id, references: References) -> bool {
        if references == References::Delete {
            self.acknowledge_everywhere(id);
        }
        references != References::Acknowledged || !self.is_referenced(id)
    }

    /// Returns whether any group has yet to read or acknowledge an ID.
    fn is_referenced(&self, id: Id) -> bool {
        self.groups().values().any(|group| group.last_id < id || group.delivery(id).is_some())
    }

    fn acknowledge_everywhere(&mut self, id: Id) {
        self.edit_groups(|group| _ = group.acknowledge(id));
    }

    /// Sets the last ID, as XSETID does.
    pub(crate) fn reset_last_id(&mut self, id: Id) {
        self.last_id = id;
        self.edit_groups(Group::drop_idle_index);
    }

    fn edit_groups(&mut self, mut change: impl FnMut(&mut Group)) {
        let groups = Arc::make_mut(&mut self.groups);
        for group in groups.by_name.values_mut() {
            groups.footprint -= group.footprint();
            change(group);
            groups.footprint += group.footprint();
        }
    }

    pub(crate) fn contains(&self, id: Id) -> bool {
        self.entries.place(id).is_ok()
    }

    fn ids(&self) -> impl Iterator<Item = Id> {
        self.entries.iter_from(0).map(|entry| entry.id())
    }

    /// Returns the positions of the entries in an ID range.
    pub(crate) fn places(&self, start: Id, end: Id) -> Range<usize> {
        self.entries.places(start, end)
    }

    /// Returns entries in order.
    pub(crate) fn iter(&self, places: Range<usize>) -> impl Iterator<Item = Entry<'_>> {
        self.entries.iter_from(places.start).take(places.len())
    }

    /// Returns entries, the last one first.
    pub(crate) fn iter_back(&self, places: Range<usize>) -> impl Iterator<Item = Entry<'_>> {
        self.entries.iter_back_from(places.end).take(places.len())
    }

    /// Returns the groups in the order of their names.
    pub(crate) fn groups(&self) -> &CowMap<Bytes, Group> {
        &self.groups.by_name
    }

    pub(crate) fn add_group(&mut self, name: &[u8], group: Group) {
        self.remove_group(name);
        let groups = Arc::make_mut(&mut self.groups);
        groups.footprint += name.len() + group.footprint();
        groups.by_name.insert(Bytes::copy_from_slice(name), group);
    }

    pub(crate) fn remove_group(&mut self, name: &[u8]) {
        let groups = Arc::make_mut(&mut self.groups);
        if let Some(group) = groups.by_name.remove(name) {
            groups.footprint -= name.len() + group.footprint();
        }
    }

    pub(crate) fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups().get(name)
    }

    /// See [`Group::idle_work`].
    pub(crate) fn idle_work(&self, group: &[u8], latest: u64, count: usize) -> Option<usize> {
        Some(self.group(group)?.idle_work(&self.entries, latest, count))
    }

    /// Returns the number of entries not yet delivered to a group, if the group exists.
    pub(crate) fn unread(&self, group: &[u8]) -> Option<usize> {
        let next = self.group(group)?.last_id.next();
        Some(next.map_or(0, |next| self.places(next, Id::MAX).len()))
    }

    /// Returns a group for modification, and the stream's entries.
    pub(crate) fn group_mut(&mut self, name: &[u8]) -> Option<(GroupMut<'_>, &Entries)> {
        let groups = Arc::make_mut(&mut self.groups);
        let group = groups.by_name.get_mut(name)?;
        groups.footprint -= group.footprint();
        Some((GroupMut { group, others_footprint: &mut groups.footprint }, &self.entries))
    }

    /// Returns the state of idempotent producers, unless it is the default.
    pub(crate) fn producers(&self) -> Option<&Producers> {
        self.groups.producers.as_deref().filter(|producers| !producers.is_unused())
    }

    pub(crate) fn producers_mut(&mut self) -> &mut Producers {
        Arc::make_mut(Arc::make_mut(&mut self.groups).producers.get_or_insert_default())
    }

    /// Removes some of the producers' expired receipts.
    pub(crate) fn remove_expired_receipts(&mut self, now: u64) {
        if self.producers().is_some_and(|producers| producers.has_expired(now)) {
            self.producers_mut().remove_expired(now);
        }
    }

    /// Moves its allocations; see [`Relocation`].
    pub(crate) fn relocate(&mut self, relocation: &mut Relocation) {
        let producers = Arc::get_mut(&mut self.groups).and_then(|it| it.producers.as_mut());
        if let Some(producers) = producers.and_then(Arc::get_mut) {
            producers.relocate(relocation);
        }
        self.entries.relocate(relocation);
        relocation::move_value(&mut self.groups);
        if let Some(groups) = Arc::get_mut(&mut self.groups) {
            groups.by_name.unshared_values_mut().for_each(|group| group.relocate(relocation));
        }
    }
}

impl Content for Stream {
    fn type_name(&self) -> &'static str {
        "stream"
    }

    fn encoding(&self) -> &'static str {
        "stream"
    }

    fn len(&self) -> usize {
        self.entries.len()
    }

    fn should_delete(&self) -> bool {
        false
    }

    fn footprint(&self) -> usize {
        let producers = self.producers().map_or(0, Producers::footprint);
        self.entries.footprint() + self.groups.footprint + producers
    }

    fn write_to(&self, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&self.last_id.to_bytes())?;
        output.write_all(&self.max_deleted_id.to_bytes())?;
        output.write_all(&self.entries_added.to_le_bytes())?;
        self.entries.write_to(output)?;
        let flag = self.producers().map_or(0, |_| HAS_PRODUCERS);
        output.write_all(&(self.groups().len() as u64 | flag).to_le_bytes())?;
        self.groups().iter().try_for_each(|(name, group)| {
            write_bytes(name, output)?;
            group.write_to(output)
        })?;
        self.producers().map_or(Ok(()), |producers| producers.write_to(output))
    }
}

impl Stream {
    /// The type tag in snapshots. It must never change.
    pub(crate) const TAG: u8 = 6;

    /// Reads and validates the output of [`Content::write_to`].
    pub(crate) fn read_from(input: &mut dyn Read) -> io::Result<Self> {
        let last_id = Id::from_bytes(read_array(input)?);
        let max_deleted_id = Id::from_bytes(read_array(input)?);
        let entries_added = read_u64(input)?;
        let entries = Entries::read_from(input)?;
        let top = entries.iter_back_from(entries.len()).next().map_or(Id::MIN, |it| it.id());
        if top > last_id || entries_added < entries.len() as u64 {
            return Err(corrupt("stream entries exceed its last ID or entries-added count"));
        }
        let mut stream =
            Self { entries, last_id, max_deleted_id, entries_added, ..Self::default() };
        let groups = read_u64(input)?;
        for _ in 0..groups & !HAS_PRODUCERS {
            let name = Bytes::from(read_bytes(input, usize::MAX)?);
            if stream.groups().last_key().is_some_and(|last| *last >= name) {
                return Err(corrupt("stream consumer groups are out of order"));
            }
            stream.add_group(&name, Group::read_from(input)?);
        }
        if groups & HAS_PRODUCERS != 0 {
            *stream.producers_mut() = Producers::read_from(input)?;
        }
        Ok(stream)
    }
}
