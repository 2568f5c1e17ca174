//! Copy-on-write hash trie with O(1) snapshots. Keys are ordered by *position*, their 60-bit hash.
//!
//! ```text
//! root ─┬─ 0 ─ leaf   positions 0…    a level for each four bits of the position
//!       ├─ 1 ─ inner ─┬─ 10 ─ leaf
//!       ┆             ┆                   a leaf: items ordered by (position, key)
//!       └─ f ─ leaf
//! ```
//!
//! A clone shares all nodes. A write first copies the shared nodes on its path: 16 pointers per
//! level and the item pointers of one leaf. Unshared nodes are updated in place. Full leaves split
//! and empty ones are freed, so there is never a pause to rehash.
//!
//! Results depend only on the items and their order, never on the shape of the trie.

mod cache;
mod diff;
pub(crate) mod prefetch;
pub(crate) mod range;
mod relocate;
mod subtract;

use std::cmp::Ordering;
use std::fmt;

use triomphe::Arc;

use super::cache::index::{CacheIndex, KeyState};
use super::item::{Item, Written};
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::hash;
use crate::keyspace::values::collection::{Collection, Kind};
use crate::keyspace::values::copies;
use crate::keyspace::values::value::Value;
use crate::types::Index;

/// The children of an inner node: four bits of the position.
const FANOUT: usize = 16;
const FANOUT_BITS: u32 = 4;
/// The depth at which all bits are used. A leaf there holds keys of one position, and is never
/// split.
const LEVELS: u32 = hash::BITS / FANOUT_BITS;
/// A leaf with more items is split.
const LEAF_ITEMS_MAX: usize = 32;
/// A leaf without spare capacity grows by this many items.
const LEAF_ITEMS_MORE: usize = 4;
/// A leaf that shrinks to this size tries to merge with its siblings.
const LEAF_ITEMS_FEW: usize = 2;
/// The approximate bytes of trie nodes that one write copies in a large, shared trie.
const PATH_BYTES: usize = 512;

/// The trie of all items. A clone is an O(1) snapshot.
#[derive(Clone, Default)]
pub(crate) struct Store {
    root: Node,
    len: usize,
    /// The sum of [`Item::footprint`] over all items, plus the footprint of `cache`.
    footprint: usize,
    /// An estimate of the bytes that copy-on-write has duplicated since the last fork.
    pub(super) rewritten_bytes: usize,
    /// Present if keys of this store may be evicted.
    pub(crate) cache: Option<Box<CacheIndex>>,
}

/// The state of a key before it was overwritten.
#[derive(Debug, Default)]
pub(crate) struct Replaced {
    pub(crate) position: u64,
    pub(crate) is_new: bool,
    /// The key's deadline.
    pub(crate) deadline: Option<u64>,
    /// The earliest deadline of its hash fields.
    pub(crate) field_deadline: Option<u64>,
    /// The value, if it was large.
    pub(crate) large: Option<Collection>,
}

#[derive(Clone, Default)]
enum Node {
    #[default]
    Empty,
    Leaf(Arc<Vec<Item>>),
    Inner(Arc<[Node; FANOUT]>),
}

impl Store {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn used_memory(&self) -> u64 {
        self.footprint as u64
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&Item> {
        self.get_at(hash::position(key), key)
    }

    fn get_at(&self, position: u64, key: &[u8]) -> Option<&Item> {
        let mut node = &self.root;
        let mut level = 0;
        loop {
            match node {
                Node::Empty => return None,
                Node::Leaf(items) => {
                    return find(items, position, key, level).ok().map(|place| &items[place]);
                }
                Node::Inner(children) => node = &children[child(position, level)],
            }
            level += 1;
        }
    }

    /// Returns the length up to which an edit is sure not to copy the string at a key. It is zero
    /// while a view shares the key.
    pub(crate) fn in_place_capacity(&self, key: &[u8]) -> usize {
        let position = hash::position(key);
        let (mut node, mut level) = (&self.root, 0);
        while let Node::Inner(children) = node
            && children.is_unique()
        {
            node = &children[child(position, level)];
            level += 1;
        }
        match node {
            Node::Leaf(items) if items.is_unique() => {
                find(items, position, key, level).map_or(0, |at| items[at].in_place_capacity())
            }
            _ => 0,
        }
    }

    /// Edits the collection at a key, if the key exists. Its type must be `T`.
    pub(crate) fn edit_kind<T: Kind, R>(
        &mut self,
        key: &[u8],
        version: Index,
        change: impl FnOnce(&mut T) -> (R, bool),
    ) -> Option<R> {
        self.edit(key, |item| item.edit_kind(version, change))
    }

    /// Changes the item of a key, if there is one, and updates the memory count.
    pub(super) fn edit<R>(&mut self, key: &[u8], change: impl FnOnce(&mut Item) -> R) -> Option<R> {
        let item = self.get_mut(key)?;
        let before = KeyState::of(item);
        let allocated = copies::bytes();
        let result = change(item);
        let (after, position) = (KeyState::of(item), item.position);
        let written = match item.value() {
            Value::Str(_) | Value::Collection(Collection::Document(_)) => after.footprint,
            Value::Collection(_) => copies::bytes().wrapping_sub(allocated),
        };
        self.count_edit(before.footprint, after.footprint, written.min(after.footprint));
        self.update_cache(position, key, [before, after]);
        Some(result)
    }

    /// Counts a change of one item, given its footprints.
    fn count_change(&mut self, before: usize, after: usize) {
        self.count_edit(before, after, after);
    }

    /// As [`Store::count_change`], for a change that has written only some bytes of the item.
    fn count_edit(&mut self, before: usize, after: usize, written: usize) {
        self.footprint = self.footprint + after - before;
        self.rewritten_bytes = self.rewritten_bytes.saturating_add(written.max(PATH_BYTES));
    }

    fn get_mut(&mut self, key: &[u8]) -> Option<&mut Item> {
        let position = hash::position(key);
        // Look up first, so that a missing key copies no shared nodes.
        self.get_at(position, key)?;
        let mut node = &mut self.root;
        let mut level = 0;
        loop {
            match node {
                Node::Empty => unreachable!("the key was found before"),
                Node::Leaf(items) => {
                    let items = unshare_leaf(items);
                    let place =
                        find(items, position, key, level).expect("the key was found before");
                    return Some(&mut items[place]);
                }
                Node::Inner(children) => {
                    node = &mut unshare(children)[child(position, level)];
                }
            }
            level += 1;
        }
    }

    /// Sets or clears a key's deadline. Returns the previous one, if the key exists.
    pub(crate) fn set_deadline(
        &mut self,
        key: &[u8],
        deadline: Option<Deadline>,
    ) -> Option<Option<u64>> {
        self.edit(key, |item| {
            let replaced = item.deadline();
            item.set_deadline(deadline);
            replaced
        })
    }

    pub(crate) fn put(&mut self, key: &[u8], written: Written<'_>) -> Replaced {
        self.put_at(hash::position(key), key, written)
    }

    fn put_at(&mut self, position: u64, key: &[u8], written: Written<'_>) -> Replaced {
        let mut node = &mut self.root;
        let mut level = 0;
        while node.is_inner_for(position, key, level) {
            let Node::Inner(children) = node else { unreachable!("expected an inner node") };
            node = &mut unshare(children)[child(position, level)];
            level += 1;
        }
        let Node::Leaf(items) = node else { unreachable!("expected a leaf") };
        let items = unshare_leaf(items);
        match find(items, position, key, level) {
            Ok(place) => {
                let item = &mut items[place];
                let replaced = Replaced {
                    position,
                    is_new: false,
                    deadline: item.deadline(),
                    field_deadline: item.field_deadline(),
                    large: item.large(),
                };
                if item.write_inline(&written) {
                    let unchanged = KeyState { footprint: 1, has_ttl: written.deadline.is_some() };
                    self.update_cache(position, key, [unchanged; 2]);
                } else {
                    let before = KeyState::of(item);
                    item.write(written);
                    let after = KeyState::of(item);
                    self.count_change(before.footprint, after.footprint);
                    self.update_cache(position, key, [before, after]);
                }
                replaced
            }
            Err(place) => {
                if items.len() == items.capacity() {
                    items.reserve_exact(LEAF_ITEMS_MORE);
                }
                items.insert(place, Item::new(position, key, written));
                self.len += 1;
                let after = KeyState::of(&items[place]);
                self.count_change(0, after.footprint);
                self.update_cache(position, key, [KeyState::MISSING, after]);
                Replaced { position, is_new: true, ..Replaced::default() }
            }
        }
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Item> {
        self.remove_at(hash::position(key), key)
    }

    fn remove_at(&mut self, position: u64, key: &[u8]) -> Option<Item> {
        self.get_at(position, key)?;
        let item = self.root.remove(position, key, 0);
        self.len -= 1;
        let before = KeyState::of(&item);
        self.count_change(before.footprint, 0);
        self.update_cache(position, key, [before, KeyState::MISSING]);
        Some(item)
    }

    /// Returns all items in order.
    pub(crate) fn iter(&self) -> Iter<'_> {
        self.iter_from(0)
    }

    /// Returns the items from a position on, in order.
    pub(crate) fn iter_from(&self, position: u64) -> Iter<'_> {
        let mut iter = Iter { stack: Vec::new(), leaf: [].iter() };
        let mut node = &self.root;
        let mut level = 0;
        while let Node::Inner(children) = node {
            let (next, rest) = children[child(position, level)..]
                .split_first()
                .expect("the child index is below FANOUT");
            iter.stack.push(rest.iter());
            node = next;
            level += 1;
        }
        if let Node::Leaf(items) = node {
            let start = items.partition_point(|item| item.position < position);
            iter.leaf = items[start..].iter();
        }
        iter
    }
}

/// A consuming iterator over the leaves of a store, in order.
///
/// It releases each leaf once it is visited. So old versions of items are freed gradually, and the
/// live store can again update the released nodes in place.
pub(crate) struct Leaves {
    /// The nodes still to be visited, the next one last.
    rest: Vec<Node>,
}

impl IntoIterator for Store {
    type Item = Arc<Vec<Item>>;
    type IntoIter = Leaves;

    fn into_iter(self) -> Leaves {
        Leaves { rest: vec![self.root] }
    }
}

impl Iterator for Leaves {
    type Item = Arc<Vec<Item>>;

    fn next(&mut self) -> Option<Arc<Vec<Item>>> {
        loop {
            match self.rest.pop()? {
                Node::Empty => {}
                Node::Leaf(items) => return Some(items),
                Node::Inner(children) => self.rest.extend(children.iter().rev().cloned()),
            }
        }
    }
}

impl Node {
    /// Prepares the node for an insert: an empty node becomes a leaf, and a full leaf is split.
    /// Returns whether the insert continues in a child.
    fn is_inner_for(&mut self, position: u64, key: &[u8], level: u32) -> bool {
        match self {
            Self::Inner(_) => return true,
            Self::Empty => *self = Self::Leaf(Arc::default()),
            Self::Leaf(items) => {
                let has_capacity = items.len() < LEAF_ITEMS_MAX || level == LEVELS;
                if !has_capacity && find(items, position, key, level).is_err() {
                    let items = std::mem::take(Arc::make_mut(items));
                    *self = split(items, level);
                    return true;
                }
            }
        }
        false
    }

    /// Removes an existing key. The recursion is at most [`LEVELS`] deep.
    fn remove(&mut self, position: u64, key: &[u8], level: u32) -> Item {
        let (item, left) = match self {
            Self::Empty => unreachable!("the key was found before"),
            Self::Leaf(items) => {
                let items = unshare_leaf(items);
                let place = find(items, position, key, level).expect("the key was found before");
                (items.remove(place), items.len())
            }
            Self::Inner(children) => {
                let children = Arc::make_mut(children);
                let below = &mut children[child(position, level)];
                let item = below.remove(position, key, level + 1);
                if below.is_small()
                    && let Some(items) = joined(children)
                {
                    *self = if items.is_empty() { Self::Empty } else { Self::Leaf(items.into()) };
                }
                return item;
            }
        };
        if left == 0 {
            *self = Self::Empty;
        }
        item
    }

    /// Returns whether the node is small enough to try a merge with its siblings.
    fn is_small(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Leaf(items) => items.len() <= LEAF_ITEMS_FEW,
            Self::Inner(_) => false,
        }
    }
}

/// As [`Arc::make_mut`], without a call for a node that is not shared.
#[inline(always)]
fn unshare<T: Clone>(node: &mut Arc<T>) -> &mut T {
    if node.is_unique() { Arc::get_mut(node).expect("it is unique") } else { Arc::make_mut(node) }
}

/// As [`unshare`], for a leaf. Copying a leaf increments the reference count of each record, and
/// the CPU cannot overlap the cache misses of atomic operations. So the records are loaded first.
#[inline(always)]
fn unshare_leaf(items: &mut Arc<Vec<Item>>) -> &mut Vec<Item> {
    if !items.is_unique() {
        prefetch::prefetch_records(items);
    }
    unshare(items)
}

/// Distributes the items of a full leaf among the leaves of a new inner node.
#[cold]
fn split(items: Vec<Item>, level: u32) -> Node {
    let mut children: [Node; FANOUT] = Default::default();
    let mut items = items.into_iter().peekable();
    while let Some(first) = items.next() {
        let index = child(first.position, level);
        let mut leaf = vec![first];
        while let Some(item) = items.next_if(|item| child(item.position, level) == index) {
            leaf.push(item);
        }
        children[index] = Node::Leaf(Arc::new(leaf));
    }
    Node::Inner(Arc::new(children))
}

/// Merges all children into one leaf, if they are leaves and would fill at most half of it.
fn joined(children: &mut [Node; FANOUT]) -> Option<Vec<Item>> {
    let mut count = 0;
    for child in children.iter() {
        count += match child {
            Node::Empty => 0,
            Node::Leaf(items) => items.len(),
            Node::Inner(_) => return None,
        };
    }
    if count > LEAF_ITEMS_MAX / 2 {
        return None;
    }
    let mut joined = Vec::with_capacity(count);
    for child in children {
        if let Node::Leaf(items) = child {
            joined.append(Arc::make_mut(items));
        }
    }
    Some(joined)
}

/// Returns which child of an inner node at a level leads to a position.
fn child(position: u64, level: u32) -> usize {
    (position >> (hash::BITS - FANOUT_BITS * (level + 1))) as usize % FANOUT
}

/// Estimates the index of a position in a leaf of this many items, by interpolation.
fn expected(items: usize, position: u64, level: u32) -> usize {
    let fraction = position << (u64::BITS - hash::BITS) << (FANOUT_BITS * level).min(63);
    ((u128::from(fraction) * items as u128) >> u64::BITS) as usize
}

/// Returns the index of a key in a leaf, or the index at which to insert it.
///
/// Positions are uniform, so interpolation is right within a step or two. That touches two adjacent
/// items, where a binary search would touch five across the leaf.
fn find(items: &[Item], position: u64, key: &[u8], level: u32) -> Result<usize, usize> {
    let order = |item: &Item| (item.position.cmp(&position)).then_with(|| item.key().cmp(key));
    if items.len() > LEAF_ITEMS_MAX {
        return items.binary_search_by(order);
    }
    let mut place = expected(items.len(), position, level);
    while place > 0 && items[place - 1].position >= position {
        place -= 1;
    }
    while place < items.len() {
        match order(&items[place]) {
            Ordering::Less => place += 1,
            Ordering::Equal => return Ok(place),
            Ordering::Greater => break,
        }
    }
    Err(place)
}

/// The items of a store in order.
#[derive(Clone)]
pub(crate) struct Iter<'a> {
    /// The children still to be visited, for each level from the root on.
    stack: Vec<std::slice::Iter<'a, Node>>,
    leaf: std::slice::Iter<'a, Item>,
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a Item;

    fn next(&mut self) -> Option<&'a Item> {
        loop {
            if let Some(item) = self.leaf.next() {
                return Some(item);
            }
            match self.stack.last_mut()?.next() {
                None => drop(self.stack.pop()),
                Some(Node::Empty) => {}
                Some(Node::Leaf(items)) => self.leaf = items.iter(),
                Some(Node::Inner(children)) => self.stack.push(children.iter()),
            }
        }
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys", self.len)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::keyspace::values::value::Value;

    fn written(version: Index) -> Written<'static> {
        Written { value: Value::from(&b"v"[..]), version, deadline: None }
    }

    /// No hash collisions are known, but colliding keys would share a growing leaf at the deepest
    /// level.
    #[test]
    fn colliding_keys_stay_distinct() {
        let mut store = Store::default();
        let position = (1 << hash::BITS) - 1;
        let names: Vec<String> = (0..200).map(|name| format!("{name:03}")).collect();
        for name in names.iter().rev() {
            store.put_at(position, name.as_bytes(), written(1));
            // An adjacent position forces a split at every level.
            store.put_at(position ^ 1, name.as_bytes(), written(2));
        }
        let view = store.clone();
        assert_eq!(store.len(), 400);
        let found: Vec<_> = store.iter().map(|item| (item.version(), item.key_bytes())).collect();
        let expected = [2, 1]
            .map(|version| names.iter().map(move |name| (version, Bytes::from(name.clone()))));
        assert_eq!(found, expected.into_iter().flatten().collect::<Vec<_>>());
        assert_eq!(store.iter_from(position).count(), 200);
        for name in &names {
            assert!(store.remove_at(position, name.as_bytes()).is_some());
            assert!(store.get_at(position, name.as_bytes()).is_none());
            assert!(store.remove_at(position ^ 1, name.as_bytes()).is_some());
        }
        assert!(matches!(store.root, Node::Empty), "empty nodes are freed");
        assert_eq!(view.iter().count(), 400);
    }
}
