//! Cost estimates of in-place string edits: an entry is heavy only if it may copy a long string.

use raftkv_storage::keyspace::command::{Batch, EntryHeader};
use raftkv_storage::keyspace::{Keyspace, Reply};

use crate::common::batch;

/// Far below the cost of copying `k`, and above that of the arguments.
const ELEMENTS_MAX: usize = 500;
const NOW_MS: u64 = 1_000_000;
const EDITS: [&str; 4] =
    ["SETBIT k 7000000 1", "SETRANGE k 900000 x", "APPEND k x", "BITFIELD k INCRBY u8 #900000 1"];

fn apply(keyspace: &mut Keyspace, lines: &str) -> Vec<Reply> {
    let payload = batch(lines).into_parts(EntryHeader::new(NOW_MS, 7)).1.unwrap();
    keyspace.apply(keyspace.applied() + 1, &payload)
}

fn is_heavy_at(keyspace: &Keyspace, lines: &str, time_ms: u64) -> bool {
    let (reads, payload) = batch(lines).into_parts(EntryHeader::new(time_ms, 7));
    let cost = keyspace.estimate_entry_cost(Some(&reads), &payload.unwrap(), ELEMENTS_MAX);
    cost.elements().is_none()
}

fn is_heavy(keyspace: &Keyspace, lines: &str) -> bool {
    is_heavy_at(keyspace, lines, NOW_MS)
}

/// Returns a keyspace in which `k` has a megabyte and spare capacity, and expires in a second.
fn edited() -> Keyspace {
    let mut keyspace = Keyspace::default();
    (0..100).for_each(|key| drop(apply(&mut keyspace, &format!("SET {key} v"))));
    apply(&mut keyspace, "SETRANGE k 1000000 x; PEXPIRE k 1000; APPEND k x");
    keyspace
}

#[test]
fn edits_of_an_unshared_string_are_light() {
    let keyspace = edited();
    for edit in EDITS {
        let pipeline = [edit, "STRLEN k", "SET other v", "GET other"].join("; ");
        assert!(!is_heavy(&keyspace, &[&pipeline[..]; 10].join("; ")), "{edit}");
    }
}

#[test]
fn edits_are_heavy_while_a_view_or_a_reply_shares_the_string() {
    for edit in EDITS {
        let mut keyspace = edited();
        let view = keyspace.view();
        assert!(is_heavy(&keyspace, edit), "{edit}");
        // These copy the path to the key, but not its record.
        (0..100).for_each(|key| drop(apply(&mut keyspace, &format!("SET {key} w"))));
        assert!(is_heavy(&keyspace, edit), "{edit}");
        drop(view);
        let replies = apply(&mut keyspace, "SET other v; GETRANGE k 0 0");
        assert!(is_heavy(&keyspace, edit), "{edit}");
        drop(replies);
        assert!(!is_heavy(&keyspace, edit), "{edit}");
    }
}

#[test]
fn edits_are_heavy_after_a_command_that_shares_or_replaces_the_string() {
    let keyspace = edited();
    let earlier = ["GET k", "MGET a k", "SORT_RO l GET *", "COPY k b", "DEL k", "FLUSHALL"];
    for (edit, earlier) in EDITS.iter().flat_map(|edit| earlier.map(|earlier| (edit, earlier))) {
        assert!(is_heavy(&keyspace, &format!("{earlier}; {edit}")), "{earlier}; {edit}");
        assert!(is_heavy(&keyspace, &format!("{edit}; {earlier}; {edit}")), "{earlier}; {edit}");
    }
}

#[test]
fn edits_are_heavy_if_they_allocate_a_long_buffer() {
    let keyspace = edited();
    assert!(is_heavy(&keyspace, "SETRANGE k 1200000 x"));
    let append = format!("APPEND k {}", "x".repeat(50_000));
    assert!(!is_heavy(&keyspace, &append));
    assert!(is_heavy(&keyspace, &[&append[..]; 3].join("; ")));
    assert!(is_heavy_at(&keyspace, EDITS[0], NOW_MS + 1_000), "the key has expired");
}

/// Each of these copies or hashes megabytes, although it has few arguments and elements.
#[test]
fn commands_with_large_elements_are_heavy() {
    let (mut keyspace, large) = (Keyspace::default(), "x".repeat(Batch::LARGE_BYTES));
    for command in ["RPUSH l small", "HSET h field", "SADD s", "PUBLISH channel"] {
        let line = format!("{command} {large}");
        assert!(is_heavy(&keyspace, &line), "{command}");
        apply(&mut keyspace, &line);
    }
    for command in ["LMOVE l other RIGHT LEFT", "BRPOPLPUSH l other 0", "SUNIONSTORE other s"] {
        assert!(is_heavy(&keyspace, command), "{command}");
    }
    assert!(!is_heavy(&keyspace, "LPUSH l small; HSET h other 1"));
    apply(&mut keyspace, "RPUSH l small");
    assert!(!is_heavy(&keyspace, "LMOVE l other RIGHT LEFT"));
}
