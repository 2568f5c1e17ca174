//! Snapshot files: a read returns the written data or an error, however the file is corrupted.

use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use raftkv_storage::Error;
use raftkv_storage::snapshot::{self, Received, SnapshotReader, SnapshotReceiver, SnapshotWriter};
use raftkv_storage::types::{ClusterId, Configuration, SnapshotMeta};

use crate::common::{directory, id, node};

fn meta(index: u64) -> SnapshotMeta {
    let mut configuration = Configuration::bootstrap(["A", "B", "C"].map(node));
    configuration.cluster = Some(ClusterId(7));
    configuration.learners.insert(node("D"));
    SnapshotMeta { last: id(index, 3), configuration }
}

fn bytes(count: usize) -> Vec<u8> {
    (0..count as u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8).collect()
}

fn write(dir: &Path, index: u64, bytes: &[u8]) -> PathBuf {
    let mut writer = SnapshotWriter::create(dir, &meta(index)).expect("create");
    writer.write_all(bytes).expect("write");
    writer.finish().expect("finish").to_path_buf()
}

fn latest(dir: &Path) -> Result<Option<(PathBuf, SnapshotMeta)>, Error> {
    Ok(snapshot::latest(dir)?.map(|latest| (latest.place.to_path_buf(), latest.meta)))
}

fn read(path: &Path) -> Result<(SnapshotMeta, Vec<u8>), String> {
    let mut reader = SnapshotReader::open(path).map_err(|error| error.to_string())?;
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    Ok((reader.meta().clone(), bytes))
}

fn names(dir: &Path) -> Vec<String> {
    let items = std::fs::read_dir(dir).expect("the directory");
    let mut names: Vec<_> =
        items.map(|item| item.expect("an item").file_name().into_string().expect("text")).collect();
    names.sort();
    names
}

#[test]
fn writer_is_throttled_after_each_block_written_and_verified() {
    let dir = directory();
    let (sender, told) = std::sync::mpsc::channel();
    let mut writer = SnapshotWriter::create(dir.path(), &meta(12))
        .expect("create")
        .with_throttle(move |bytes| sender.send(bytes).expect("the receiver is open"));
    writer.write_all(&bytes(300_000)).expect("write");
    writer.finish().expect("finish");
    let (first, second) = (256 * 1024, 300_000 - 256 * 1024);
    let told: Vec<usize> = told.try_iter().collect();
    assert_eq!(told, [2 * first, 2 * second, first, second]);
    assert_eq!(told.iter().sum::<usize>() as u64, SnapshotWriter::work(300_000));
}

#[test]
fn reads_what_was_written() {
    const BLOCK: usize = 256 * 1024;
    for count in [0, 1, BLOCK - 1, BLOCK, BLOCK + 1, 3 * BLOCK + 5] {
        let dir = directory();
        assert_eq!(latest(dir.path()).unwrap(), None);
        let path = write(dir.path(), 12, &bytes(count));
        assert_eq!(read(&path).unwrap(), (meta(12), bytes(count)));
        assert_eq!(latest(dir.path()).unwrap(), Some((path, meta(12))));
        assert_eq!(names(dir.path()), ["snap-00000000000000000012-00000000000000000003"]);
    }
}

#[test]
fn missing_directory_has_no_snapshot() {
    assert_eq!(latest(&directory().path().join("none")).unwrap(), None);
}

/// The sizes of the individual writes do not affect the file.
#[test]
fn write_sizes_do_not_affect_the_file() {
    let (dir, other) = (directory(), directory());
    let data = bytes(600_000);
    let whole = write(dir.path(), 1, &data);
    let mut writer = SnapshotWriter::create(other.path(), &meta(1)).unwrap();
    for piece in data.chunks(977) {
        writer.write_all(piece).unwrap();
    }
    let pieces = writer.finish().unwrap();
    assert_eq!(std::fs::read(whole).unwrap(), std::fs::read(pieces).unwrap());
}

#[test]
fn cut_at_every_byte_is_an_error() {
    let dir = directory();
    let path = write(dir.path(), 5, &bytes(700));
    let whole = std::fs::read(&path).unwrap();
    for length in 0..whole.len() {
        std::fs::write(&path, &whole[..length]).unwrap();
        assert!(read(&path).is_err(), "{length} of {} bytes", whole.len());
        assert!(matches!(latest(dir.path()), Err(Error::Corrupt { .. })), "{length}");
    }
    std::fs::write(&path, [&whole[..], &[0]].concat()).unwrap();
    assert!(read(&path).is_err(), "a byte too many");
}

#[test]
fn every_flipped_bit_is_an_error() {
    let dir = directory();
    let data = bytes(700);
    let path = write(dir.path(), 5, &data);
    let whole = std::fs::read(&path).unwrap();
    let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
    for at in 0..whole.len() {
        for bit in 0..8 {
            file.write_all_at(&[whole[at] ^ 1 << bit], at as u64).unwrap();
            assert!(read(&path).is_err(), "bit {bit} of {at}");
        }
        file.write_all_at(&whole[at..=at], at as u64).unwrap();
    }
    assert_eq!(read(&path).unwrap().1, data);
}

/// No byte of a corrupt block is returned, and reordered blocks are detected.
#[test]
fn blocks_are_verified_before_they_are_returned() {
    const BLOCK: usize = 256 * 1024;
    let dir = directory();
    let data = bytes(3 * BLOCK);
    let path = write(dir.path(), 5, &data);
    let mut whole = std::fs::read(&path).unwrap();
    let end = whole.len() - 36;
    let block = BLOCK + 8;
    let (first, second) = (end - 3 * block, end - 2 * block);
    let copied = whole[second..second + block].to_vec();
    whole.copy_within(first..second, second);
    whole[first..second].copy_from_slice(&copied);
    std::fs::write(&path, &whole).unwrap();
    let mut seen = vec![0; BLOCK];
    let moved = SnapshotReader::open(&path).unwrap().read(&mut seen);
    assert!(moved.is_err(), "no byte of a block in another place is handed out");

    whole.copy_within(second..second + block, first);
    whole[second..second + block].copy_from_slice(&copied);
    whole[second + block - 1] ^= 1;
    std::fs::write(&path, &whole).unwrap();
    let mut reader = SnapshotReader::open(&path).unwrap();
    reader.read_exact(&mut seen).unwrap();
    assert_eq!(seen, data[..BLOCK]);
    assert_eq!(reader.read(&mut seen).unwrap_err().kind(), std::io::ErrorKind::InvalidData);
}

#[test]
fn corrupt_newest_snapshot_falls_back_to_the_previous_one() {
    let dir = directory();
    let older = write(dir.path(), 5, &bytes(10));
    let newest = write(dir.path(), 9, &bytes(20));
    std::fs::write(&newest, "nothing").unwrap();
    assert_eq!(latest(dir.path()).unwrap(), Some((older.clone(), meta(5))));
    std::fs::write(&older, "nothing").unwrap();
    match latest(dir.path()) {
        Err(Error::Corrupt { path, .. }) => assert_eq!(path, newest, "the newest counts"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn snapshot_under_another_name_is_bad() {
    let dir = directory();
    let path = write(dir.path(), 5, &bytes(10));
    let renamed = dir.path().join("snap-00000000000000000006-00000000000000000003");
    std::fs::rename(path, renamed).unwrap();
    assert!(matches!(latest(dir.path()), Err(Error::Corrupt { .. })));
}

#[test]
fn two_snapshots_are_kept_and_unfinished_ones_ignored() {
    let dir = directory();
    for index in [3, 8, 11, 10_000_000_000_000_000_000] {
        write(dir.path(), index, &bytes(10));
    }
    let kept = [
        "snap-00000000000000000011-00000000000000000003",
        "snap-10000000000000000000-00000000000000000003",
    ];
    assert_eq!(names(dir.path()), kept);
    let mut writer = SnapshotWriter::create(dir.path(), &meta(u64::MAX)).unwrap();
    writer.write_all(&bytes(300_000)).unwrap();
    assert_eq!(names(dir.path()).len(), 3);
    assert_eq!(latest(dir.path()).unwrap().unwrap().1.last.index, 10_000_000_000_000_000_000);
    drop(writer);
    // The removed file may still be waiting for reclamation.
    let left = names(dir.path()).into_iter().filter(|name| !name.starts_with("removed-"));
    assert_eq!(left.collect::<Vec<_>>(), kept);
}

/// A local and a received snapshot may finish together, and both try to remove the same old one.
#[test]
fn two_snapshots_can_finish_concurrently() {
    let dir = directory();
    std::thread::scope(|scope| {
        for first in [1, 2] {
            let dir = dir.path();
            scope.spawn(move || (first..400).step_by(2).for_each(|at| drop(write(dir, at, b"k"))));
        }
    });
    let (path, last) = latest(dir.path()).unwrap().expect("a snapshot");
    assert_eq!((read(&path).unwrap().1, last), (b"k".to_vec(), meta(399)));
}

/// Returns the chunks of a file, with their offsets.
fn chunks(file: &[u8]) -> std::vec::IntoIter<(u64, Bytes)> {
    let chunks = file.chunks(1000).map(Bytes::copy_from_slice);
    Vec::from_iter((0..).step_by(1000).zip(chunks)).into_iter()
}

fn receive(dir: &Path, file: &[u8]) -> Result<(Received, Vec<u8>), Error> {
    let mut chunks = chunks(file);
    SnapshotReceiver::create(dir, &meta(9))?.finish_from(move |_| Ok(chunks.next()), read_out)
}

#[test]
fn decoding_begins_before_the_last_chunk_and_a_broken_transfer_leaves_nothing() {
    let (leader, dir) = (directory(), directory());
    let (data, mut seen) = (bytes(1_000_000), Vec::new());
    let file = std::fs::read(write(leader.path(), 9, &data)).unwrap();
    // The transfer breaks in the middle, or just before it would have ended.
    for length in [600_000, file.len()] {
        let mut chunks = chunks(&file[..length]);
        let next = move |_| chunks.next().map(Some).ok_or(io::ErrorKind::ConnectionAborted.into());
        let receiver = SnapshotReceiver::create(dir.path(), &meta(9)).unwrap();
        seen.clear();
        assert!(receiver.finish_from(next, |reader| reader.read_to_end(&mut seen)).is_err());
        assert!(seen.len() > 200_000 && data.starts_with(&seen));
        // A large file is freed in the background, under that name.
        assert!(names(dir.path()).iter().all(|name| name.starts_with("removed-")));
    }
}

#[test]
fn newest_snapshot_is_loaded_in_one_pass_only_if_it_is_intact() {
    let (dir, data) = (directory(), bytes(2_000_000));
    write(dir.path(), 2, &bytes(2_000_001));
    let path = write(dir.path(), 9, &data);
    let load = || snapshot::load_newest(&dir.path().into(), read_out);
    let (latest, seen) = load().unwrap();
    assert!(latest.meta == meta(9) && seen == data);
    assert!(snapshot::load_newest(&dir.path().into(), |_| Ok(())).is_none(), "it is unverified");
    let file = std::fs::read(&path).unwrap();
    for at in [30, 1_000_000, file.len() - 1] {
        let mut damaged = file.clone();
        damaged[at] ^= 1;
        std::fs::write(&path, damaged).unwrap();
        assert!(load().is_none(), "byte {at}");
    }
    std::fs::write(&path, file).unwrap();
    std::fs::rename(&path, path.with_file_name(format!("snap-{:020}-{:020}", 10, 3))).unwrap();
    assert!(load().is_none(), "the name does not match");
}

fn read_out(reader: &mut SnapshotReader) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[test]
fn received_snapshot_is_installed_once_complete() {
    let (leader, dir) = (directory(), directory());
    let data = bytes(300_000);
    let file = std::fs::read(write(leader.path(), 9, &data)).unwrap();
    write(dir.path(), 2, &bytes(1));
    let (received, seen) = receive(dir.path(), &file).unwrap();
    assert_eq!(received.meta, meta(9));
    assert_eq!(seen, data);
    assert_eq!(latest(dir.path()).unwrap().unwrap().1, meta(2), "not before it is installed");
    let path = received.install().unwrap();
    assert_eq!(latest(dir.path()).unwrap(), Some((path.to_path_buf(), meta(9))));
    assert_eq!(std::fs::read(path).unwrap(), file);
}

#[test]
fn received_snapshot_that_is_dropped_leaves_nothing() {
    let (leader, dir) = (directory(), directory());
    let file = std::fs::read(write(leader.path(), 9, &bytes(3000))).unwrap();
    drop(receive(dir.path(), &file).unwrap());
    assert!(names(dir.path()).is_empty());
}

#[test]
fn bad_received_snapshots_are_refused_and_removed() {
    let (leader, dir) = (directory(), directory());
    let file = std::fs::read(write(leader.path(), 9, &bytes(3000))).unwrap();
    let mut flipped = file.clone();
    flipped[2000] ^= 4;
    let other = std::fs::read(write(leader.path(), 10, &bytes(3000))).unwrap();
    for (bad, what) in [
        (&file[..file.len() - 1], "cut"),
        (&flipped[..], "flipped"),
        (&other[..], "not the one that was announced"),
        (&[][..], "empty"),
    ] {
        assert!(receive(dir.path(), bad).is_err(), "{what}");
        assert!(names(dir.path()).is_empty(), "{what}");
    }
}

#[test]
fn partly_read_snapshot_is_not_installed() {
    let (leader, dir) = (directory(), directory());
    let file = std::fs::read(write(leader.path(), 9, &bytes(3000))).unwrap();
    let mut receiver = SnapshotReceiver::create(dir.path(), &meta(9)).unwrap();
    receiver.write(0, &file).unwrap();
    let refused = receiver.finish(|reader| reader.read_exact(&mut [0; 3000]));
    assert!(matches!(refused, Err(Error::Refused { .. })), "the footer was not seen");
    assert!(names(dir.path()).is_empty());
}

#[test]
fn chunks_must_be_contiguous_and_within_the_limit() {
    let (leader, dir) = (directory(), directory());
    let file = std::fs::read(write(leader.path(), 9, &bytes(3000))).unwrap();
    let limit = file.len() as u64;
    let mut receiver = SnapshotReceiver::with_limit(dir.path(), &meta(9), limit).unwrap();
    receiver.write(0, &file[..100]).unwrap();
    for offset in [0, 99, 101, u64::MAX] {
        let refused = receiver.write(offset, &file[100..200]);
        assert!(matches!(refused, Err(Error::Refused { .. })), "{offset}");
    }
    receiver.write(100, &file[100..]).unwrap();
    let refused = receiver.write(limit, &[0]);
    assert!(matches!(refused, Err(Error::Refused { .. })), "beyond the limit");
    // The refused chunks have changed nothing.
    assert_eq!(receiver.finish(read_out).unwrap().0.meta, meta(9));
}

#[test]
fn inspect_shows_blocks_and_the_first_bad_one() {
    let dir = directory();
    let path = write(dir.path(), 9, &bytes(300_000));
    let mut out = Vec::new();
    snapshot::inspect(&path, &mut out).unwrap();
    let text = String::from_utf8(out).unwrap();
    assert!(text.contains("last=9@3") && text.contains("footer: 2 blocks, 300000 bytes"), "{text}");
    let mut file = std::fs::read(&path).unwrap();
    let at = file.len() - 100;
    file[at] ^= 1;
    std::fs::write(&path, file).unwrap();
    let mut out = Vec::new();
    assert!(snapshot::inspect(&path, &mut out).is_err());
    let text = String::from_utf8(out).unwrap();
    assert!(text.contains("block 0") && text.contains("BAD"), "{text}");
}
