//! Recovery when the snapshots and the log disagree.

use std::io::Write;
use std::path::{Path, PathBuf};

use raftkv_replica::persist;
use raftkv_replica::persist::{Opened, Writer};
use raftkv_storage::data_dir::DataDir;
use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::keyspace::command::{EntryHeader, time_entry};
use raftkv_storage::snapshot::{SnapshotReader, SnapshotWriter};
use raftkv_storage::types::{Configuration, Entry, EntryId, Index, NodeId, Payload, SnapshotMeta};
use raftkv_storage::wal::{Record, Wal, WalOptions};

fn node() -> NodeId {
    "A".parse().unwrap()
}

fn options() -> WalOptions {
    WalOptions { segment_bytes: 16 << 10, ..WalOptions::new(node()) }
}

fn recover(dir: &Path) -> Result<Opened, raftkv_storage::Error> {
    persist::recover(DataDir::open(dir, node())?, options(), usize::MAX).map(|(opened, _)| opened)
}

/// A directory with a log up to an index and snapshots of an empty keyspace at others.
fn directory(log: Index, snapshots: &[Index]) -> (tempfile::TempDir, Vec<PathBuf>) {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = DataDir::open(dir.path(), node()).unwrap();
    let (mut wal, _) = Wal::open(data_dir.wal_dir(), options()).unwrap();
    let entry = |index| Entry { id: EntryId { term: 1, index }, payload: Payload::Noop };
    let entries: Vec<Entry> = (1..=log).map(entry).collect();
    wal.append(&entries.iter().map(Record::Entry).collect::<Vec<_>>()).unwrap();
    wal.sync().unwrap();
    let write = |index: &Index| {
        let last = EntryId { term: 1, index: *index };
        let meta = SnapshotMeta { last, configuration: Configuration::bootstrap([node()]) };
        let mut writer = SnapshotWriter::create(data_dir.snapshot_dir(), &meta).unwrap();
        let mut bytes = Vec::new();
        Keyspace::default().view().write_to(&mut bytes).unwrap();
        writer.write_all(&bytes).unwrap();
        writer.finish().unwrap().to_path_buf()
    };
    let files = snapshots.iter().map(write).collect();
    (dir, files)
}

fn damage(path: &Path) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[0] ^= 1;
    std::fs::write(path, bytes).unwrap();
}

/// A snapshot may cover committed entries that the node's own log lacks, and the node acknowledges
/// them. If it is corrupt, an older snapshot with a shorter log would lose acknowledged entries.
#[test]
fn corrupt_snapshot_is_skipped_only_if_the_log_covers_it() {
    let (dir, files) = directory(21, &[20, 22]);
    damage(&files[1]);
    let refused = format!("{:#}", recover(dir.path()).map(|_| ()).unwrap_err());
    assert!(
        refused.contains(&format!("{} is corrupt at offset 0", files[1].display())),
        "{refused}"
    );

    let (dir, files) = directory(22, &[20, 22]);
    damage(&files[1]);
    let opened = recover(dir.path()).unwrap();
    assert_eq!(opened.recovered.snapshot.unwrap().last.index, 20);
    assert_eq!(opened.recovered.entries.last().unwrap().id.index, 22);
}

/// The process crashed after installing a snapshot and before logging the reset.
#[test]
fn snapshot_beyond_the_log_resets_the_log() {
    let (dir, _) = directory(5, &[9]);
    let recovered = recover(dir.path()).unwrap().recovered;
    assert_eq!((recovered.base.index, recovered.entries.len()), (9, 0));
    // Recovery has logged the reset.
    let (_, log) = Wal::open(dir.path().join("wal"), options()).unwrap();
    assert_eq!(log.base.index, 9);
}

/// Entries between the newest intact snapshot and the log are missing.
#[test]
fn gap_between_the_snapshot_and_the_log_is_refused() {
    let (dir, files) = directory(5, &[9]);
    drop(recover(dir.path()).unwrap());
    std::fs::remove_file(&files[0]).unwrap();
    let refused = format!("{:#}", recover(dir.path()).map(|_| ()).unwrap_err());
    assert!(refused.contains("a snapshot is missing"), "{refused}");
}

/// The remaining segments look like a complete log.
#[test]
fn a_log_whose_newest_file_is_gone_is_refused() {
    let (dir, _) = directory(5, &[]);
    let Opened { data_dir, wal, .. } = recover(dir.path()).unwrap();
    let mut writer = Writer::new(data_dir, wal);
    let newest = || {
        let files = std::fs::read_dir(dir.path().join("wal")).unwrap();
        let files = files.map(|file| file.unwrap().path());
        files.filter(|file| file.extension().is_some_and(|kind| kind == "wal")).max().unwrap()
    };
    let first = newest();
    while newest() == first {
        writer.mark().unwrap();
    }
    drop(writer);
    std::fs::remove_file(newest()).unwrap();
    let refused = recover(dir.path()).map(|_| ()).unwrap_err();
    assert!(refused.is_damage());
    let refused = refused.to_string();
    assert!(refused.contains("files are missing: it ends with segment 1, not 2"), "{refused}");
}

/// Valid checksums do not prove that the contents are valid.
#[test]
fn invalid_snapshot_with_valid_checksums_is_refused() {
    let mut keyspace = Keyspace::default();
    let payload = time_entry(EntryHeader::new(1, 1));
    keyspace.apply(7, &payload);
    let mut bytes = Vec::new();
    keyspace.view().write_to(&mut bytes).unwrap();
    let restore = |index, bytes: &[u8]| {
        let dir = tempfile::tempdir().unwrap();
        let last = EntryId { term: 1, index };
        let meta = SnapshotMeta { last, configuration: Configuration::bootstrap([node()]) };
        let mut writer = SnapshotWriter::create(dir.path(), &meta).unwrap();
        writer.write_all(bytes).unwrap();
        let file = writer.finish().unwrap();
        persist::restore(&mut SnapshotReader::open(file).unwrap())
            .map_err(|error| error.to_string())
    };
    assert_eq!(restore(7, &bytes).unwrap().applied(), 7);
    let ahead = restore(6, &bytes).unwrap_err();
    assert_eq!(ahead, "corrupt snapshot: applied index 7 is beyond its last entry 6@1");
    let longer = restore(7, &[&bytes[..], b"x"].concat()).unwrap_err();
    assert_eq!(longer, "corrupt snapshot: trailing bytes after the keyspace");
}
