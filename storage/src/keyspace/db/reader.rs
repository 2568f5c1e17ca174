//! Read access for command handlers. Look-ups hide keys that have expired in log time.

use super::cluster_state::ClusterState;
use super::item::Item;
use super::scratch::{self, SORTED};
use super::trie::Store;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::values::collection::Kind;
use crate::keyspace::values::value::{Str, Value};

/// What a command that reads is given.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    pub(crate) store: &'a Store,
    pub(crate) cluster: &'a ClusterState,
    /// The time in the log: who is alive.
    pub(crate) now: u64,
    /// The time by the clock, or in the log where that is later: how long they have to live.
    pub(crate) clock: u64,
    /// Where chance comes from.
    pub(crate) seed: u64,
}

impl<'a> Reader<'a> {
    /// Returns a key that is alive.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&'a Item> {
        self.store.get(key).filter(|item| item.is_live(self.now))
    }

    /// Returns the value of a key that must be a string if it is there.
    pub(crate) fn string(&self, key: &[u8]) -> Result<Option<Str<'a>>, Reply> {
        self.get(key).map(|item| item.value().as_str()).transpose()
    }

    /// Returns the value of a key that must be of a type of many entries if it is there.
    pub(crate) fn kind<T: Kind>(&self, key: &[u8]) -> Result<Option<&'a T>, Reply> {
        self.get(key).map(|item| item.value().as_kind()).transpose()
    }

    /// Returns how many milliseconds are left until a deadline. None are, if the clock is past it
    /// and only the log has still to say so.
    pub(crate) fn left(&self, deadline: u64) -> u64 {
        deadline.saturating_sub(self.clock)
    }

    /// Refuses a read that cannot fit. It gets twice the budget: it is never replayed.
    pub(crate) fn check_read(&self, cost: usize) -> Result<(), Reply> {
        scratch::check(cost / 2, self.cluster.working_memory())
    }

    /// Returns the number of elements in the collection at a key.
    pub(crate) fn elements(&self, key: &[u8]) -> Option<usize> {
        match self.get(key)?.value() {
            Value::Collection(collection) => Some(collection.content().len()),
            Value::Str(_) => None,
        }
    }

    /// Returns the cost of sorting and copying up to `count` elements of a key.
    pub(crate) fn sorting(&self, key: &[u8], count: usize) -> Option<usize> {
        let elements = self.elements(key)?;
        Some(count.min(elements) * (SORTED + self.get(key)?.footprint().checked_div(elements)?))
    }
}
