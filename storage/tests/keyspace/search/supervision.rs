//! Long reads under a supervisor: timeouts, stops, and the lending of working memory.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{EntryHeader, Supervisor};
use raftkv_storage::keyspace::memory::{Reservation, WorkingMemory};

use super::{assert_refused, prepared, unbuild};
use crate::common::{batch, call};
use crate::keyspace_support::Db;

/// A supervisor whose clock advances by a millisecond at each of its decisions.
#[derive(Debug)]
struct Counter {
    now_ms: AtomicU64,
    client_leaves_ms: u64,
}

impl Supervisor for Counter {
    fn now_ms(&self) -> u64 {
        self.now_ms.load(Relaxed)
    }

    fn may_continue(&self, _: Option<usize>, deadline_ms: u64) -> bool {
        self.now_ms.fetch_add(1, Relaxed) < deadline_ms.min(self.client_leaves_ms)
    }
}

fn read(db: &Db, lines: &str, client_leaves_ms: u64) -> Vec<Reply> {
    let reads = batch(lines).into_parts(EntryHeader::new(db.now, 0)).0;
    let counter = Counter { now_ms: 0.into(), client_leaves_ms };
    db.keyspace.view().read_supervised(&reads, db.now, &counter).0
}

fn documents() -> Db {
    let mut db = prepared(
        "FT.CREATE i SCHEMA n NUMERIC s TEXT v VECTOR FLAT 6 TYPE INT8 DIM 512 DISTANCE_METRIC L2",
    );
    let vector = "v".repeat(512);
    for key in 0..3_000 {
        db.run(&format!("HSET {key:050} n {key} s green,tea,{key:050} v {vector}"));
    }
    db.run(&format!("SET text {}", "a".repeat(1_000)));
    db
}

#[test]
fn search_fails_at_its_timeout_unless_it_is_logged() {
    let db = &mut documents();
    let nearest = format!("\"*=>[KNN 1 @v $p]\" PARAMS 2 p {}", "v".repeat(512));
    for _ in ["built", "unbuilt"] {
        for line in [
            "FT.AGGREGATE i * FILTER @n+@n LIMIT 0 0",
            "FT.SEARCH i * SORTBY s",
            "FT.SEARCH i *0001* LIMIT 0 0",
            &format!("FT.SEARCH i {nearest}"),
        ] {
            let whole = call(db, line);
            let replies = read(db, &format!("{line} TIMEOUT 3; {line} TIMEOUT 0"), u64::MAX);
            assert_refused(&replies[0], "Timeout limit was reached", line);
            assert_eq!(replies[1], whole, "{line:.50}");
            assert_eq!(db.execute(batch(&format!("SET k v; {line} TIMEOUT 3")))[1], whole);
        }
        unbuild(db);
    }
}

#[test]
fn stopped_read_returns_an_error_and_never_a_part_of_its_result() {
    let db = &mut documents();
    unbuild(db);
    for line in ["KEYS *", "KEYS *001*", "LCS text text", "FT.INFO i", "FT.SEARCH i tea"] {
        for reply in read(db, &format!("{line}; GET text"), 2) {
            assert_refused(&reply, "client has closed", line);
        }
    }
}

#[test]
fn lender_gets_its_memory_back_before_new_large_requests() {
    let budget = Arc::new(WorkingMemory::new(64 << 20));
    let [first, second, third] = [(); 3].map(|()| Reservation::new(&budget));
    assert!(first.try_reserve(usize::MAX, false) && !second.try_reserve(usize::MAX, false));
    assert!(first.lend(5 << 20).is_none(), "no request waits");
    budget.set_has_waiters(true);
    let mut loan = first.lend(5 << 20).unwrap();
    assert!(second.try_reserve(usize::MAX, false));
    assert!(second.lend(5 << 20).is_none(), "the lenders would keep over an eighth");
    assert!(!loan.try_reclaim());
    let _other = second.lend(3 << 20).unwrap();
    assert!(!third.try_reserve(2 << 20, false));
    assert!(loan.try_reclaim());
    drop(loan);
    assert_eq!(budget.used(), (56 + 3) << 20);
    assert!(third.try_reserve(2 << 20, false));
}
