//! Fuzz target for command execution. Two replicas apply the same entries, and one is restored from
//! a snapshot midway. Their replies, digests and bytes must match, and no view may see a later
//! write.

use bytes::Bytes;
use raftkv_storage::keyspace::command::{Batch, EntryHeader, is_valid};
use raftkv_storage::keyspace::{Keyspace, View};

use super::common::bytes_of;
use super::input::Input;
use super::replicas::Replicas;
use super::requests::{self, LEVEL_3, LEVEL_4, LEVEL_5};

/// The same state twice, by different ways.
#[derive(Default)]
struct Twins {
    straight: Keyspace,
    restored: Keyspace,
    index: u64,
    time_ms: u64,
    /// Views, and what they held when they were taken.
    views: Vec<(View, Vec<u8>)>,
}

/// Plays one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let (mut twins, mut replicas) = (Twins::default(), Replicas::default());
    while !input.is_empty() {
        let choice = input.byte();
        match choice % 8 {
            0 => twins.restore(),
            1 => twins.look(),
            2 => {
                let payload = Bytes::copy_from_slice(input.bytes());
                if is_valid(&payload) {
                    twins.apply(&payload);
                }
            }
            _ => {
                let stamp = twins.stamp(&mut input);
                let batch = match choice {
                    LEVEL_3 => requests::level_3(&mut input, &twins.straight, stamp),
                    LEVEL_4 => requests::level_4(&mut input, &twins.straight, stamp),
                    LEVEL_5 => requests::level_5(&mut input, &twins.straight, stamp),
                    _ => requests::batch(&mut input),
                };
                replicas.send(&batch);
                twins.execute(batch, stamp);
            }
        }
    }
    twins.end();
    replicas.finish();
}

impl Twins {
    fn stamp(&mut self, input: &mut Input<'_>) -> EntryHeader {
        let more = input.number();
        self.time_ms = self.time_ms.saturating_add(more);
        EntryHeader::new(self.time_ms, u64::from(input.byte()))
    }

    fn execute(&mut self, batch: Batch, stamp: EntryHeader) {
        let (reads, payload) = batch.into_parts(stamp);
        let replies = self.straight.read(&reads, stamp.time_ms);
        assert_eq!(self.restored.read(&reads, stamp.time_ms), replies);
        assert_eq!(self.restored.view().read(&reads, stamp.time_ms), replies);
        if let Some(payload) = payload {
            self.apply(&payload);
        }
    }

    fn apply(&mut self, payload: &Bytes) {
        self.index += 1;
        let replies = self.straight.apply(self.index, payload);
        assert_eq!(self.restored.apply(self.index, payload), replies);
        while self.straight.take_garbage().is_some() {}
        self.compare();
    }

    fn compare(&self) {
        let (straight, restored) = (&self.straight, &self.restored);
        assert_eq!(straight.view().digest(), restored.view().digest());
        assert_eq!(straight.view().len(), restored.view().len());
        assert_eq!(straight.view().expiring(), restored.view().expiring());
        assert_eq!(straight.next_deadline(), restored.next_deadline());
        assert_eq!(straight.time_ms(), restored.time_ms());
        assert_eq!(straight.used_memory(), restored.used_memory());
        assert_eq!(straight.applied(), restored.applied());
    }

    fn restore(&mut self) {
        let bytes = bytes_of(&self.restored.view());
        let mut rest = &bytes[..];
        self.restored = Keyspace::read_from(&mut rest).expect("a snapshot can be read");
        assert!(rest.is_empty());
        self.compare();
    }

    /// Takes views of both; of a few at most, for all are kept.
    fn look(&mut self) {
        if self.views.len() < 8 {
            for view in [self.straight.view(), self.restored.view()] {
                let bytes = bytes_of(&view);
                self.views.push((view, bytes));
            }
        }
    }

    fn end(&self) {
        assert_eq!(bytes_of(&self.straight.view()), bytes_of(&self.restored.view()));
        for (view, bytes) in &self.views {
            assert!(bytes_of(view) == *bytes, "a view changes when the keyspace does");
        }
    }
}
