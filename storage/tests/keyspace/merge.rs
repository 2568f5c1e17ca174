//! Merged batches give each client the reply and the state that its own batch would.

use raftkv_storage::keyspace::command::{Batch, Merger};
use raftkv_storage::keyspace::{DbIndex, FeatureLevel};
use raftkv_test_support::http::{self, Condition};

use crate::common::{at_level, batch, transaction};

#[test]
fn merged_commands_run_as_they_do_alone() {
    let [mut alone, mut merged] = [FeatureLevel::LATEST; 2].map(at_level);
    for lines in [
        ["SET a 1", "INCR n", "HSET h f v", "RPUSH l x y"],
        ["INCR h", "INCR a", "SET n x", "LPUSH l z"],
        ["GET a", "GET h", "LLEN l", "GET a"],
    ] {
        let (mut merger, mut group) = (Merger::default(), batch(lines[0]));
        for line in &lines[1..] {
            let mut next = batch(line);
            assert!(merger.merge(&mut group, &mut next) && next.is_empty(), "{line}");
        }
        assert_eq!(merged.execute(group), lines.map(|line| alone.execute(batch(line))).concat());
    }
}

#[test]
fn commands_that_could_affect_each_other_stay_apart() {
    let other_database = batch("SET c 1").in_database(DbIndex::parse(b"1").unwrap());
    let lines =
        ["SET a 2", "INCR b", "GET c", "GETSET c 1", "SET c 1 NX", "MSET c 1 a 2", "SETBIT c 9 1"];
    let mut others: Vec<Batch> = lines.map(batch).into();
    others.extend([other_database, transaction("SET c 1")]);
    for mut other in others {
        let (mut merger, mut group) = (Merger::default(), batch("SET a 1"));
        assert!(merger.merge(&mut group, &mut batch("SET b 1")));
        assert!(!merger.merge(&mut group, &mut other), "{other:?}");
        assert_eq!((group.len(), other.len()), (2, 1));
    }
    assert!(!Merger::default().merge(&mut batch("GET a"), &mut batch("LRANGE l 0 -1")));
}

#[test]
fn http_requests_without_conditions_are_merged() {
    let put = |key: &[u8], condition| http::put(key, b"v", None, condition);
    let (mut merger, mut writes) = (Merger::default(), put(b"a", Condition::None));
    assert!(merger.merge(&mut writes, &mut put(b"b", Condition::None)));
    assert!(!merger.merge(&mut writes, &mut put(b"b", Condition::None)));
    assert!(!merger.merge(&mut writes, &mut put(b"lock", Condition::Absent)));
    let mut reads = http::get(b"a");
    assert!(merger.merge(&mut reads, &mut http::get(b"b")));
    let mut store = at_level(FeatureLevel::LATEST);
    let (written, read) = (store.execute(writes), store.execute(reads));
    for at in 0..2 {
        let version = http::found(&read[at]).unwrap().unwrap().version;
        assert_eq!(http::written(&written[at]), Some(http::Outcome::Done(Some(version))));
    }
}
