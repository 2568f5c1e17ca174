//! Replay to a target, and the errors for targets that cannot be reached.

use std::sync::Arc;

use raftkv_archive::Target::{End, Index, Time};
use raftkv_archive::{Archive, Error, Keys};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::types::{ClusterId, Payload};
use raftkv_test_support::process::assert_says;

use crate::faulty_store::FaultyStore;
use crate::history::{History, START_MS, keys, time_of};

/// Entries 1 to 61 in chunks of ten, from 2 on, with these bases.
fn archived(bases: &[u64]) -> (FaultyStore, History) {
    let (store, mut history) = History::in_memory(61);
    history.put_log(2..=61, 10);
    history.put_bases(bases);
    (store, history)
}

#[test]
fn every_index_has_the_live_digest_across_an_upgrade() {
    let (_, history) = archived(&[1, 35]);
    for index in 1..=61 {
        let replayed = history.assert_restores(Index(index), index);
        assert_eq!(replayed.base.index, if index < 35 { 1 } else { 35 });
    }
    history.assert_restores(End, 61);
    let verified = history.folder.catalog().unwrap().verify(0, &mut |_| true).unwrap();
    assert_eq!((verified.problems, verified.compared, verified.entries), (vec![], 1, 60));
    assert_eq!(verified.end, Some((61, history.digest(61))));
}

#[test]
fn time_selects_the_last_entry_at_or_before_it() {
    let (_, mut history) = archived(&[5, 35]);
    for index in [5, 11, 21, 34, 35, 60] {
        history.assert_restores(Time(time_of(index)), index);
        history.assert_restores(Time(time_of(index + 1) - 1), index);
    }
    history.assert_refuses(Time(time_of(5) - 1), "before the first base", 5);
    history.assert_refuses(Index(4), "before the first base", 5);
    history.assert_refuses(Index(62), "beyond the end", 61);
    history.assert_refuses(Time(time_of(100)), "beyond the end", 61);
    history.writer.put_marker(61, time_of(100)).unwrap();
    history.assert_restores(Time(time_of(100)), 61);
    history.assert_refuses(Time(time_of(100) + 1), "beyond the end", 61);
}

#[test]
fn time_that_occurs_twice_needs_an_index() {
    for change in [AdminEntry::SetClockOffset(-20_000), AdminEntry::ResetClock(time_of(21))] {
        let (_, mut history) = History::in_memory(30);
        history.put_bases(&[1]);
        history.put_log(2..=30, 10);
        history.grow_to(40);
        history.commit(change.batch());
        if matches!(change, AdminEntry::ResetClock(_)) {
            history.clock_ms = time_of(21);
        }
        history.grow_to(90);
        history.put_log(31..=90, 20);
        let error = history.replay(Time(time_of(30))).map(drop).unwrap_err().to_string();
        assert_says(&error, "occurs twice");
        history.assert_restores(Time(time_of(20)), 20);
        history.assert_restores(Time(time_of(50)), 70);
        history.assert_refuses(Time(time_of(71)), "beyond the end", 90);
        let mut times = Vec::new();
        history.folder.catalog().unwrap().scan(0, &mut |_, time_ms| times.push(time_ms)).unwrap();
        assert_eq!(times.last(), Some(&time_of(70)));
    }
}

#[test]
fn overlapping_chunks_of_two_leaders_are_applied_once() {
    let (store, mut history) = History::in_memory(90);
    history.put_bases(&[1]);
    history.put_log(2..=20, 7);
    let mut deposed = std::mem::replace(&mut history.writer, history.folder.log_writer().unwrap());
    assert_eq!(history.writer.end(), Some(20));
    history.put_log(21..=30, 4);
    deposed.put_chunk(&history.entries(21..=70), 0).unwrap();
    history.change_leader();
    assert_eq!(history.writer.end(), Some(70));
    history.put_log(65..=90, 9);
    history.put_bases(&[40]);
    for index in [22, 30, 31, 41, 66, 90] {
        history.assert_restores(Index(index), index);
    }
    assert_eq!(history.problems(), [""; 0]);

    // The other leader's copy makes up for a damaged chunk.
    store.flip_a_bit(&store.paths("21-0000000000000024")[0]);
    assert_says(&history.assert_restores(Index(35), 35).warnings[0], "is damaged");
    assert_eq!(history.problems().len(), 1);
}

#[test]
fn overlapping_chunks_that_differ_are_refused() {
    let (_, mut history) = archived(&[1]);
    let mut other = history.entries(28..=33);
    other[2].payload = Payload::Noop;
    history.change_leader();
    history.writer.put_chunk(&other, 0).unwrap();
    for target in [End, Index(30), Time(time_of(30))] {
        history.assert_refuses(target, "differ at index 30", 29);
    }
    assert_says(&history.problems()[0], "differ at index 30");
}

#[test]
fn missing_chunk_is_a_gap_until_the_next_base() {
    let (store, history) = archived(&[1]);
    store.remove(&store.paths("22-0000000000000031")[0]);
    for target in [End, Index(22), Index(50), Time(time_of(40))] {
        history.assert_refuses(target, "gap: entry 22 is missing", 21);
    }
    history.put_bases(&[45]);
    history.assert_restores(End, 61);
    history.assert_refuses(Index(44), "the next base is at index 45", 21);
    assert_eq!(history.folder.catalog().unwrap().gaps().len(), 1);
    assert_says(&history.problems().concat(), "entry 22 is missing");
}

#[test]
fn marker_reveals_that_the_last_chunk_is_missing() {
    let (store, mut history) = archived(&[1]);
    history.writer.put_marker(61, time_of(62)).unwrap();
    store.remove(&store.paths("52-0000000000000061")[0]);
    history.assert_refuses(End, "entry 52 is missing", 51);
}

#[test]
fn damaged_truncated_or_replaced_chunk_is_named() {
    let (store, history) = archived(&[1]);
    let (earlier, path) = (&store.paths("/log/")[1], &store.paths("/log/")[2]);
    let whole = store.read(path);
    let refuses = |cause: &str| {
        history.assert_refuses(End, &format!("{path} is damaged: {cause}"), 21);
        assert_says(&history.problems().concat(), path);
    };
    store.flip_a_bit(path);
    refuses("checksum mismatch in block 0");
    for length in [0, 5, whole.len() - 1] {
        store.write(path, whole[..length].to_vec());
        refuses("it is truncated");
    }
    store.write(path, store.read(earlier));
    refuses("it was written as");
}

#[test]
fn damaged_base_is_replaced_by_an_older_one_and_its_log() {
    let (store, history) = archived(&[1, 35]);
    let bases = store.paths("/base/");
    let newest = store.read(&bases[1]);
    store.flip_a_bit(&bases[1]);
    assert_says(&history.assert_restores(End, 61).warnings[0], &bases[1]);
    assert_says(&history.problems().concat(), &bases[1]);

    store.flip_a_bit(&bases[0]);
    assert_says(&history.replay(End).map(drop).unwrap_err().to_string(), "no valid point");
    store.write(&bases[1], newest);
    history.assert_refuses(Index(20), &format!("{} is damaged", bases[0]), 35);
}

#[test]
fn verify_finds_a_base_from_a_diverged_node() {
    let (_, history) = archived(&[1]);
    history.folder.put_base(&history.origin(35).0, history.origin(34).1, 0).unwrap();
    assert_says(&history.problems()[0], "but the log before it leads to");
}

#[test]
fn rotated_key_needs_both_keys() {
    let (store, mut history) = History::in_memory(40);
    let with = |keys| Archive::in_store(Arc::new(store.clone()), keys).cluster(ClusterId(7));
    history.put_bases(&[1]);
    history.put_log(2..=20, 10);
    let both = Keys::parse(format!("{}\n{}\n", "02".repeat(32), "01".repeat(32)).as_bytes());
    history.folder = with(both.unwrap());
    history.change_leader();
    history.put_log(21..=40, 10);
    history.put_bases(&[30]);
    history.assert_restores(Index(25), 25);

    history.folder = with(keys(1));
    history.assert_refuses(End, "wrong key", 20);
    history.folder = with(keys(2));
    history.assert_refuses(Index(25), "wrong key", 30);
    history.folder = with(Keys::default());
    assert_says(&history.replay(End).map(drop).unwrap_err().to_string(), "--archive-key-file");
}

#[test]
fn failing_store_is_not_taken_for_a_gap() {
    let (store, history) = archived(&[1, 35]);
    for part in ["list ", "/base/", "52-0000000000000061"] {
        store.fail_if(move |request| request.contains(part));
        assert!(matches!(history.replay(End), Err(Error::Store { .. })), "{part}");
    }
    store.fail_if(|_| false);
    let stopped = history.folder.catalog().unwrap().replay(End, &mut |index| index < 50);
    assert!(matches!(stopped, Err(Error::Interrupted)));
}

#[test]
fn cluster_is_chosen_by_the_target_or_must_be_named() {
    let (store, _) = archived(&[1]);
    let archive = Archive::in_store(Arc::new(store.clone()), keys(1));
    let add = |cluster, start_ms| {
        let mut history = History::new(&archive, cluster);
        history.clock_ms = start_ms;
        history.grow_to(9);
        history.put_bases(&[2]);
        history.put_log(3..=9, 10);
    };
    let choose = |cluster: Option<u128>, target| {
        let chosen = archive.choose(cluster.map(ClusterId), target);
        chosen.map(|catalog| catalog.folder().id().0).map_err(|error| error.to_string())
    };
    store.write("notes/readme.txt", vec![1]);
    add(3, time_of(100));
    assert_eq!(choose(None, End), Ok(3));
    assert_eq!(choose(None, Time(time_of(20))), Ok(7));
    assert_eq!(choose(None, Index(50)), Ok(7));
    assert_says(&choose(None, Index(5)).unwrap_err(), "choose one with --cluster");
    assert_says(&choose(None, Time(START_MS)).unwrap_err(), "before the first base");
    assert_says(&choose(Some(9), End).unwrap_err(), "has no cluster");

    add(5, time_of(103));
    assert_says(&choose(None, End).unwrap_err(), "holds 3 clusters");
    assert_eq!(choose(Some(5), End), Ok(5));
}
