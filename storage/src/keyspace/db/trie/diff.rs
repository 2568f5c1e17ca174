//! The difference between two versions of a store. It skips the nodes that they share, so its cost
//! depends on the changes, and not on the number of keys.

use std::io;

use triomphe::Arc;

use super::{Iter, Node, Store};
use crate::keyspace::db::item::Item;

/// Takes a key, and its new item unless it was removed.
type Visit<'a> = dyn FnMut(&[u8], Option<&Item>) -> io::Result<()> + 'a;

impl Store {
    /// Visits every key that has changed since `old`, and possibly others.
    pub(crate) fn diff(&self, old: &Self, visit: &mut Visit<'_>) -> io::Result<()> {
        diff(&old.root, &self.root, visit)
    }
}

fn diff(old: &Node, new: &Node, visit: &mut Visit<'_>) -> io::Result<()> {
    match (old, new) {
        (Node::Empty, Node::Empty) => return Ok(()),
        (Node::Leaf(old), Node::Leaf(new)) if Arc::ptr_eq(old, new) => return Ok(()),
        (Node::Inner(old), Node::Inner(new)) if Arc::ptr_eq(old, new) => return Ok(()),
        (Node::Inner(old), Node::Inner(new)) => {
            return old.iter().zip(new.iter()).try_for_each(|(old, new)| diff(old, new, visit));
        }
        _ => {}
    }
    let items = |node| Iter { stack: vec![std::slice::from_ref(node).iter()], leaf: [].iter() };
    let mut old = items(old).peekable();
    for item in items(new) {
        let precedes = |it: &&Item| (it.position, it.key()) < (item.position, item.key());
        while let Some(removed) = old.next_if(|it| !it.is_same(item) && precedes(it)) {
            visit(removed.key(), None)?;
        }
        if old.next_if(|it| it.is_same(item)).is_none() {
            old.next_if(|it| it.key() == item.key());
            visit(item.key(), Some(item))?;
        }
    }
    old.try_for_each(|removed| visit(removed.key(), None))
}
