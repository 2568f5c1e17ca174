//! Sequence iterators, and zero-copy sharing of entries with replies.

use std::ops::Range;
use std::slice;

use bytes::Bytes;
use triomphe::Arc;

use super::leaf::{Leaf, Ranges};
use super::node::{Child, Node};

/// An entry, with the leaf buffer that holds it.
#[derive(Clone, Debug)]
pub(crate) struct Piece<'a> {
    leaf: &'a Leaf,
    range: Range<usize>,
}

impl<'a> Piece<'a> {
    pub(super) fn new(leaf: &'a Leaf, range: Range<usize>) -> Self {
        Self { leaf, range }
    }

    /// Returns a part of the entry.
    #[inline]
    pub(crate) fn part(&self, part: Range<usize>) -> Self {
        Self { leaf: self.leaf, range: self.range.start + part.start..self.range.start + part.end }
    }

    /// Returns the entry.
    #[inline]
    pub(crate) fn as_bytes(&self) -> &'a [u8] {
        &self.leaf.bytes()[self.range.clone()]
    }
}

/// Turns entries into [`Bytes`] without copying. Consecutive entries of a leaf share one handle on
/// its buffer.
#[derive(Debug, Default)]
pub(crate) struct Sharer {
    last: Option<(Arc<Vec<u8>>, Bytes)>,
}

/// The buffer of a leaf.
struct Owner(Arc<Vec<u8>>);

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Sharer {
    /// Returns a slice of an entry that can outlive the sequence.
    pub(crate) fn share(&mut self, piece: &Piece<'_>, part: Range<usize>) -> Bytes {
        let memory = piece.leaf.bytes();
        let start = piece.range.start;
        let part = start + part.start..start + part.end;
        match &self.last {
            Some((last, bytes)) if Arc::ptr_eq(last, memory) => bytes.slice(part),
            _ => {
                let bytes = Bytes::from_owner(Owner(memory.clone()));
                let shared = bytes.slice(part);
                self.last = Some((memory.clone(), bytes));
                shared
            }
        }
    }
}

/// A forward iterator over entries.
#[derive(Debug)]
pub(crate) struct Forward<'a> {
    stack: Vec<slice::Iter<'a, Child>>,
    leaf: Option<(&'a Leaf, Ranges<'a>)>,
    /// The number of remaining entries, so that a large reply is allocated once.
    left: usize,
}

impl<'a> Forward<'a> {
    pub(super) fn new(root: &'a Node, len: usize, mut index: usize) -> Self {
        let mut walk = Self { stack: Vec::new(), leaf: None, left: len.saturating_sub(index) };
        if index >= len {
            return walk;
        }
        let mut node = root;
        while let Node::Inner(children) = node {
            let mut rest = children.iter();
            node = loop {
                let Some(child) = rest.next() else { return walk };
                if index < child.count {
                    break &child.node;
                }
                index -= child.count;
            };
            walk.stack.push(rest);
        }
        if let Node::Leaf(leaf) = node {
            walk.leaf = Some((leaf, leaf.ranges_from(index)));
        }
        walk
    }

    /// Visits the next `count` entries. It is faster than a call of `next` for each.
    #[inline]
    pub(crate) fn visit(mut self, mut count: usize, mut each: impl FnMut(&'a [u8])) {
        while count > 0
            && let Some(Piece { leaf, mut range }) = self.next()
            && let Some((_, ranges)) = &mut self.leaf
        {
            let bytes = &leaf.bytes()[..];
            loop {
                each(&bytes[range]);
                count -= 1;
                let Some(next) = ranges.next().filter(|_| count > 0) else { break };
                range = next;
            }
        }
    }

    /// Descends to the first leaf below a node.
    fn enter(&mut self, mut node: &'a Node) {
        loop {
            match node {
                Node::Leaf(leaf) => {
                    self.leaf = Some((leaf, leaf.ranges()));
                    return;
                }
                Node::Inner(children) => {
                    let mut rest = children.iter();
                    let Some(first) = rest.next() else { return };
                    self.stack.push(rest);
                    node = &first.node;
                }
            }
        }
    }
}

impl<'a> Iterator for Forward<'a> {
    type Item = Piece<'a>;

    #[inline]
    fn next(&mut self) -> Option<Piece<'a>> {
        loop {
            let (leaf, ranges) = self.leaf.as_mut()?;
            if let Some(range) = ranges.next() {
                self.left -= 1;
                return Some(Piece::new(leaf, range));
            }
            self.leaf = None;
            while let Some(rest) = self.stack.last_mut() {
                match rest.next() {
                    Some(child) => {
                        self.enter(&child.node);
                        break;
                    }
                    None => drop(self.stack.pop()),
                }
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

/// A reverse iterator over entries.
#[derive(Debug)]
pub(crate) struct Backward<'a> {
    root: &'a Node,
    /// The number of remaining entries.
    left: usize,
    leaf: Option<&'a Leaf>,
    /// The remaining entries of the current leaf, in order.
    ranges: Vec<Range<usize>>,
}

impl<'a> Backward<'a> {
    pub(super) fn new(root: &'a Node, len: usize, index: usize) -> Self {
        Self { root, left: index.min(len), leaf: None, ranges: Vec::new() }
    }
}

impl<'a> Iterator for Backward<'a> {
    type Item = Piece<'a>;

    fn next(&mut self) -> Option<Piece<'a>> {
        if self.ranges.is_empty() {
            let (leaf, within) = self.root.find(self.left.checked_sub(1)?);
            self.leaf = Some(leaf);
            self.ranges.reserve(within + 1);
            self.ranges.extend(leaf.ranges().take(within + 1));
        }
        self.left -= 1;
        let range = self.ranges.pop()?;
        Some(Piece::new(self.leaf?, range))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}
