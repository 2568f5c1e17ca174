//! Copy-on-write counted B-tree, which holds the elements of arrays and the members of objects.
//!
//! Access, insertion and removal by position take logarithmic time, and copy only the shared nodes
//! on their path. Unlike a [`Sequence`](crate::keyspace::values::sequence::Sequence), which packs
//! byte strings, it holds values that own other trees. A small tree is one vector.

use std::collections::BTreeSet;
use std::{ptr, slice};

use triomphe::Arc;

use crate::keyspace::values::relocation::{Relocation, move_value};

/// Nodes are narrow because copying one touches the reference count of everything in it.
const LEAF_MAX: usize = 32;
const CHILDREN_MAX: usize = 16;

/// An entry of a [`Tree`].
pub(super) trait Entry: Clone {
    /// Returns the bytes that count toward the memory limit, in O(1). They are never zero.
    fn footprint(&self) -> usize;

    /// Returns the sort key, if the entries are sorted. An edit must not change it.
    fn key(&self) -> u64 {
        0
    }

    /// Moves its allocations. Progress is counted in bytes of footprint.
    fn relocate(&mut self, relocation: &mut Relocation) {
        if relocation.enter(self.footprint()) {
            relocation.pass(self.footprint());
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Tree<T> {
    len: usize,
    /// The sum of the footprints of all entries.
    footprint: usize,
    node: TreeNode<T>,
}

#[derive(Clone, Debug)]
enum TreeNode<T> {
    Leaf(Vec<T>),
    /// No child is empty, and all have the same height.
    Inner(Vec<Child<T>>),
}

/// A subtree, with copies of the figures that a search needs.
#[derive(Clone, Debug)]
struct Child<T> {
    len: usize,
    first_key: u64,
    tree: Arc<Tree<T>>,
}

impl<T: Entry> Child<T> {
    fn new(tree: Tree<T>) -> Self {
        Self { len: tree.len, first_key: tree.first_key(), tree: Arc::new(tree) }
    }

    fn edit<R>(&mut self, change: impl FnOnce(&mut Tree<T>) -> R) -> R {
        let tree = Arc::make_mut(&mut self.tree);
        let result = change(tree);
        (self.len, self.first_key) = (tree.len, tree.first_key());
        result
    }
}

/// Returns the child that holds a position, and the position in it. The end is in the last child.
fn locate<T>(children: &[Child<T>], mut position: usize) -> (usize, usize) {
    let mut number = 0;
    while number + 1 < children.len() && position >= children[number].len {
        position -= children[number].len;
        number += 1;
    }
    (number, position)
}

impl<T> Default for Tree<T> {
    fn default() -> Self {
        Self { len: 0, footprint: 0, node: TreeNode::Leaf(Vec::new()) }
    }
}

impl<T: Entry> Tree<T> {
    fn leaf(mut entries: Vec<T>) -> Self {
        entries.shrink_to_fit();
        let footprint = entries.iter().map(T::footprint).sum();
        Self { len: entries.len(), footprint, node: TreeNode::Leaf(entries) }
    }

    fn inner(mut children: Vec<Child<T>>) -> Self {
        children.shrink_to_fit();
        let len = children.iter().map(|child| child.len).sum();
        let footprint = children.iter().map(|child| child.tree.footprint).sum();
        Self { len, footprint, node: TreeNode::Inner(children) }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn footprint(&self) -> usize {
        self.footprint
    }

    fn first_key(&self) -> u64 {
        match &self.node {
            TreeNode::Leaf(entries) => entries.first().map_or(0, T::key),
            TreeNode::Inner(children) => children.first().map_or(0, |child| child.first_key),
        }
    }

    /// Returns the number of entries or children of the root, and the most that it may have.
    fn width(&self) -> (usize, usize) {
        match &self.node {
            TreeNode::Leaf(entries) => (entries.len(), LEAF_MAX),
            TreeNode::Inner(children) => (children.len(), CHILDREN_MAX),
        }
    }

    /// Returns the entries from a position to the end of its leaf.
    fn leaf_from(&self, position: usize) -> &[T] {
        match &self.node {
            TreeNode::Leaf(entries) => entries.get(position..).unwrap_or_default(),
            TreeNode::Inner(children) => {
                let (number, within) = locate(children, position);
                children[number].tree.leaf_from(within)
            }
        }
    }

    pub(super) fn get(&self, position: usize) -> Option<&T> {
        self.leaf_from(position).first()
    }

    pub(super) fn iter_from(&self, position: usize) -> Iter<'_, T> {
        Iter { tree: self, position, leaf: [].iter() }
    }

    /// Returns the entries of a sorted tree, from the first whose key is at least `key`.
    pub(super) fn seek(&self, key: u64) -> Iter<'_, T> {
        let (mut tree, mut position) = (self, 0);
        loop {
            match &tree.node {
                TreeNode::Inner(children) => {
                    let mut number = 0;
                    while children.get(number + 1).is_some_and(|next| next.first_key < key) {
                        position += children[number].len;
                        number += 1;
                    }
                    tree = &children[number].tree;
                }
                TreeNode::Leaf(entries) => {
                    let within = entries.partition_point(|entry| entry.key() < key);
                    let leaf = entries[within..].iter();
                    return Iter { tree: self, position: position + within, leaf };
                }
            }
        }
    }

    fn children(&self) -> impl Iterator<Item = &Self> {
        let children = if let TreeNode::Inner(children) = &self.node { &children[..] } else { &[] };
        children.iter().map(|child| &*child.tree)
    }

    fn height(&self) -> usize {
        self.children().next().map_or(0, |child| 1 + child.height())
    }

    /// Returns the entries of two trees in order, without visiting the subtrees that they share.
    pub(super) fn unshared(trees: [&Self; 2]) -> [impl Iterator<Item = &T>; 2] {
        let (mut levels, heights) = (trees.map(|tree| vec![tree]), trees.map(Self::height));
        for height in (0..heights[0].max(heights[1])).rev() {
            for (level, _) in levels.iter_mut().zip(heights).filter(|(_, top)| *top > height) {
                *level = level.iter().copied().flat_map(Self::children).collect();
            }
            let addresses: [BTreeSet<_>; 2] =
                levels.each_ref().map(|level| level.iter().copied().map(ptr::from_ref).collect());
            for (level, others) in levels.iter_mut().zip(addresses.iter().rev()) {
                level.retain(|tree| !others.contains(&ptr::from_ref(*tree)));
            }
        }
        levels.map(|leaves| leaves.into_iter().flat_map(|leaf| leaf.leaf_from(0)))
    }

    /// Changes the entry at a position, which must exist.
    pub(super) fn edit<R>(&mut self, position: usize, change: impl FnOnce(&mut T) -> R) -> R {
        let (before, result, after) = match &mut self.node {
            TreeNode::Leaf(entries) => {
                let entry = &mut entries[position];
                (entry.footprint(), change(entry), entry.footprint())
            }
            TreeNode::Inner(children) => {
                let (number, within) = locate(children, position);
                let tree = Arc::make_mut(&mut children[number].tree);
                (tree.footprint, tree.edit(within, change), tree.footprint)
            }
        };
        self.footprint = self.footprint - before + after;
        result
    }

    /// Inserts an entry before a position, which is at most the length.
    pub(super) fn insert(&mut self, position: usize, entry: T) {
        let is_append = position == self.len;
        self.insert_below(position, entry, is_append);
        if let Some(upper) = self.split(is_append) {
            *self = Self::inner(vec![Child::new(std::mem::take(self)), Child::new(upper)]);
        }
    }

    /// As [`Tree::insert`], but may leave the root too wide.
    fn insert_below(&mut self, position: usize, entry: T, is_append: bool) {
        self.len += 1;
        self.footprint += entry.footprint();
        match &mut self.node {
            TreeNode::Leaf(entries) => {
                if entries.len() == entries.capacity() {
                    entries.reserve_exact(4);
                }
                entries.insert(position, entry);
            }
            TreeNode::Inner(children) => {
                let (number, within) = locate(children, position);
                let upper = children[number].edit(|tree| {
                    tree.insert_below(within, entry, is_append);
                    tree.split(is_append)
                });
                if let Some(upper) = upper {
                    children.insert(number + 1, Child::new(upper));
                }
            }
        }
    }

    /// Splits off the upper part of a root that is too wide. Appends leave full nodes behind.
    fn split(&mut self, is_append: bool) -> Option<Self> {
        let (width, width_max) = self.width();
        if width <= width_max {
            return None;
        }
        let kept = if is_append { width_max } else { width / 2 };
        let upper = match &mut self.node {
            TreeNode::Leaf(entries) => Self::leaf(entries.split_off(kept)),
            TreeNode::Inner(children) => Self::inner(children.split_off(kept)),
        };
        self.len -= upper.len;
        self.footprint -= upper.footprint;
        self.shrink();
        Some(upper)
    }

    /// Removes the entry at a position, which must exist.
    pub(super) fn remove(&mut self, position: usize) -> T {
        let entry = self.remove_below(position);
        while let TreeNode::Inner(children) = &mut self.node
            && children.len() <= 1
        {
            *self = children.pop().map(|only| Arc::unwrap_or_clone(only.tree)).unwrap_or_default();
        }
        entry
    }

    fn remove_below(&mut self, position: usize) -> T {
        let entry = match &mut self.node {
            TreeNode::Leaf(entries) => {
                let entry = entries.remove(position);
                if entries.len() < entries.capacity() / 2 {
                    entries.shrink_to_fit();
                }
                entry
            }
            TreeNode::Inner(children) => {
                let (number, within) = locate(children, position);
                let entry = children[number].edit(|tree| tree.remove_below(within));
                Self::rebalance(children, number);
                entry
            }
        };
        self.len -= 1;
        self.footprint -= entry.footprint();
        entry
    }

    /// Removes a child that has become empty, or joins a narrow one with a neighbour.
    fn rebalance(children: &mut Vec<Child<T>>, number: usize) {
        let (width, width_max) = children[number].tree.width();
        if width == 0 {
            children.remove(number);
        } else if width < width_max / 4 && children.len() > 1 {
            let lower = number.saturating_sub(1);
            let upper = Arc::unwrap_or_clone(children.remove(lower + 1).tree);
            let rest = children[lower].edit(|tree| {
                tree.append(upper);
                tree.split(false)
            });
            if let Some(rest) = rest {
                children.insert(lower + 1, Child::new(rest));
            }
        }
    }

    fn append(&mut self, upper: Self) {
        self.len += upper.len;
        self.footprint += upper.footprint;
        match (&mut self.node, upper.node) {
            (TreeNode::Leaf(entries), TreeNode::Leaf(more)) => entries.extend(more),
            (TreeNode::Inner(children), TreeNode::Inner(more)) => children.extend(more),
            _ => unreachable!("neighbours have the same height"),
        }
    }

    /// Frees the spare capacity of the root.
    pub(super) fn shrink(&mut self) {
        match &mut self.node {
            TreeNode::Leaf(entries) => entries.shrink_to_fit(),
            TreeNode::Inner(children) => children.shrink_to_fit(),
        }
    }

    /// Moves its allocations; see [`Entry::relocate`].
    pub(super) fn relocate(&mut self, relocation: &mut Relocation) {
        if !relocation.enter(self.footprint) {
            return;
        }
        let is_new = relocation.is_caught_up();
        match &mut self.node {
            TreeNode::Leaf(entries) => {
                if is_new {
                    move_entries(entries);
                }
                entries.iter_mut().for_each(|entry| entry.relocate(relocation));
                // Charged last, so that even the smallest step passes an entry.
                relocation.charge(size_of_val(&entries[..]));
            }
            TreeNode::Inner(children) => {
                if is_new {
                    move_entries(children);
                }
                for child in children {
                    let footprint = child.tree.footprint;
                    if let Some(tree) = enter(&mut child.tree, footprint, relocation) {
                        tree.relocate(relocation);
                    }
                }
            }
        }
    }
}

fn move_entries<T>(entries: &mut Vec<T>) {
    let mut moved = Vec::with_capacity(entries.len());
    moved.append(entries);
    *entries = moved;
}

/// Moves an allocation, and returns its content if that is to be relocated in this step.
pub(super) fn enter<'a, T: Default>(
    shared: &'a mut Arc<T>,
    footprint: usize,
    relocation: &mut Relocation,
) -> Option<&'a mut T> {
    if !relocation.enter(footprint) {
        return None;
    }
    if relocation.is_caught_up() {
        move_value(shared);
    }
    let content = Arc::get_mut(shared);
    if content.is_none() {
        relocation.pass(footprint);
    }
    content
}

impl<T: Entry> FromIterator<T> for Tree<T> {
    fn from_iter<I: IntoIterator<Item = T>>(entries: I) -> Self {
        let mut entries = entries.into_iter().fuse();
        let mut next_leaf = || Self::leaf(entries.by_ref().take(LEAF_MAX).collect());
        let (first, mut next) = (next_leaf(), next_leaf());
        if next.len == 0 {
            return first;
        }
        let mut level = vec![Child::new(first)];
        while next.len > 0 {
            level.push(Child::new(std::mem::replace(&mut next, next_leaf())));
        }
        while level.len() > CHILDREN_MAX {
            let parent = |children: &[Child<T>]| Child::new(Self::inner(children.to_vec()));
            level = level.chunks(CHILDREN_MAX).map(parent).collect();
        }
        Self::inner(level)
    }
}

/// An iterator over a [`Tree`]. It descends from the root once per leaf.
pub(super) struct Iter<'a, T> {
    tree: &'a Tree<T>,
    /// The position of the next entry.
    pub(super) position: usize,
    leaf: slice::Iter<'a, T>,
}

impl<'a, T: Entry> Iterator for Iter<'a, T> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        if self.leaf.len() == 0 {
            self.leaf = self.tree.leaf_from(self.position).iter();
        }
        self.leaf.next().inspect(|_| self.position += 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftkv_types::random::SplitMix64;

    impl Entry for u64 {
        fn footprint(&self) -> usize {
            1 + *self as usize
        }

        fn key(&self) -> u64 {
            *self
        }
    }

    fn unshared_entries(tree: &Tree<u64>) -> usize {
        let TreeNode::Inner(children) = &tree.node else { return tree.len };
        let unshared = children.iter().filter(|child| child.tree.is_unique());
        children.len() + unshared.map(|child| unshared_entries(&child.tree)).sum::<usize>()
    }

    #[test]
    fn sorted_tree_and_its_clones_match_a_vector() {
        let mut model: Vec<u64> = (0..700).collect();
        let mut tree: Tree<u64> = model.iter().copied().collect();
        let (mut random, mut clones) = (SplitMix64::new(7), Vec::new());
        for step in 0..24_000 {
            let key = random.next_u64() % 800;
            let position = model.partition_point(|other| *other < key);
            assert_eq!(tree.seek(key).position, position);
            assert_eq!(tree.seek(key).next(), model.get(position));
            // The tree grows to three levels and is emptied again, twice.
            if step % 12_000 < 5000 {
                let (position, key) = match step % 3 {
                    0 => (model.len(), 800),
                    _ => (position, key),
                };
                tree.insert(position, key);
                model.insert(position, key);
            } else if !model.is_empty() {
                let position = position.min(model.len() - 1);
                assert_eq!(tree.remove(position), model.remove(position));
            }
            if step % 500 == 0 {
                clones.push((tree.clone(), model.clone()));
            }
        }
        for (tree, model) in clones {
            assert!(tree.iter_from(0).eq(&model));
            assert_eq!(tree.len(), model.len());
            assert_eq!(tree.footprint(), model.iter().map(Entry::footprint).sum::<usize>());
        }
    }

    #[test]
    fn edit_after_a_clone_copies_one_path() {
        let mut tree: Tree<u64> = (0..100_000).collect();
        let clone = tree.clone();
        tree.edit(54_321, |entry| *entry = 0);
        assert!(unshared_entries(&tree) <= LEAF_MAX + 3 * CHILDREN_MAX);
        assert_eq!((clone.get(54_321), tree.get(54_321)), (Some(&54_321), Some(&0)));
        assert_eq!(clone.footprint() - tree.footprint(), 54_321);
    }
}
