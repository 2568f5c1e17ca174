//! B-tree nodes. All leaves have the same depth, and inner nodes count the entries of each child.

use std::cmp::Ordering;
use std::ops::Range;

use triomphe::Arc;

use super::iter::Piece;
use super::leaf::{self, Leaf};
use crate::keyspace::values::relocation::{self, Relocation};

/// A node with more children is split.
const CHILDREN_MAX: usize = 32;
/// A node that shrinks to one part in this many of its capacity tries to merge with a neighbour.
const FEW: usize = 4;

#[derive(Clone, Debug)]
pub(super) enum Node {
    Leaf(Leaf),
    Inner(Arc<Vec<Child>>),
}

#[derive(Clone, Debug)]
pub(super) struct Child {
    /// The number of entries in the subtree.
    pub(super) count: usize,
    /// The [`prefix`] of the first entry. A search compares it without visiting the leaf.
    pub(super) prefix: u64,
    pub(super) node: Node,
}

impl Child {
    /// Updates the prefix after a change to the entries from `index` on.
    fn note_change(&mut self, index: usize) {
        if index == 0 {
            self.prefix = self.node.prefix();
        }
    }
}

impl From<Node> for Child {
    fn from(node: Node) -> Self {
        Self { count: node.count(), prefix: node.prefix(), node }
    }
}

impl Default for Node {
    fn default() -> Self {
        Self::Leaf(Leaf::default())
    }
}

impl Node {
    pub(super) fn count(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.count(),
            Self::Inner(children) => children.iter().map(|child| child.count).sum(),
        }
    }

    /// Moves the allocations of a node with `count` entries; see [`Relocation`].
    pub(super) fn relocate(&mut self, count: usize, relocation: &mut Relocation) {
        if !relocation.enter(count) {
            return;
        }
        match self {
            Self::Leaf(leaf) => leaf.relocate(relocation),
            Self::Inner(children) => {
                if relocation.is_caught_up() {
                    relocation::move_vec(children);
                }
                if let Some(children) = Arc::get_mut(children) {
                    for child in children {
                        child.node.relocate(child.count, relocation);
                    }
                    return;
                }
            }
        }
        relocation.pass(count);
    }

    /// Returns the bytes of all entries. Visits every leaf.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.size(),
            Self::Inner(children) => children.iter().map(|child| child.node.size()).sum(),
        }
    }

    /// Returns the leaf that holds an existing index, and the index within that leaf.
    pub(super) fn find(&self, mut index: usize) -> (&Leaf, usize) {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(leaf) => return (leaf, index),
                Self::Inner(children) => {
                    let (at, within) = locate(children, index);
                    (node, index) = (&children[at].node, within);
                }
            }
        }
    }

    /// Returns the index of the first entry that satisfies a predicate.
    pub(super) fn position(&self, is_wanted: &mut impl FnMut(&[u8]) -> bool) -> Option<usize> {
        match self {
            Self::Leaf(leaf) => {
                let bytes = &leaf.bytes()[..];
                leaf.ranges().position(|range| is_wanted(&bytes[range]))
            }
            Self::Inner(children) => children.iter().enumerate().find_map(|(at, child)| {
                child.node.position(is_wanted).map(|within| count(&children[..at]) + within)
            }),
        }
    }

    /// Searches sorted entries. Returns an equal entry with its index, or else the index of the
    /// first greater one.
    pub(super) fn search(
        &self,
        compare_prefix: impl Fn(u64) -> Ordering,
        compare: &mut impl FnMut(&[u8]) -> Ordering,
    ) -> Result<(usize, Piece<'_>), usize> {
        let mut node = self;
        let mut before = 0;
        loop {
            match node {
                Self::Leaf(leaf) => {
                    let bytes = &leaf.bytes()[..];
                    for range in leaf.ranges() {
                        match compare(&bytes[range.clone()]) {
                            Ordering::Less => before += 1,
                            Ordering::Equal => return Ok((before, Piece::new(leaf, range))),
                            Ordering::Greater => return Err(before),
                        }
                    }
                    return Err(before);
                }
                Self::Inner(children) => {
                    // Find the last child that does not start after the target, or else the first
                    // child.
                    let is_before = |child: &Child| {
                        compare_prefix(child.prefix)
                            .then_with(|| compare(child.node.first()))
                            .is_le()
                    };
                    let at = children.partition_point(is_before).saturating_sub(1);
                    before += children[..at].iter().map(|child| child.count).sum::<usize>();
                    node = &children[at].node;
                }
            }
        }
    }

    fn prefix(&self) -> u64 {
        match self {
            Self::Leaf(leaf) => prefix(leaf.first().unwrap_or_default()),
            Self::Inner(children) => children.first().map_or(0, |child| child.prefix),
        }
    }

    /// Returns the first entry; a node that is not the root has one.
    pub(super) fn first(&self) -> &[u8] {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(leaf) => return leaf.first().unwrap_or_default(),
                Self::Inner(children) => node = &children[0].node,
            }
        }
    }

    /// Inserts an entry before an index. Returns the nodes that were split off, which follow this
    /// one.
    pub(super) fn insert(&mut self, index: usize, entry: &[u8]) -> Vec<Self> {
        match self {
            Self::Leaf(leaf) => insert_into_leaf(leaf, index, entry),
            Self::Inner(children) => {
                let children = Arc::make_mut(children);
                let (at, within) = locate_gap(children, index);
                let more = children[at].node.insert(within, entry);
                children[at].count = children[at].node.count();
                children[at].note_change(within);
                if more.is_empty() {
                    return more;
                }
                children.splice(at + 1..=at, more.into_iter().map(Child::from));
                if children.len() <= CHILDREN_MAX {
                    return Vec::new();
                }
                // Split at the insertion point at either end, so that pushes leave full nodes.
                let cut = match at {
                    0 => children.len() - CHILDREN_MAX,
                    _ if index + 1 == count(children) => CHILDREN_MAX,
                    _ => children.len() / 2,
                };
                let rest = children.split_off(cut);
                vec![Self::Inner(Arc::new(rest))]
            }
        }
    }

    /// Replaces an entry if the new one fits in its leaf, and returns the size of the old one.
    pub(super) fn replace(&mut self, index: usize, entry: &[u8]) -> Option<usize> {
        match self {
            Self::Leaf(leaf) => leaf.replace(index, entry),
            Self::Inner(children) => {
                let children = Arc::make_mut(children);
                let (at, within) = locate(children, index);
                let old_bytes = children[at].node.replace(within, entry);
                children[at].note_change(within);
                old_bytes
            }
        }
    }

    /// Removes entries and returns their size. The node may be empty after that.
    pub(super) fn remove(&mut self, range: Range<usize>) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.remove(range),
            Self::Inner(children) => {
                let children = Arc::make_mut(children);
                let (first, within) = locate(children, range.start);
                let (mut at, mut start) = (first, within);
                let (mut left, mut bytes) = (range.len(), 0);
                while left > 0 {
                    let child = &mut children[at];
                    let removed = left.min(child.count - start);
                    bytes += if removed < child.count {
                        let bytes = child.node.remove(start..start + removed);
                        child.note_change(start);
                        bytes
                    } else {
                        child.node.size()
                    };
                    child.count -= removed;
                    left -= removed;
                    (at, start) = (at + 1, 0);
                }
                let emptied = children[first..at].iter().filter(|child| child.count == 0).count();
                if emptied > 0 {
                    let start = first + usize::from(children[first].count > 0);
                    children.drain(start..start + emptied);
                }
                // The child on either side of the gap may now be small.
                join(children, first + 1);
                join(children, first);
                bytes
            }
        }
    }

    /// Removes the selected entries of a range, and returns their number. It may empty the node.
    pub(super) fn remove_if(
        &mut self,
        range: Range<usize>,
        should_remove: &mut impl FnMut(&[u8]) -> bool,
    ) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.remove_if(range, should_remove),
            Self::Inner(children) => {
                let children = Arc::make_mut(children);
                let (mut start, mut removed) = (0, 0);
                for child in &mut *children {
                    let end = start + child.count;
                    let within = range.start.max(start)..range.end.min(end);
                    if !within.is_empty() {
                        let within = within.start - start..within.end - start;
                        let count = child.node.remove_if(within.clone(), should_remove);
                        child.note_change(within.start);
                        child.count -= count;
                        removed += count;
                    }
                    start = end;
                }
                children.retain(|child| child.count > 0);
                for at in (0..children.len()).rev() {
                    join(children, at);
                }
                removed
            }
        }
    }

    fn is_small(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.size() <= leaf::BYTES_MAX / FEW,
            Self::Inner(children) => children.len() <= CHILDREN_MAX / FEW,
        }
    }

    /// Merges the next node into this one, if it fits with capacity to spare. Returns whether it
    /// did.
    fn absorb(&mut self, next: &Self) -> bool {
        match (self, next) {
            (Self::Leaf(leaf), Self::Leaf(next)) => {
                let has_capacity = leaf.size() + next.size() <= leaf::BYTES_MAX / 2;
                if has_capacity {
                    leaf.append(next);
                }
                has_capacity
            }
            (Self::Inner(children), Self::Inner(next)) => {
                let has_capacity = children.len() + next.len() <= CHILDREN_MAX / 2;
                if has_capacity {
                    Arc::make_mut(children).extend(next.iter().cloned());
                }
                has_capacity
            }
            _ => unreachable!("all leaves are at one depth"),
        }
    }
}

/// Returns the first eight bytes of an entry, padded with zeros, as a big-endian number.
pub(super) fn prefix(entry: &[u8]) -> u64 {
    let padded = || std::array::from_fn(|at| entry.get(at).copied().unwrap_or(0));
    u64::from_be_bytes(entry.first_chunk().copied().unwrap_or_else(padded))
}

/// Merges a small child with a neighbour, if both fit into one node.
fn join(children: &mut Vec<Child>, at: usize) {
    if !children.get(at).is_some_and(|child| child.node.is_small()) {
        return;
    }
    for left in [Some(at), at.checked_sub(1)].into_iter().flatten() {
        let Some([left_child, right_child]) = children.get_mut(left..left + 2) else { continue };
        if left_child.node.absorb(&right_child.node) {
            left_child.count += right_child.count;
            children.remove(left + 1);
            return;
        }
    }
}

/// Inserts an entry into a leaf, which may have to be split in two, or, around a large entry, in
/// three.
fn insert_into_leaf(leaf: &mut Leaf, index: usize, entry: &[u8]) -> Vec<Node> {
    if leaf.has_capacity(entry) {
        leaf.insert(index, entry);
        return Vec::new();
    }
    if index == leaf.count() {
        return vec![Node::Leaf(Leaf::with(entry))];
    }
    if index == 0 {
        let rest = std::mem::replace(leaf, Leaf::with(entry));
        return vec![Node::Leaf(rest)];
    }
    let middle = leaf.middle().min(leaf.count() - 1);
    let mut right = leaf.split_off(middle);
    let (half, within) =
        if index <= middle { (&mut *leaf, index) } else { (&mut right, index - middle) };
    if half.has_capacity(entry) {
        half.insert(within, entry);
        return vec![Node::Leaf(right)];
    }
    let behind = half.split_off(within);
    let mut nodes = vec![Leaf::with(entry), behind];
    if index <= middle {
        nodes.push(right);
    } else {
        nodes.insert(0, right);
    }
    nodes.into_iter().filter(|leaf| leaf.count() > 0).map(Node::Leaf).collect()
}

/// Returns the child that holds an index, and the index within that child.
fn locate(children: &[Child], mut index: usize) -> (usize, usize) {
    for (at, child) in children.iter().enumerate() {
        if index < child.count {
            return (at, index);
        }
        index -= child.count;
    }
    unreachable!("index is out of bounds");
}

/// Returns the child for an insert before an index. At a boundary, that is the earlier child.
fn locate_gap(children: &[Child], mut index: usize) -> (usize, usize) {
    for (at, child) in children.iter().enumerate() {
        if index <= child.count {
            return (at, index);
        }
        index -= child.count;
    }
    unreachable!("insert index is out of bounds");
}

fn count(children: &[Child]) -> usize {
    children.iter().map(|child| child.count).sum()
}
