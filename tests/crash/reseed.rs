//! Crashes and I/O errors at every disk call of a restore and of a forced recovery. Neither may
//! leave a directory that starts with part of the data.

use std::collections::BTreeSet;
use std::io::Cursor;
use std::path::Path;

use raftkv_replica::persist::backup::{Backup, Origin};
use raftkv_replica::persist::forced_recovery::ForcedRecovery;
use raftkv_replica::persist::new_cluster::NewCluster;
use raftkv_replica::persist::{backup, write_snapshot};
use raftkv_storage::Error;
use raftkv_storage::data_dir::{DataDir, Survivor};
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::command::{Batch, EntryHeader, lookup};
use raftkv_storage::types::{
    ClusterId, Configuration, Entry, EntryId, HardState, Payload, SnapshotMeta,
};
use raftkv_storage::wal::Record;
use raftkv_test_support::disk::{SimDisk, Survival};
use rustix::io::Errno;

use crate::runner::{DATA, recover};
use crate::script::{CLUSTER, configuration, keyspace, node};

const SNAPSHOT: EntryId = EntryId { term: 2, index: 40 };
const NEW: NewCluster = NewCluster { id: ClusterId(7), wall_ms: 1_800_000_000_000 };

fn backup_file() -> Vec<u8> {
    let meta = SnapshotMeta { last: SNAPSHOT, configuration: configuration() };
    let origin = Origin { meta, created_ms: 1, is_stale: false, unapplied: 0 };
    let mut file = Vec::new();
    let sink = |chunk| {
        file.extend(chunk);
        Ok(())
    };
    backup::write(&origin, keyspace(SNAPSHOT).view(), sink).unwrap();
    file
}

fn restore(disk: &SimDisk, file: &[u8]) -> Result<EntryId, Error> {
    let backup = Backup::open(Path::new("backup"), Cursor::new(file.to_vec()))?;
    backup.create(&disk.place(DATA), node(), NEW, false)
}

/// Returns a stopped node. Its log ends with a write and an uncommitted joint configuration.
fn survivor(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    let mut opened = recover(&disk).unwrap();
    let meta = SnapshotMeta { last: SNAPSHOT, configuration: configuration() };
    write_snapshot(opened.data_dir.snapshot_dir(), &meta, keyspace(SNAPSHOT).view(), |_| ())
        .unwrap();
    let mut batch = Batch::new();
    batch.push(lookup(b"SET").unwrap(), &[b"logged", b"value"]);
    let ids = |names: &str| names.split(' ').map(|name| name.parse().unwrap()).collect();
    let (voters, outgoing, learners) = (ids("A B C"), ids("A B"), ids("D"));
    let entry = |index, payload| Entry { id: EntryId { term: 2, index }, payload };
    let write = entry(41, Payload::Command(batch.into_parts(EntryHeader::new(2, 1)).1.unwrap()));
    let joint = Configuration { voters, outgoing, learners, ..configuration() };
    let change = entry(42, Payload::Configuration(joint));
    let hard_state = Record::HardState(HardState { term: 2, vote: None });
    let records =
        [hard_state, Record::Reset(SNAPSHOT), Record::Entry(&write), Record::Entry(&change)];
    opened.wal.append(&records).and_then(|()| opened.wal.sync()).unwrap();
    opened.data_dir.record_identity(Some(CLUSTER)).unwrap();
    drop(opened);
    disk.crash(Survival::LoseAll);
    disk
}

fn force_recovery(disk: &SimDisk) -> Result<EntryId, Error> {
    ForcedRecovery::prepare(Survivor::open(disk.place(DATA), true)?, u64::MAX, &mut |_| {})?
        .commit(NEW)
}

/// The state in which a node starts.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Start {
    Refused,
    Empty,
    OldCluster { keys: usize, last: EntryId },
    NewCluster { keys: usize },
}

fn start(disk: &SimDisk) -> Start {
    let opened = match recover(disk) {
        Ok(opened) => opened,
        Err(error) if error.to_string().contains("run 'raftkv restore' again") => {
            return Start::Refused;
        }
        Err(error) => panic!("the node does not start: {error}"),
    };
    let (keys, log) = (opened.keyspace.view().len(), &opened.recovered);
    let last = log.entries.last().map_or(log.base, |entry| entry.id);
    match opened.data_dir.cluster() {
        None if keys == 0 && last.index == 0 => Start::Empty,
        Some(CLUSTER) => Start::OldCluster { keys, last },
        cluster => {
            let meta = log.snapshot.as_ref().unwrap();
            let alone = Configuration { cluster, ..Configuration::bootstrap([node()]) };
            assert_eq!((cluster, &meta.configuration, meta.last), (Some(NEW.id), &alone, last));
            assert!(last.index > 1 << 40 && log.hard_state.term >= last.term, "{last}");
            Start::NewCluster { keys }
        }
    }
}

/// Runs `action` with a crash or an I/O error at each of its calls. Passes each resulting disk to
/// `check`, together with whether the action succeeded.
fn with_each_fault(
    prepare: impl Fn(u64) -> SimDisk,
    action: impl Fn(&SimDisk) -> Result<EntryId, Error>,
    mut check: impl FnMut(&SimDisk, bool),
) {
    let disk = prepare(0);
    let before = (disk.calls(), disk.fallible_calls());
    action(&disk).unwrap();
    let mut run = |call, survival, inject: &dyn Fn(&SimDisk)| {
        let disk = prepare(call);
        inject(&disk);
        let is_done = action(&disk).is_ok();
        disk.stop_never();
        disk.heal();
        disk.crash(survival);
        check(&disk, is_done);
    };
    for survival in [Survival::LoseAll, Survival::KeepAll, Survival::Random] {
        for call in 1..=disk.calls() - before.0 + 1 {
            run(call, survival, &|disk| disk.stop_at(call));
            run(call, survival, &|disk| disk.stop_within(call));
        }
        for call in 1..=disk.fallible_calls() - before.1 {
            run(call, survival, &|disk| disk.fail_at(call, Errno::IO));
        }
    }
}

#[test]
fn interrupted_restore_is_complete_or_can_be_repeated() {
    let (file, restored) = (backup_file(), Start::NewCluster { keys: 1 });
    let mut seen = BTreeSet::new();
    let check = |disk: &SimDisk, is_done: bool| {
        let crashed = disk.clone_state();
        let found = start(disk);
        assert!(found == restored || !is_done, "{found:?} after a successful restore");
        if found != restored {
            disk.restore(&crashed);
            restore(disk, &file).unwrap();
            assert_eq!(start(disk), restored);
        }
        seen.insert(found);
    };
    with_each_fault(SimDisk::new, |disk| restore(disk, &file), check);
    assert_eq!(seen, [Start::Refused, Start::Empty, restored].into());
}

#[test]
fn interrupted_recovery_leaves_the_old_node_or_the_new_cluster() {
    let old = Start::OldCluster { keys: 1, last: EntryId { term: 2, index: 42 } };
    let (recovered, mut seen) = (Start::NewCluster { keys: 2 }, BTreeSet::new());
    with_each_fault(survivor, force_recovery, |disk, is_done| {
        let crashed = disk.clone_state();
        let found = start(disk);
        assert!(found == recovered || !is_done, "{found:?} after a successful recovery");
        seen.insert(found);
        disk.restore(&crashed);
        force_recovery(disk).unwrap();
        assert_eq!(start(disk), recovered);
    });
    assert_eq!(seen, [old, recovered].into());
}

#[test]
fn every_truncation_and_changed_byte_of_a_backup_is_refused() {
    let file = backup_file();
    let truncated = (0..file.len()).map(|end| file[..end].to_vec());
    let changed = (0..file.len()).map(|offset| {
        let mut file = file.clone();
        file[offset] ^= 0x10;
        file
    });
    for damaged in truncated.chain(changed).chain([[&file[..], b"\n"].concat()]) {
        let disk = SimDisk::new(0);
        assert!(restore(&disk, &damaged).is_err());
        assert!(!disk.place(DATA).is_present().unwrap());
        let backup = Backup::open(Path::new("backup"), Cursor::new(damaged));
        assert!(backup.and_then(Backup::verify).is_err());
    }
}

#[test]
fn interrupted_move_aside_can_be_repeated_and_keeps_the_old_log() {
    let move_aside = |disk: &SimDisk| {
        let mut dir = DataDir::open(disk.place(DATA), node())?;
        if dir.cluster() == Some(CLUSTER) {
            dir.move_aside(NEW.id)?;
        }
        Ok::<_, Error>(())
    };
    let disk = survivor(0);
    let before = disk.calls();
    move_aside(&disk).unwrap();
    // `Survival::Random` tears a rename between directories, which a journal keeps atomic.
    let survivals = |call| [Survival::LoseAll, Survival::KeepAll].map(|it| (call, it));
    for (call, survival) in (1..=disk.calls() - before + 1).flat_map(survivals) {
        let disk = &survivor(call);
        disk.stop_at(call);
        let _ = move_aside(disk);
        disk.stop_never();
        disk.crash(survival);
        move_aside(disk).unwrap();
        let new = recover(disk).unwrap();
        assert_eq!(new.data_dir.cluster(), Some(NEW.id));
        assert!(new.recovered.is_recovering && new.recovered.snapshot.is_none());
        let aside = disk.place(DATA).join(format!("superseded-{CLUSTER}"));
        let old =
            ForcedRecovery::prepare(Survivor::open(aside, false).unwrap(), u64::MAX, &mut |_| {})
                .unwrap();
        assert_eq!((old.last.index, old.view.len()), (42, 2));
    }
}

#[test]
fn promotion_raises_an_old_level_only_as_far_as_the_previous_release_supports() {
    let disk = survivor(0);
    let survivor = Survivor::open(disk.place(DATA), true).unwrap();
    let mut recovery = ForcedRecovery::prepare(survivor, u64::MAX, &mut |_| {}).unwrap();
    assert!(recovery.view.cluster().level < FeatureLevel::PREVIOUS);
    (recovery.fences, recovery.promotes_site) = (true, true);
    recovery.commit(NEW).unwrap();
    assert_eq!(recover(&disk).unwrap().keyspace.cluster().level, FeatureLevel::PREVIOUS);
}

#[test]
fn interrupted_return_can_be_repeated_and_keeps_both_logs() {
    let promoted = |seed| {
        let disk = survivor(seed);
        let survivor = Survivor::open(disk.place(DATA), true).unwrap();
        let mut recovery = ForcedRecovery::prepare(survivor, u64::MAX, &mut |_| {}).unwrap();
        recovery.keeps_old_data = true;
        recovery.commit(NEW).unwrap();
        disk
    };
    let move_back =
        |disk: &SimDisk| DataDir::open(disk.place(DATA), node())?.move_back(NEW.id, CLUSTER);
    let disk = promoted(0);
    let before = disk.calls();
    move_back(&disk).unwrap();
    let survivals = |call| [Survival::LoseAll, Survival::KeepAll].map(|it| (call, it));
    for (call, survival) in (1..=disk.calls() - before + 1).flat_map(survivals) {
        let disk = &promoted(call);
        disk.stop_at(call);
        let _ = move_back(disk);
        disk.stop_never();
        disk.crash(survival);
        move_back(disk).unwrap();
        assert_eq!(
            start(disk),
            Start::OldCluster { keys: 1, last: EntryId { term: 2, index: 42 } }
        );
        assert!(!recover(disk).unwrap().recovered.is_recovering);
        let aside = disk.place(DATA).join(format!("superseded-{}", NEW.id));
        let left =
            ForcedRecovery::prepare(Survivor::open(aside, false).unwrap(), u64::MAX, &mut |_| {})
                .unwrap();
        assert_eq!((left.configuration.cluster, left.view.len()), (Some(NEW.id), 2));
    }
}

#[test]
fn node_that_leaves_a_cluster_twice_keeps_both_copies_apart() {
    let disk = survivor(0);
    let mut dir = DataDir::open(disk.place(DATA), node()).unwrap();
    let kept =
        [NEW.id, CLUSTER, NEW.id, CLUSTER].map(|id| dir.move_aside(id).unwrap().to_path_buf());
    assert_eq!(BTreeSet::from(kept).len(), 4);
}
