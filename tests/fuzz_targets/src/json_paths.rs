//! Fuzz target for the parser and the evaluator of JSON paths. A path is either refused, or every
//! command finds the same number of matches.
//!
//! An input is a path, optionally followed by a line with a document.

use raftkv_storage::keyspace::Reply;
use raftkv_test_support::keyspace::Db;

use super::replicas::Replicas;

const DOCUMENT: &[u8] = br#"{"a":[1,2.5,{"a":true,"b":"x"},[[]]],"b":{"a":null,"c d":"y"},"":-1}"#;

/// Plays one input.
pub fn run(data: &[u8]) {
    let mut lines = data.splitn(2, |byte| *byte == b'\n');
    let (path, document) = (lines.next().unwrap_or_default(), lines.next().unwrap_or(DOCUMENT));
    let mut db = Db::upgraded();
    if db.call(&[b"JSON.SET", b"k", b"$", document]) != Reply::Ok {
        return;
    }
    let mut replicas = Replicas::default();
    replicas.call(&[b"JSON.SET", b"k", b"$", document]);
    replicas.call(&[b"JSON.GET", b"k", path]);
    replicas.call(&[b"JSON.DEL", b"k", path]);
    replicas.finish();
    let lengths = db.call(&[b"JSON.ARRLEN", b"k", path]);
    if let (Reply::Array(lengths), Reply::Bulk(values)) =
        (&lengths, db.call(&[b"JSON.GET", b"k", path]))
    {
        // The matches are inside one more array, which can exceed the limit on depth.
        if db.call(&[b"JSON.SET", b"matches", b"$", &values]) == Reply::Ok {
            assert_eq!(db.run("JSON.ARRLEN matches"), lengths.len().to_string());
        }
    }
    let before = db.run("JSON.GET k");
    let deleted = db.call(&[b"JSON.DEL", b"k", path]);
    assert_eq!(db.run("JSON.GET k") != before, matches!(deleted, Reply::Integer(1..)));
}
