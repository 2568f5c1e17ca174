//! Slow glob patterns in the SCAN family: each call blocks the event loop for a bounded time.

use raftkv_storage::keyspace::Reply;
use raftkv_test_support::needs;

use crate::keyspace_support::Db;

/// Returns a pattern that fails on these names only after much backtracking.
fn pattern(length: usize) -> Vec<u8> {
    [b"*".to_vec(), b"a".repeat(length), b"b".to_vec()].concat()
}

fn name(length: usize, number: usize) -> String {
    format!("{}{number}", "a".repeat(length))
}

/// Returns the next cursor, and the number of results.
fn step(
    keyspace: &mut Db,
    command: &str,
    cursor: &[u8],
    pattern: &[u8],
) -> Result<(Vec<u8>, usize), Reply> {
    let args = [command.as_bytes(), b"k", cursor, b"COUNT", b"1000", b"MATCH", pattern];
    let Reply::Array(reply) = keyspace.call(&args) else { return Err(keyspace.call(&args)) };
    let [Reply::Bulk(next), Reply::Array(found)] = &reply[..] else { panic!("{reply:?}") };
    Ok((next.to_vec(), found.len()))
}

const KINDS: [(&str, &str); 3] =
    [("SADD k", "SSCAN"), ("HSET k v", "HSCAN"), ("ZADD k 1", "ZSCAN")];

/// Returns a keyspace with `count` names of this length.
fn filled(add: &str, count: usize, length: usize) -> Db {
    let mut keyspace = Db::new();
    for number in 0..count {
        let (words, name) = (add.split(' ').collect::<Vec<_>>(), name(length, number));
        let args = match words[..] {
            ["HSET", key, value] => ["HSET", key, &name, value].map(str::as_bytes).to_vec(),
            _ => words.iter().copied().chain([&name[..]]).map(str::as_bytes).collect(),
        };
        keyspace.call(&args);
    }
    keyspace
}

#[needs("slow-tests")]
#[test]
fn scan_returns_early_on_a_slow_pattern() {
    for (add, scan) in KINDS {
        let mut keyspace = filled(add, 600, 2_000);
        let (mut cursor, mut calls) = (b"0".to_vec(), 0);
        loop {
            let (next, found) = step(&mut keyspace, scan, &cursor, &pattern(1_000)).unwrap();
            assert_eq!(found, 0, "{scan}");
            (cursor, calls) = (next, calls + 1);
            if cursor == b"0" {
                break;
            }
        }
        assert!(calls > 500, "{scan} took {calls} steps");
        // A cheap pattern finishes in one call.
        let (next, found) = step(&mut keyspace, scan, b"0", b"*a*").unwrap();
        assert_eq!((&next[..], found > 0), (&b"0"[..], true), "{scan}");
    }
}

/// A small value is returned whole, regardless of the cursor.
#[test]
fn slow_pattern_on_a_small_value_is_bounded() {
    for (add, scan) in &KINDS[1..] {
        let mut keyspace = filled(add, 100, 60);
        let error = step(&mut keyspace, scan, b"0", &[&b"*"[..], &b"[x".repeat(4_000)].concat())
            .unwrap_err();
        assert!(matches!(&error, Reply::Error(text) if text.starts_with(b"ERR the pattern")));
        assert!(step(&mut keyspace, scan, b"0", b"*1*").unwrap().1 > 0);
    }
}
