//! A cluster's history without the cluster: its entries, and its state after each of them.

use std::ops::RangeInclusive;
use std::sync::Arc;

use raftkv_archive::{Archive, Base, Error, Folder, Keys, LogWriter, Replayed, Target};
use raftkv_replica::persist::backup::Origin;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader};
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, View};
use raftkv_storage::types::{
    ClusterId, Configuration, Entry, EntryId, Index, Payload, SnapshotMeta,
};
use raftkv_test_replicas::{batch, node};
use raftkv_test_support::process::assert_says;
use raftkv_test_support::random::Random;

use crate::faulty_store::FaultyStore;

/// 2027-01-15T08:00:00Z.
pub(crate) const START_MS: u64 = 1_800_000_000_000;

/// Returns the time of an entry, while nothing has set the clock.
pub(crate) fn time_of(index: Index) -> u64 {
    START_MS + index * 1_000
}

pub(crate) fn keys(byte: u8) -> Keys {
    Keys::parse(&[byte; 32]).unwrap()
}

/// Returns bytes that do not compress.
pub(crate) fn noise(length: usize) -> Vec<u8> {
    let mut random = Random(length as u64);
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        bytes.extend_from_slice(&random.next().to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

pub(crate) struct History {
    pub(crate) folder: Folder,
    pub(crate) writer: LogWriter,
    /// The leader's clock. It advances by a second with each entry.
    pub(crate) clock_ms: u64,
    keyspace: Keyspace,
    entries: Vec<Entry>,
    /// The state and the log time after each entry.
    states: Vec<(View, u64)>,
}

impl History {
    /// Begins with a configuration at index 1. Stores nothing.
    pub(crate) fn new(archive: &Archive, cluster: u128) -> Self {
        let folder = archive.cluster(ClusterId(cluster));
        let (writer, keyspace) = (folder.log_writer().unwrap(), Keyspace::default());
        let (entries, states) = (Vec::new(), Vec::new());
        let mut history = Self { folder, writer, clock_ms: START_MS, keyspace, entries, states };
        history.append(Payload::Configuration(history.configuration()));
        history
    }

    /// Returns an encrypted store, and a history of `last` entries that are not yet stored.
    pub(crate) fn in_memory(last: Index) -> (FaultyStore, Self) {
        let store = FaultyStore::default();
        let mut history = Self::new(&Archive::in_store(Arc::new(store.clone()), keys(1)), 7);
        history.grow_to(last);
        (store, history)
    }

    pub(crate) fn configuration(&self) -> Configuration {
        let founders = Configuration::bootstrap([node("A"), node("B")]);
        Configuration { cluster: Some(self.folder.id()), learners: [node("C")].into(), ..founders }
    }

    pub(crate) fn last(&self) -> Index {
        self.entries.len() as Index
    }

    fn append(&mut self, payload: Payload) -> Index {
        let id = EntryId { term: 1 + self.last() / 10, index: self.last() + 1 };
        if let Payload::Command(bytes) = &payload {
            self.keyspace.apply(id.index, bytes);
        }
        self.clock_ms += 1_000;
        self.entries.push(Entry { id, payload });
        self.states.push((self.keyspace.view(), self.keyspace.time_ms()));
        id.index
    }

    pub(crate) fn commit(&mut self, batch: Batch) -> Index {
        let header = EntryHeader::new(self.clock_ms + 1_000, self.last() * 7_919);
        self.append(Payload::Command(batch.into_parts(header).1.unwrap()))
    }

    /// Commits commands that are separated by semicolons, as one entry.
    pub(crate) fn run(&mut self, commands: &str) -> Index {
        self.commit(batch(commands))
    }

    /// Adds writes that depend on the time, the seed and the feature level, which entry 25 raises.
    pub(crate) fn grow_to(&mut self, last: Index) {
        for index in self.last() + 1..=last {
            match index % 50 {
                13 => self.append(Payload::Noop),
                17 => self.append(Payload::Configuration(self.configuration())),
                25 => self.commit(AdminEntry::Upgrade(FeatureLevel::LATEST).batch()),
                key => self.run(&format!(
                    "INCR count; SET k{key} {index} EX 7; SADD s a{key} b{key}; SPOP s; SELECT 3; \
                     HSET h f{key} v; SETRANGE r {key} x"
                )),
            };
        }
    }

    pub(crate) fn entries(&self, range: RangeInclusive<Index>) -> Vec<Entry> {
        self.entries[*range.start() as usize - 1..*range.end() as usize].to_vec()
    }

    pub(crate) fn digest(&self, index: Index) -> u128 {
        self.states[index as usize - 1].0.digest()
    }

    pub(crate) fn origin(&self, index: Index) -> (Origin, View) {
        let (view, time_ms) = self.states[index as usize - 1].clone();
        let last = self.entries[index as usize - 1].id;
        let meta = SnapshotMeta { last, configuration: self.configuration() };
        let created_ms = time_ms.max(time_of(1));
        (Origin { meta, created_ms, is_stale: false, unapplied: 0 }, view)
    }

    pub(crate) fn try_base(&self, index: Index) -> Result<Base, Error> {
        let (origin, view) = self.origin(index);
        self.folder.put_base(&origin, view, 0)
    }

    pub(crate) fn put_bases(&self, indexes: &[Index]) {
        indexes.iter().for_each(|index| _ = self.try_base(*index).unwrap());
    }

    /// Stores a range in chunks of `size` entries.
    pub(crate) fn put_log(&mut self, range: RangeInclusive<Index>, size: usize) {
        for chunk in self.entries(range).chunks(size) {
            self.writer.put_chunk(chunk, self.keyspace.cluster().clock_offset_ms).unwrap();
        }
    }

    pub(crate) fn change_leader(&mut self) {
        self.writer = self.folder.log_writer().unwrap();
    }

    pub(crate) fn replay(&self, target: Target) -> Result<Replayed, Error> {
        self.folder.catalog()?.replay(target, &mut |_| true)
    }

    #[track_caller]
    pub(crate) fn assert_restores(&self, target: Target, index: Index) -> Replayed {
        let replayed = self.replay(target).unwrap();
        assert_eq!(replayed.meta, self.origin(index).0.meta, "{target}");
        assert_eq!(replayed.keyspace.view().digest(), self.digest(index), "{target}");
        replayed
    }

    /// Checks the cause that an error names, and that its nearest valid point can be restored.
    #[track_caller]
    pub(crate) fn assert_refuses(&self, target: Target, cause: &str, nearest: Index) {
        let error = self.replay(target).map(drop).unwrap_err().to_string();
        assert_says(&error, cause);
        assert!(error.ends_with(&format!("use --to-index {nearest}")), "{error}");
        self.assert_restores(Target::Index(nearest), nearest);
    }

    pub(crate) fn problems(&self) -> Vec<String> {
        self.folder.catalog().unwrap().verify(0, &mut |_| true).unwrap().problems
    }
}
