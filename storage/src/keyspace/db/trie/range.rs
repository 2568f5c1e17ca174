//! A copy-on-write view of one range of positions. Writes outside the range copy nothing.

use std::fmt;
use std::ops::Range;

use super::prefetch::prefetch_records;
use super::{FANOUT_BITS, Leaves, Node, Store};
use crate::keyspace::db::item::Item;
use crate::keyspace::primitives::hash;

/// The items of a store in a range of positions, as they were at one moment.
pub(crate) struct RangeView {
    pub(crate) positions: Range<u64>,
    /// The subtrees that overlap the range. Only leaves can reach beyond it.
    nodes: Vec<Node>,
}

impl RangeView {
    /// Takes time in proportion to the depth of the trie, whatever the number of items.
    pub(crate) fn new(store: &Store, positions: Range<u64>) -> Self {
        let mut view = Self { positions, nodes: Vec::new() };
        view.share(&store.root, 0, hash::BITS);
        view
    }

    /// Shares the part of a node that is in the range. The node spans `2^bits` positions.
    fn share(&mut self, node: &Node, start: u64, bits: u32) {
        let end = start + (1 << bits);
        if end <= self.positions.start || self.positions.end <= start {
            return;
        }
        match node {
            Node::Inner(children) if start < self.positions.start || self.positions.end < end => {
                let bits = bits - FANOUT_BITS;
                for (number, child) in (0..).zip(children.iter()) {
                    self.share(child, start + (number << bits), bits);
                }
            }
            _ => self.nodes.push(node.clone()),
        }
    }

    /// Visits the items in no particular order, and releases each leaf after its visit.
    pub(crate) fn visit(self, mut visit: impl FnMut(&Item)) {
        for leaf in (Leaves { rest: self.nodes }) {
            prefetch_records(&leaf);
            leaf.iter().filter(|item| self.positions.contains(&item.position)).for_each(&mut visit);
        }
    }
}

impl fmt::Debug for RangeView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "positions {:?}", self.positions)
    }
}
