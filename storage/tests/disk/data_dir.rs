//! A data directory belongs to one node of one cluster, and to one process.

use std::os::unix::fs::PermissionsExt;

use raftkv_storage::Error;
use raftkv_storage::data_dir::{DataDir, Marker};
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::types::{ClusterId, HardState};
use raftkv_test_support::disk::{SimDisk, Survival};

use crate::common::{directory, node};

fn reason(result: Result<DataDir, Error>) -> String {
    match result.map(drop).expect_err("the directory must be refused") {
        Error::Refused { reason, .. } => reason,
        error => panic!("{error}"),
    }
}

#[test]
fn identity_survives_reopening() {
    let dir = directory();
    let path = dir.path().join("data/A");
    let mut data = DataDir::open(&path, node("A")).unwrap();
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    assert_eq!(data.cluster(), None);
    data.record_identity(Some(ClusterId(0xabc))).unwrap();
    data.record_identity(Some(ClusterId(0xabc))).unwrap();
    let other = data.record_identity(Some(ClusterId(1)));
    assert!(matches!(other, Err(Error::Refused { .. })));
    drop(data);
    let data = DataDir::open(&path, node("A")).unwrap();
    assert_eq!(data.cluster(), Some(ClusterId(0xabc)));
}

#[test]
fn is_locked_while_it_is_open() {
    let dir = directory();
    let data = DataDir::open(dir.path(), node("A")).unwrap();
    assert_eq!(reason(DataDir::open(dir.path(), node("A"))), "in use by another process");
    drop(data);
    assert!(DataDir::open(dir.path(), node("A")).is_ok());
}

#[test]
fn directory_of_another_node_is_refused() {
    let dir = directory();
    drop(DataDir::open(dir.path(), node("A")).unwrap());
    let reason = reason(DataDir::open(dir.path(), node("B")));
    assert_eq!(reason, "belongs to node A, not B; check --data-dir and --node-id");
}

/// A directory without its IDENTITY or VOTE must not be taken for a new one.
#[test]
fn a_directory_that_lacks_a_file_is_refused() {
    for lost in ["IDENTITY", "VOTE"] {
        let dir = directory();
        let data = DataDir::open(dir.path(), node("A")).unwrap();
        std::fs::create_dir(data.wal_dir()).unwrap();
        drop(data);
        std::fs::remove_file(dir.path().join(lost)).unwrap();
        let error = DataDir::open(dir.path(), node("A")).unwrap_err();
        assert!(error.is_damage() && error.to_string().contains(lost), "{error}");
    }
    // The same holds for a directory that has only a vote.
    let dir = directory();
    let mut data = DataDir::open(dir.path(), node("A")).unwrap();
    data.record_vote(HardState { term: 1, vote: None }, false).unwrap();
    drop(data);
    std::fs::remove_file(dir.path().join("IDENTITY")).unwrap();
    assert!(DataDir::open(dir.path(), node("A")).unwrap_err().is_damage());
}

#[test]
fn remembers_the_vote() {
    let dir = directory();
    let open = || DataDir::open(dir.path(), node("A")).unwrap();
    let said = |data: DataDir| (data.hard_state(), data.is_recovering());
    assert_eq!(said(open()), (HardState::default(), false));
    for term in 1..10 {
        for (vote, is_recovering) in [(None, false), (Some(node("B")), false), (None, true)] {
            let hard_state = HardState { term, vote };
            open().record_vote(hard_state, is_recovering).unwrap();
            assert_eq!(said(open()), (hard_state, is_recovering));
            open().check_vote().unwrap();
        }
    }
}

/// One slot suffices if the log agrees with it. Alone it does not, because the other slot may have
/// held a later vote. The recovery mark is in both slots.
#[test]
fn every_damage_to_the_vote_is_noticed() {
    let dir = directory();
    let mut data = DataDir::open(dir.path(), node("A")).unwrap();
    let states = [1, 2].map(|term| HardState { term, vote: Some(node("B")) });
    for state in states {
        data.record_vote(state, false).unwrap();
    }
    drop(data);
    let path = dir.path().join("VOTE");
    let whole = std::fs::read(&path).unwrap();
    let text = whole.iter().position(|byte| *byte == 0).unwrap();
    let places = (0..text).chain([4095]).flat_map(|at| [at, 4096 + at]);
    for at in places.chain([text, 4096 + text]) {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x10;
        std::fs::write(&path, &damaged).unwrap();
        let data = DataDir::open(dir.path(), node("A")).unwrap();
        assert!(data.check_vote().unwrap_err().is_damage(), "byte {at}");
        assert!(states.contains(&data.hard_state()), "byte {at}");
        drop(data);
        // Corrupt the other slot too.
        damaged[(at + 4096) % 8192] ^= 0x10;
        std::fs::write(&path, &damaged).unwrap();
        let error = DataDir::open(dir.path(), node("A")).unwrap_err();
        assert!(error.is_damage() && error.to_string().contains("VOTE"), "{error}");
    }
    std::fs::write(&path, &whole[..4096]).unwrap();
    let data = DataDir::open(dir.path(), node("A")).unwrap();
    assert!(data.check_vote().is_err(), "half of it is gone");
}

#[test]
fn quarantine_keeps_the_files_and_sets_the_recovery_mark() {
    let dir = directory();
    let vote = HardState { term: 3, vote: Some(node("C")) };
    let mut data = DataDir::open(dir.path(), node("A")).unwrap();
    data.record_vote(vote, false).unwrap();
    for number in 1..=2 {
        std::fs::create_dir(data.wal_dir()).unwrap();
        std::fs::write(data.wal_dir().join("x"), format!("{number}")).unwrap();
        let aside = data.quarantine(&data.wal_dir()).unwrap();
        assert_eq!(*aside, *dir.path().join(format!("wal.damaged-{number}")));
        assert_eq!(std::fs::read_to_string(aside.join("x")).unwrap(), format!("{number}"));
        assert!(!data.wal_dir().exists());
    }
    drop(data);
    // The recovery mark is in both slots, so losing one does not clear it.
    let whole = std::fs::read(dir.path().join("VOTE")).unwrap();
    for slot in [0, 4096] {
        let mut damaged = whole.clone();
        damaged[slot] ^= 1;
        std::fs::write(dir.path().join("VOTE"), damaged).unwrap();
        let mut data = DataDir::open(dir.path(), node("A")).unwrap();
        assert_eq!((data.hard_state(), data.is_recovering()), (vote, true));
        // If VOTE may lack the latest vote, the log that holds it must not be quarantined.
        std::fs::create_dir_all(data.wal_dir()).unwrap();
        assert!(data.quarantine(&data.wal_dir()).is_err());
    }
}

/// The lease grant survives restarts, the loss of either slot and later writes. Without a grant,
/// VOTE has no line for it.
#[test]
fn longest_lease_grant_survives_reopening() {
    let dir = directory();
    let path = dir.path().join("VOTE");
    let vote = |term| HardState { term, vote: Some(node("B")) };
    let mut data = DataDir::open(dir.path(), node("A")).unwrap();
    data.record_vote(vote(1), false).unwrap();
    assert_eq!(data.lease_grant_us(), 0);
    assert!(!String::from_utf8_lossy(&std::fs::read(&path).unwrap()).contains("promise"));
    for (longest, grant_us) in [(380_000, 380_000), (380_000, 80_000), (990_000, 990_000)] {
        data.record_lease_grant(grant_us).unwrap();
        assert_eq!(data.lease_grant_us(), longest);
    }
    data.record_vote(vote(2), false).unwrap();
    std::fs::create_dir(data.wal_dir()).unwrap();
    data.quarantine(&data.wal_dir()).unwrap();
    drop(data);
    let whole = std::fs::read(&path).unwrap();
    for slot in [0, 4096] {
        let mut damaged = whole.clone();
        damaged[slot] ^= 1;
        std::fs::write(&path, damaged).unwrap();
        assert_eq!(DataDir::open(dir.path(), node("A")).unwrap().lease_grant_us(), 990_000);
    }
    std::fs::write(&path, "nothing of it").unwrap();
    let data = DataDir::open_for_repair(dir.path(), node("A")).unwrap();
    assert_eq!(data.lease_grant_us(), u64::MAX, "the grant's duration is unknown");
    // The duration stays unknown until a new grant is recorded.
    let mut data = data;
    data.record_vote(vote(2), true).unwrap();
    assert_eq!(data.lease_grant_us(), u64::MAX);
    data.record_lease_grant(380_000).unwrap();
    drop(data);
    assert_eq!(DataDir::open(dir.path(), node("A")).unwrap().lease_grant_us(), 380_000);
}

/// VOTE records the newest segment until the log is quarantined. For the first segment, the file is
/// as in the older format.
#[test]
fn the_newest_segment_is_remembered() {
    let dir = directory();
    let open = || DataDir::open(dir.path(), node("A")).unwrap();
    assert_eq!(open().segment(), 1);
    open().record_segment(1).unwrap();
    let text = std::fs::read(dir.path().join("VOTE")).unwrap();
    assert!(!String::from_utf8_lossy(&text).contains("segment"));
    let mut data = open();
    data.record_lease_grant(380_000).unwrap();
    data.record_segment(7).unwrap();
    data.record_vote(HardState { term: 1, vote: None }, false).unwrap();
    drop(data);
    let mut data = open();
    assert_eq!((data.segment(), data.lease_grant_us()), (7, 380_000));
    std::fs::create_dir(data.wal_dir()).unwrap();
    data.quarantine(&data.wal_dir()).unwrap();
    assert_eq!(data.segment(), 1);
}

#[test]
fn every_damage_to_the_identity_is_noticed() {
    let dir = directory();
    let mut data = DataDir::open(dir.path(), node("A")).unwrap();
    data.record_identity(Some(ClusterId(0xabc))).unwrap();
    drop(data);
    let path = dir.path().join("IDENTITY");
    let whole = std::fs::read(&path).unwrap();
    for at in 0..whole.len() {
        for bit in 0..8 {
            let mut damaged = whole.clone();
            damaged[at] ^= 1 << bit;
            std::fs::write(&path, &damaged).unwrap();
            assert!(DataDir::open(dir.path(), node("A")).is_err(), "bit {bit} of {at}");
        }
        std::fs::write(&path, &whole[..at]).unwrap();
        assert!(DataDir::open(dir.path(), node("A")).is_err(), "cut at {at}");
    }
    std::fs::write(&path, &whole).unwrap();
    assert!(DataDir::open(dir.path(), node("A")).is_ok());
}

/// An older format is upgraded. The older version then refuses the directory, instead of taking the
/// new fields for corruption.
#[test]
fn other_formats_are_upgraded_or_refused() {
    let dir = directory();
    drop(DataDir::open(dir.path(), node("A")).unwrap());
    let path = dir.path().join("IDENTITY");
    let today = std::fs::read_to_string(&path).unwrap();
    let of_format = |format: &str| {
        let (body, _) = today.split_once("crc32").unwrap();
        let body = body.replace("format 3", format);
        format!("{body}crc32 {:08x}\n", crc32fast::hash(body.as_bytes()))
    };
    std::fs::write(&path, of_format("format 2")).unwrap();
    let mut data = DataDir::open(dir.path(), node("A")).unwrap();
    data.record_segment(7).unwrap();
    assert_eq!(data.segment(), 1, "the older version may still come back, and would not know it");
    data.record_identity(None).unwrap();
    data.record_segment(7).unwrap();
    assert_eq!(data.segment(), 7);
    assert_eq!(std::fs::read_to_string(&path).unwrap(), today);
    drop(data);
    for format in ["format 1", &format!("format {}", FeatureLevel::LATEST.0 + 3)] {
        std::fs::write(&path, of_format(format)).unwrap();
        let refused = DataDir::open_for_repair(dir.path(), node("A")).unwrap_err().to_string();
        assert!(refused.contains("written by another version"), "{refused}");
    }
}

#[test]
fn format_rises_with_the_feature_level_and_is_never_lowered() {
    let dir = directory();
    let path = dir.path().join("IDENTITY");
    let says = |format: &str| std::fs::read_to_string(&path).unwrap().contains(format);
    let mut data = DataDir::open(dir.path(), node("A")).unwrap();
    data.record_feature_level(1).unwrap();
    assert!(says("format 3"));
    data.record_feature_level(2).unwrap();
    assert!(says("format 4"));
    drop(data);
    let mut data = DataDir::open_for_repair(dir.path(), node("A")).unwrap();
    data.record_feature_level(1).unwrap();
    data.record_identity(Some(ClusterId(7))).unwrap();
    assert!(says("format 4") && data.feature_level() == 2);
    for level in 3..=FeatureLevel::LATEST.0 {
        data.record_feature_level(level).unwrap();
        assert!(says(&format!("format {}", level + 2)) && data.feature_level() == level);
    }
    drop(data);
    std::fs::write(&path, "damaged").unwrap();
    let mut data = DataDir::open_for_repair(dir.path(), node("A")).unwrap();
    data.record_feature_level(2).unwrap();
    data.record_identity(Some(ClusterId(7))).unwrap();
    assert!(says("format 4"));
}

#[test]
fn unfinished_files_are_removed() {
    let dir = directory();
    let data = DataDir::open(dir.path(), node("A")).unwrap();
    let leftovers =
        [dir.path().join("IDENTITY.tmp"), data.snapshot_dir().join("snap-1.tmp").to_path_buf()];
    std::fs::create_dir(data.snapshot_dir()).unwrap();
    for path in &leftovers {
        std::fs::write(path, "half").unwrap();
    }
    drop(data);
    drop(DataDir::open(dir.path(), node("A")).unwrap());
    assert!(leftovers.iter().all(|path| !path.exists()));
}

#[test]
fn marker_is_old_or_new_after_a_crash_at_any_step() {
    for (new, step) in (0..20).flat_map(|step| [(Some("new"), step), (None, step)]) {
        let disk = SimDisk::new(step);
        drop(DataDir::open(disk.place("/data"), node("A")).unwrap());
        Marker::Removed.write(disk.place("/data"), Some("old")).unwrap();
        disk.stop_at(disk.calls() + step);
        let is_written = Marker::Removed.write(disk.place("/data"), new).is_ok();
        assert!(is_written || step < 19);
        disk.crash(Survival::Random);
        disk.stop_never();
        let found = Marker::Removed.read(disk.place("/data")).unwrap();
        assert!(
            found.as_deref() == new || !is_written && found.as_deref() == Some("old"),
            "{step}"
        );
    }
}
