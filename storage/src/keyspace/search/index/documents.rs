//! The documents of an index: a copy-on-write mapping between their keys and small IDs.
//!
//! IDs depend on the order of insertion, so they differ between nodes and must never affect a
//! result.

use crate::keyspace::values::sequence::Sequence;

pub(crate) type Id = u32;

/// The first byte of an entry of `by_id` that is in use.
const USED: u8 = 1;

#[derive(Clone, Debug, Default)]
pub(crate) struct Documents {
    /// Each entry is a key followed by its ID, in the order of the keys.
    by_key: Sequence,
    /// The entry at an ID is [`USED`] followed by the key, or empty.
    by_id: Sequence,
    /// The IDs of the empty entries.
    free: Sequence,
}

/// Splits off the ID at the end of an entry.
pub(super) fn split(entry: &[u8]) -> (&[u8], Id) {
    let (head, id) = entry.split_last_chunk().expect("an entry ends with an ID");
    (head, Id::from_le_bytes(*id))
}

impl Documents {
    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Returns a number above all IDs.
    pub(super) fn id_end(&self) -> usize {
        self.by_id.len()
    }

    /// Counts `by_id` like `by_key`, because its empty entries depend on the history.
    pub(crate) fn footprint(&self) -> usize {
        2 * self.by_key.footprint()
    }

    pub(crate) fn id(&self, key: &[u8]) -> Option<Id> {
        Some(split(self.by_key.get(self.search(key).ok()?)?.as_bytes()).1)
    }

    pub(crate) fn key(&self, id: Id) -> &[u8] {
        &self.by_id.get(id as usize).expect("the ID is in use").as_bytes()[1..]
    }

    /// Returns all documents in the order of their keys.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], Id)> {
        self.by_key.iter().map(|entry| split(entry.as_bytes()))
    }

    /// Returns all IDs in order.
    pub(crate) fn ids(&self) -> Vec<Id> {
        let entries = self.by_id.iter().zip(0..);
        entries.filter(|(entry, _)| !entry.as_bytes().is_empty()).map(|(_, id)| id).collect()
    }

    pub(super) fn insert(&mut self, key: &[u8]) -> Id {
        let entry = [&[USED], key].concat();
        let id = if let Some(free) = self.free.get(0) {
            let (_, id) = split(free.as_bytes());
            self.free.remove(0);
            self.by_id.replace(id as usize, &entry);
            id
        } else {
            self.by_id.push(&entry);
            Id::try_from(self.len()).expect("memory ends before 2^32 documents")
        };
        let rank = self.search(key).expect_err("the key is not indexed yet");
        self.by_key.insert(rank, &[key, &id.to_le_bytes()].concat());
        id
    }

    pub(super) fn remove(&mut self, key: &[u8], id: Id) {
        self.by_key.remove(self.search(key).expect("the key is indexed"));
        self.by_id.replace(id as usize, &[]);
        self.free.push(&id.to_le_bytes());
        if self.by_key.is_empty() {
            *self = Self::default();
        }
    }

    /// Removes the documents among some sorted keys in one pass. Returns their IDs, sorted.
    pub(super) fn remove_all(&mut self, keys: &[&[u8]]) -> Vec<Id> {
        let (mut keys, mut ids) = (keys.iter().peekable(), Vec::new());
        self.by_key.remove_if(0..self.len(), |entry| {
            let (key, id) = split(entry);
            while keys.next_if(|other| **other < key).is_some() {}
            keys.next_if(|other| **other == key).inspect(|_| ids.push(id)).is_some()
        });
        ids.sort_unstable();
        for id in &ids {
            self.by_id.replace(*id as usize, &[]);
            self.free.push(&id.to_le_bytes());
        }
        if self.by_key.is_empty() {
            *self = Self::default();
        }
        ids
    }

    fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.by_key.search(|entry| split(entry).0.cmp(key))
    }
}
