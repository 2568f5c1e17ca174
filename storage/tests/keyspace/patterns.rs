//! Slow glob patterns in the SCAN family: each call blocks the event loop for a bounded time.

use raftkv_storage::keyspace::Reply;

use crate::keyspace_support::Db;

/// Matches none of these names, and finds that out late.
fn pattern(length: usize) -> Vec<u8> {
    [b"*".to_vec(), b"a".repeat(length), b"b".to_vec()].concat()
}

fn name(length: usize, number: usize) -> String {
    format!("{}{number}", "a".repeat(length))
}

/// Returns the next cursor, and how much was found.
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

/// Returns a value of so many names.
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

#[test]
fn a_step_ends_when_its_pattern_has_taken_long() {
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
        // Others see all at once.
        let (next, found) = step(&mut keyspace, scan, b"0", b"*a*").unwrap();
        assert_eq!((&next[..], found > 0), (&b"0"[..], true), "{scan}");
    }
}

/// They are shown at once, whatever the cursor.
#[test]
fn small_values_are_not_searched_for_long() {
    for (add, scan) in &KINDS[1..] {
        let mut keyspace = filled(add, 100, 60);
        let error = step(&mut keyspace, scan, b"0", &[&b"*"[..], &b"[x".repeat(4_000)].concat())
            .unwrap_err();
        assert!(matches!(&error, Reply::Error(text) if text.starts_with(b"ERR the pattern")));
        assert!(step(&mut keyspace, scan, b"0", b"*1*").unwrap().1 > 0);
    }
}
