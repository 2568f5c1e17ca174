//! Compaction in steps, between batches of writes.

use std::num::NonZeroUsize;
use std::ops::RangeInclusive;

use raftkv::raft::Write;
use raftkv_replica::persist::{Job, Progress, Queue, Writer};
use raftkv_storage::data_dir::DataDir;
use raftkv_storage::types::{Entry, EntryId, Index, Payload};
use raftkv_storage::wal::{SEGMENT_BYTES_MIN, Wal};
use raftkv_test_support::disk::{SimDisk, Survival};

use crate::runner::options;
use crate::script::node;

const COVERED: Index = 30;
const LAST: Index = 36;

fn append(indexes: RangeInclusive<Index>) -> Job {
    let payload = || Payload::Command(vec![1; SEGMENT_BYTES_MIN / 5].into());
    let entry = |index| Entry { id: EntryId { term: 1, index }, payload: payload() };
    let write = Write { entries: indexes.map(entry).collect(), ..Write::default() };
    Queue::default().write(write, None, Vec::new()).0.unwrap()
}

fn segments(disk: &SimDisk) -> usize {
    disk.files().iter().filter(|(path, _)| path.extension().is_some_and(|it| it == "wal")).count()
}

/// Returns a writer with twelve segments, and a queued compaction of ten.
fn start(disk: &SimDisk) -> Writer {
    let data_dir = DataDir::open(disk.place("/data"), node()).unwrap();
    let (wal, _) = Wal::open(data_dir.wal_dir(), options()).unwrap();
    let mut writer = Writer::new(data_dir, wal).with_compaction_step(NonZeroUsize::new(2).unwrap());
    writer.push(append(1..=LAST));
    writer.run().unwrap();
    assert_eq!(segments(disk), 12);
    writer.push(Job::Compact(COVERED));
    writer
}

#[test]
fn each_run_removes_a_few_segments_until_the_writer_is_idle() {
    let disk = SimDisk::new(0);
    let mut writer = start(&disk);
    for left in [10, 8, 6, 4, 2, 2] {
        assert!(!writer.is_idle());
        writer.run().unwrap();
        assert_eq!(segments(&disk), left);
    }
    assert!(writer.is_idle());
}

#[test]
fn full_disk_finishes_the_compaction_at_once() {
    let disk = SimDisk::new(0);
    let mut writer = start(&disk);
    writer.run().unwrap();
    disk.set_capacity(Some(disk.used()));
    writer.push(append(LAST + 1..=LAST + 18));
    assert!(matches!(writer.run().unwrap(), Progress::Full(_)));
    assert_eq!(segments(&disk), 2);
    assert!(matches!(writer.run().unwrap(), Progress::Written(_)));
}

#[test]
fn crash_at_any_call_keeps_the_entries_above_the_target() {
    for call in 1.. {
        let disk = SimDisk::new(call);
        let mut writer = start(&disk);
        disk.stop_at(call);
        let is_written = |index: &Index| {
            writer.push(append(*index..=*index));
            writer.run().is_ok()
        };
        let synced = (LAST + 1..=LAST + 6).take_while(is_written).last().unwrap_or(LAST);
        let has_finished = !disk.is_off();
        drop(writer);
        disk.crash(Survival::Random);
        let (_, log) = Wal::open(disk.place("/data/wal"), options()).unwrap();
        assert!(log.base.index <= COVERED, "call {call}");
        assert!(log.entries.last().unwrap().id.index >= synced, "call {call}");
        if has_finished {
            assert_eq!((log.base.index, synced), (COVERED, LAST + 6));
            break;
        }
    }
}
