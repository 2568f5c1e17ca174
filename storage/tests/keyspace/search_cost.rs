//! Cost estimates of searches in lists: LREM, LPOS and LINSERT cost only the elements up to their
//! last match.

use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::keyspace::command::EntryHeader;

use crate::common::{batch, shown, snapshot};

const ELEMENTS_MAX: usize = 4_000;
const HEADER: EntryHeader = EntryHeader::new(1_000_000, 7);

/// Returns a keyspace with the list `l`: `a b a`, then `length` times `x`, then `z y z`.
fn list(length: usize) -> Keyspace {
    let mut keyspace = Keyspace::default();
    let push = format!("RPUSH l a b a{} z y z", " x".repeat(length));
    keyspace.apply(1, &batch(&push).into_parts(HEADER).1.unwrap());
    keyspace
}

/// Applies an entry as the event loop does. Returns its replies and cost, unless it is heavy.
fn apply_if_light(keyspace: &mut Keyspace, lines: &str) -> Option<(String, usize)> {
    let payload = batch(lines).into_parts(HEADER).1.unwrap();
    let (replies, cost) = keyspace.apply_if_light(2, &payload, true, ELEMENTS_MAX)?;
    Some((shown(&replies), cost))
}

#[test]
fn search_that_ends_early_costs_the_same_in_a_long_list() {
    for (lines, replies) in [
        ("LREM l -1 z", "1"),
        ("LREM l 1 a", "1"),
        ("LREM l -2 z", "2"),
        ("LREM l 10 x", "10"),
        ("LREM l -1 z; LREM l -1 y; LREM l 1 b", "1 1 1"),
        ("LSET l -1 new; LREM l -1 new", "OK 1"),
        ("LINSERT l AFTER b new; LPOS l new", "* 2"),
    ] {
        let [short, long] = [5_000, 50_000].map(|length| {
            let (got, cost) = apply_if_light(&mut list(length), lines).expect(lines);
            assert_eq!(got, replies.replace('*', &(length + 7).to_string()), "{lines}");
            cost
        });
        assert!(short == long && long < 30, "{lines}: {short} and {long} elements");
    }
}

#[test]
fn search_that_may_visit_the_whole_list_is_heavy_and_changes_nothing() {
    let mut keyspace = list(5_000);
    let before = snapshot(&keyspace);
    for lines in [
        "LREM l 1 z",
        "LREM l -1 a",
        "LREM l 0 a",
        "LREM l -3 z",
        "LREM l -9223372036854775808 z",
        "LINSERT l BEFORE z new",
        // In each of these, an earlier command removes the match.
        "LREM l -1 y; LREM l -1 y",
        "LTRIM l 0 -4; LREM l -1 z",
        "LSET l 1 new; LINSERT l BEFORE b new",
        "LPOP l 3; LPOS l a",
        "RPUSH short none; RENAME l short; LREM short 1 none",
    ] {
        assert_eq!(apply_if_light(&mut keyspace, lines), None, "{lines}");
        assert!(snapshot(&keyspace) == before, "{lines}");
        let payload = batch(lines).into_parts(HEADER).1.unwrap();
        if !lines.contains("RENAME") {
            assert_eq!(keyspace.estimate_entry_cost(None, &payload, ELEMENTS_MAX).elements(), None);
        }
    }
}

#[test]
fn lpos_is_light_if_its_matches_or_maxlen_end_it_early() {
    let keyspace = list(5_000);
    let is_light = |line| {
        let reads = batch(line).into_parts(HEADER).0;
        keyspace.estimate_cost(&reads, ELEMENTS_MAX).elements().is_some()
    };
    for line in ["LPOS l b", "LPOS l z RANK -2", "LPOS l a COUNT 2", "LPOS l y COUNT 0 MAXLEN 9"] {
        assert!(is_light(line), "{line}");
    }
    for line in
        ["LPOS l y", "LPOS l a RANK 2 COUNT 2", "LPOS l a RANK 2 COUNT 0", "LPOS l a RANK 3"]
    {
        assert!(!is_light(line), "{line}");
    }
}
