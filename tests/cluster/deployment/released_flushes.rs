//! The flush backups and the record of an undo, as each release stored them, still work.
//!
//! A node runs a FLUSHALL, and then a FLUSHDB of database 1. An undo of the FLUSHALL brings back
//! only a queue, from which a worker then takes one job. The tarball has the node's `data`, its
//! `backups`, and in `recorded-ms` the time of the recording. The folder `encrypted` has the same
//! from a run with a key file.
//!
//! To add a tarball, run `released_flush_backups_are_undone_whole` with
//! `RAFTKV_RECORD=PROGRAM_OF_THAT_RELEASE`.

use std::ops::RangeInclusive;
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use raftkv_test_support::process::{Cluster, Node, run_to_end};

use super::released_data::{
    assert_data, call, format_of, formats_from, key_flag, pack, unpack, write_data,
};
use crate::flush_backups::settled;

/// The first format that has flush backups.
const FLUSH_FORMAT: u8 = 13;
/// Selects the sample data that consists of keys. A flush leaves settings and users as they are.
const DATA: RangeInclusive<u8> = 2..=3;

fn now_ms() -> i64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap()
}

/// Returns a stopped node that keeps its backups in `files`.
fn node_with_backups_in(files: &Path, flags: &[&str]) -> Cluster {
    let backups = format!("--backup-dir={}", files.join("backups").display());
    Cluster::stopped_on_disk(1, &[&[backups.as_str()], flags].concat())
}

/// Undoes the flush of one database, or the FLUSHALL, with the command line of the node's release.
fn undo(node: &Node, db: Option<u64>, flags: &[&str]) {
    let list = settled(node);
    let flush = list["flushes"].as_array().unwrap().iter().find(|it| it["db"].as_u64() == db);
    let index =
        flush.unwrap_or_else(|| panic!("no flush of {db:?} in {list}"))["index"].to_string();
    let mut command = Command::new(&node.program);
    command.args(["import", "--undo-flush", "--yes", "--flush", &index]);
    let output = run_to_end(command.args(flags).args(["--endpoint", &node.endpoint()]));
    assert!(output.status.success(), "{output:?}");
}

/// Leaves the samples of one run in `files`, and returns their format.
fn record_run(program: &str, files: &Path, flags: &[&str]) -> u8 {
    std::fs::create_dir_all(files).unwrap();
    let mut cluster = node_with_backups_in(files, flags);
    program.clone_into(&mut cluster.nodes[0].program);
    cluster.start_all();
    cluster.run("RPUSH jobs a b c");
    let node = &mut cluster.nodes[0];
    write_data(node, "flushed:", DATA);
    call(node, "", "SELECT 2|SET elsewhere v|FLUSHALL|SELECT 1|SET order paid|FLUSHDB");
    undo(node, None, &["--match=jobs"]);
    assert_eq!(call(node, "", "LPOP jobs"), "a");
    node.kill();
    let format = format_of(node);
    std::fs::rename(&node.data_dir, files.join("data")).unwrap();
    std::fs::write(files.join("recorded-ms"), now_ms().to_string()).unwrap();
    format
}

fn assert_undone_whole(files: &Path, flags: &[&str]) {
    let mut cluster = node_with_backups_in(files, flags);
    std::fs::rename(files.join("data"), &cluster.nodes[0].data_dir).unwrap();
    // Flush backups and the records of imports expire, so the node runs on the day of the sample.
    let recorded_ms = std::fs::read_to_string(files.join("recorded-ms")).unwrap();
    let shim = cluster.add_shim();
    shim.set_clock(0, recorded_ms.parse::<i64>().unwrap() - now_ms());
    cluster.start_all();
    let node = &cluster.nodes[cluster.leader()];
    undo(node, None, &[]);
    assert_data(node, "flushed:", DATA);
    assert_eq!(call(node, "", "SELECT 2|GET elsewhere"), "v");
    assert_eq!(call(node, "", "LRANGE jobs 0 -1"), "b c", "the finished job is queued again");
    undo(node, Some(1), &[]);
    assert_eq!(call(node, "", "SELECT 1|GET order"), "paid");
}

#[test]
fn released_flush_backups_are_undone_whole() {
    let keys = tempfile::tempdir().unwrap();
    let key = key_flag(keys.path());
    if let Ok(program) = std::env::var("RAFTKV_RECORD") {
        let files = tempfile::tempdir().unwrap();
        let format = record_run(&program, files.path(), &[]);
        record_run(&program, &files.path().join("encrypted"), &[&key]);
        return pack(files.path(), &format!("flushes-{format}"));
    }
    for format in formats_from(FLUSH_FORMAT) {
        let files = tempfile::tempdir().unwrap();
        unpack(files.path(), &format!("flushes-{format}"), &[]);
        assert_undone_whole(files.path(), &[]);
        assert_undone_whole(&files.path().join("encrypted"), &[&key]);
    }
}
