//! Uploads and downloads that fail, and the number of requests that they need.

use raftkv_archive::Error;
use raftkv_archive::Target::End;
use raftkv_storage::keyspace::command::Batch;
use raftkv_test_support::keyspace::push;

use crate::history::{History, noise, time_of};

/// Commits a value that needs two parts and three ranges.
pub(crate) fn add_large_values(history: &mut History) -> u64 {
    let mut batch = Batch::new();
    push(&mut batch, &[b"MSET", b"large", &noise(5 << 20), b"larger", &noise(6 << 20)]);
    history.commit(batch)
}

#[test]
fn chunk_can_be_put_again_after_a_failure_or_a_lost_response() {
    for verb in ["put", "reply"] {
        let (store, mut history) = History::in_memory(30);
        history.put_bases(&[1]);
        history.put_log(2..=10, 10);
        store.fail_once(verb, 0);
        let failed = history.writer.put_chunk(&history.entries(11..=15), 0);
        assert!(matches!(failed, Err(Error::Store { .. })));
        assert_eq!(history.writer.end(), Some(10));
        history.put_log(11..=30, 10);
        history.assert_restores(End, 30);
        assert_eq!(history.problems(), [""; 0]);
    }
}

#[test]
fn failed_multipart_upload_is_aborted_and_leaves_no_base() {
    let (store, mut history) = History::in_memory(5);
    let index = add_large_values(&mut history);
    for (verb, skipped) in [("part", 0), ("part", 1), ("complete", 0)] {
        store.fail_once(verb, skipped);
        assert!(matches!(history.try_base(index), Err(Error::Store { .. })));
        assert_eq!((store.take_count("abort"), store.paths("").len()), (1, 0));
    }
}

#[test]
fn download_resumes_with_the_range_that_failed() {
    let (store, mut history) = History::in_memory(5);
    let index = add_large_values(&mut history);
    history.put_bases(&[index]);
    store.fail_once("get", 1);
    history.assert_restores(End, index);
    assert_eq!(store.take_count("get"), 3 + 1);
}

#[test]
fn new_leader_lists_only_the_newest_groups() {
    let (store, mut history) = History::in_memory(30);
    history.put_bases(&[1]);
    history.put_log(2..=30, 10);
    (0..4_000).for_each(|step| history.writer.put_marker(30, time_of(31) + step).unwrap());
    store.take_count("");
    history.change_leader();
    assert_eq!((history.writer.end(), store.take_count("list")), (Some(30), 3));
    history.assert_restores(End, 30);
    assert_eq!(store.take_count("get"), 1 + 3, "a restore reads no marker");

    let third = store.read(&store.paths("22-0000000000000030")[0]).len() as u64;
    assert_eq!(history.folder.log_bytes_after(21).unwrap(), third);
}

#[test]
fn damaged_chunk_ends_the_download() {
    let (store, mut history) = History::in_memory(200);
    history.put_bases(&[1]);
    for first in 2..=200 {
        history.change_leader();
        history.put_log(first..=first, 1);
    }
    store.flip_a_bit(&store.paths("/log/")[0]);
    let catalog = history.folder.catalog().unwrap();
    store.take_count("");
    catalog.replay(End, &mut |_| true).unwrap_err();
    let listings = store.take_count("list");
    assert!(listings < 100, "{listings} groups were listed");
}
