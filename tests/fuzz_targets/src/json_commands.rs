//! Fuzz target for the JSON commands. A command that fails changes nothing, no view sees a later
//! write, and every document survives its text, DUMP and a snapshot.
//!
//! An input is lines of words. The first word of a line is a command without its prefix.

use raftkv_storage::keyspace::command::lookup;
use raftkv_storage::keyspace::{Keyspace, Reply};
use raftkv_test_support::keyspace::Db;

use super::common::bytes_of;
use super::replicas::Replicas;

/// A write with many matches multiplies a document, so an input ends at this size.
const MEMORY_BYTES_MAX: u64 = 1 << 20;

/// Plays one input.
pub fn run(data: &[u8]) {
    let (mut db, mut replicas) = (Db::upgraded(), Replicas::default());
    for line in data.split(|byte| *byte == b'\n') {
        let line = [b"json.", line].concat();
        let words: Vec<_> = line.split(|byte| *byte == b' ').collect();
        if !lookup(words[0]).is_some_and(|spec| spec.accepts(words.len() - 1)) {
            continue;
        }
        let view = db.keyspace.view();
        let (bytes, digest) = (bytes_of(&view), view.digest());
        replicas.call(&words);
        let reply = db.call(&words);
        assert!(bytes_of(&view) == bytes, "a view changes when the keyspace does");
        assert!(!matches!(reply, Reply::Error(_)) || db.keyspace.view().digest() == digest);
        if db.keyspace.used_memory() > MEMORY_BYTES_MAX {
            return;
        }
    }
    replicas.finish();
    // Loading counts the memory from scratch.
    let loaded = Keyspace::read_from(&mut &bytes_of(&db.keyspace.view())[..]).unwrap();
    assert_eq!(loaded.view().digest(), db.keyspace.view().digest());
    assert_eq!(loaded.used_memory(), db.keyspace.used_memory());
    let Reply::Array(keys) = db.call(&[b"KEYS", b"*"]) else { panic!("KEYS returns an array") };
    for key in keys {
        let Reply::Bulk(key) = key else { panic!("{key:?}") };
        assert_round_trips(&mut db, &key);
    }
}

/// Checks that a document's text and its DUMP payload both give the same document again.
pub(crate) fn assert_round_trips(db: &mut Db, key: &[u8]) {
    let [text, dump] = [&b"JSON.GET"[..], b"DUMP"].map(|name| db.call(&[name, key]));
    let (Reply::Bulk(text), Reply::Bulk(dump)) = (text, dump) else { panic!("no document") };
    let mut other = Db::upgraded();
    assert_eq!(other.call(&[b"JSON.SET", b"set", b"$", &text]), Reply::Ok);
    assert_eq!(other.call(&[b"RESTORE", b"restored", b"0", &dump]), Reply::Ok);
    for key in [&b"set"[..], b"restored"] {
        assert_eq!(other.call(&[b"JSON.GET", key]), Reply::Bulk(text.clone()));
    }
}
