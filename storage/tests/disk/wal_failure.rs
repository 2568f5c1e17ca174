//! WAL I/O errors: the log survives a full disk, and is poisoned by a failed sync.

use std::path::Path;

use raftkv_storage::Error;
use raftkv_storage::wal::{Record, Recovered, Wal, WalOptions};
use raftkv_test_support::needs;
use raftkv_test_support::small_disk::SmallDisk;

use crate::common::{command, directory, open, options, vote, write};

fn recover(dir: &Path) -> Recovered {
    open(dir).expect("the log opens").1
}

fn write_hard_state(wal: &mut Wal, term: u64) {
    wal.append(&[Record::HardState(vote(term, "A"))]).unwrap();
    wal.sync().unwrap();
}

/// If no segment can be preallocated, an append that needs one changes nothing, and succeeds once
/// there is space.
#[test]
fn appends_resume_after_a_failed_preallocation() {
    let dir = directory();
    let options = WalOptions { uses_threads: false, ..options() };
    let (mut wal, _) = Wal::open(dir.path(), options).unwrap();
    // A directory at the path of the prepared file can be neither removed nor overwritten.
    let obstacle = dir.path().join("prepared.tmp");
    std::fs::create_dir(&obstacle).unwrap();
    std::fs::write(obstacle.join("file"), "").unwrap();
    write(&mut wal, &[command(1, 1, 8000)]);
    let (second, third) = (command(2, 1, 8000), command(3, 1, 8000));
    for _ in 0..3 {
        let full = wal.append(&[Record::Entry(&second), Record::Entry(&third)]);
        assert!(matches!(full, Err(Error::Io { .. })), "there is no segment for it");
        wal.sync().unwrap();
        write_hard_state(&mut wal, 7);
    }
    std::fs::remove_dir_all(&obstacle).unwrap();
    write(&mut wal, &[second.clone(), third.clone()]);
    drop(wal);
    let recovered = recover(dir.path());
    assert_eq!(recovered.entries, [command(1, 1, 8000), second, third]);
    assert_eq!(recovered.hard_state, vote(7, "A"));
}

/// After a failed write the disk contents are unknown, so nothing is retried.
#[test]
fn failure_poisons_the_log() {
    let dir = directory();
    let (mut wal, _) = open(dir.path()).unwrap();
    write(&mut wal, &[command(1, 1, 8000)]);
    // A directory at the path of the next segment makes the rename fail.
    let obstacle = dir.path().join("0000000000000002-00000000000000000001.wal");
    std::fs::create_dir(&obstacle).unwrap();
    let large = command(2, 1, 8000);
    let first = wal.append(&[Record::Entry(&large)]).unwrap_err().to_string();
    std::fs::remove_dir(&obstacle).unwrap();
    assert!(first.starts_with("rename"), "{first}");
    assert_eq!(wal.append(&[Record::Entry(&large)]).unwrap_err().to_string(), first);
    assert_eq!(wal.sync().unwrap_err().to_string(), first);
    assert_eq!(wal.compact(1).unwrap_err().to_string(), first);
    drop(wal);
    assert_eq!(recover(dir.path()).entries, [command(1, 1, 8000)]);
}

/// On a file system that is really full, every error is a no-space error, no synced data is lost,
/// and the log resumes once there is space.
#[needs("mount-namespaces")]
#[test]
fn appends_resume_after_a_really_full_disk() {
    let disk = SmallDisk::new(200 * 1024);
    let (ballast, dir) = (disk.path().join("ballast"), disk.path().join("wal"));
    std::fs::write(&ballast, vec![1; 64 * 1024]).unwrap();
    let (mut wal, _) = open(&dir).unwrap();
    let mut last = 0;
    let full = loop {
        match wal.append(&[Record::Entry(&command(last + 1, 1, 3000))]) {
            Ok(()) => wal.sync().unwrap(),
            Err(error) => break error,
        }
        last += 1;
    };
    assert!(full.is_no_space() && last > 10, "{full} after {last} entries");
    for _ in 0..3 {
        let still = wal.append(&[Record::Entry(&command(last + 1, 1, 3000))]).unwrap_err();
        assert!(still.is_no_space(), "{still}");
    }
    drop(wal);
    let (mut wal, recovered) = open(&dir).unwrap();
    assert_eq!(recovered.entries.len() as u64, last);
    let still = wal.append(&[Record::Entry(&command(last + 1, 1, 3000))]).unwrap_err();
    assert!(still.is_no_space(), "{still}");
    std::fs::remove_file(&ballast).unwrap();
    write(&mut wal, &[command(last + 1, 1, 3000)]);
    drop(wal);
    assert_eq!(recover(&dir).entries.len() as u64, last + 1);
}
