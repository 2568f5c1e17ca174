//! Limits that Redis lacks: a transaction or a script that reaches one has no effect.

use raftkv_replica::limits::Limits;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::memory::{Reservation, WorkingMemory};
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, Shorthands, batch, upgraded};
use raftkv_test_support::keyspace::interpreter::Steps;
use raftkv_test_support::keyspace::show;

use super::steps::joined;

/// A cluster with strings of at most 1 MiB, and one key of several types.
struct Limited {
    cluster: Cluster,
    leader: NodeId,
}

impl Limited {
    fn new() -> Self {
        let (mut cluster, leader) = upgraded();
        cluster.configure(leader, |replica| replica.with_limits(Limits::of_values(1 << 20)));
        cluster.run_batch(leader, AdminEntry::SetMaxmemory(Some(64 << 20)).batch()).unwrap();
        let keys = format!(
            "SETRANGE full 1048575 x; RPUSH list{}; SADD set a; JSON.SET doc $ [1]; \
             FT.CREATE index SCHEMA t TEXT",
            " x".repeat(5_000)
        );
        cluster.run(leader, &keys).unwrap();
        assert!(cluster.start_scripts(leader).is_none());
        Self { cluster, leader }
    }

    /// Runs a batch with 100 kB of working memory.
    fn run(&mut self, mut batch: Batch) -> Vec<Reply> {
        let Self { cluster, leader } = self;
        batch.set_reservation(Reservation::new(&WorkingMemory::new(100_000).into()));
        let request = cluster.submit_batch(*leader, batch);
        if let Some(work) = cluster.start_scripts(*leader) {
            cluster.replica(*leader).finish_scripts(work.run(&mut Steps, |_, _| false));
        }
        cluster.settle();
        cluster.outcome(request).unwrap().clone().unwrap()
    }

    /// Returns the last reply, and whether the batch has created `mark`.
    fn outcome(&mut self, request: Batch) -> (String, bool) {
        let reply = show(self.run(request).last().unwrap());
        (reply, self.run(batch("DEL mark")) == [Reply::Integer(1)])
    }
}

fn transaction(commands: &str) -> Batch {
    let mut batch = batch(commands);
    batch.set_atomic();
    batch
}

/// Returns commands that Redis would run, each with a part of our error.
fn beyond_limits() -> Vec<(String, &'static str)> {
    vec![
        ("LRANGE list 0 -1".into(), "working memory"),
        ("DUMP full".into(), "working memory"),
        (format!("MGET{}", " k".repeat(10_000)), "working memory"),
        ("APPEND full x".into(), "maximum allowed size"),
        ("SETRANGE new 1048576 x".into(), "maximum allowed size"),
        ("SETBIT new 8388608 1".into(), "bit offset"),
        ("BITFIELD new SET u8 8388608 1".into(), "bit offset"),
        ("SRANDMEMBER set -2000000".into(), "out of range"),
        (format!("JSON.GET doc{}", " $".repeat(1025)), "at most 1024 paths"),
        (format!("JSON.DEL doc ${}", ".a".repeat(40_000)), "path is longer"),
        (format!("JSON.SET doc $[?{}@{}] 1", "(".repeat(40), ")".repeat(40)), "too deeply"),
        ("JSON.DEL doc $[?(@=~'a')]".into(), "only in reads"),
        ("FT.SEARCH index * LIMIT 0 2000000".into(), "exceeds the limit"),
        ("FT.SEARCH index a HIGHLIGHT".into(), "not supported"),
        (format!("FT.ALIASADD {} index", "a".repeat(2_000)), "exceeds the limit"),
        (format!("GEOSEARCHSTORE to from BYPOLYGON 1025{}", " 1 1".repeat(1025)), "vertices"),
    ]
}

#[test]
fn transaction_that_reaches_a_limit_is_discarded() {
    let mut limited = Limited::new();
    for (command, error) in beyond_limits() {
        for request in [
            transaction(&format!("{command}; SET mark 1")),
            transaction(&format!("SET mark 1; EVAL s 0 {command}")),
            joined(&["INCR n", &format!("MULTI {command}; SET mark 1")]),
        ] {
            let is_joined = !request.steps().is_empty();
            let (reply, has_written) = limited.outcome(request);
            assert!(!has_written, "{command:.40}: {reply}");
            // The leader leaves an expensive step for the next request.
            let is_left = is_joined && reply.parse::<u64>().is_ok();
            let is_refused = reply.starts_with("EXECABORT") && reply.contains(error);
            assert!(is_left || is_refused, "{command:.40}: {reply}");
        }
    }
    limited.cluster.assert_converges();
}

#[test]
fn script_that_reaches_a_limit_loses_its_writes_even_if_it_goes_on() {
    let mut limited = Limited::new();
    let long_key = (format!("SET {} v", "k".repeat(70_000)), "key is longer");
    for (command, error) in beyond_limits().into_iter().chain([long_key]) {
        for script in [format!("SET mark 1 | {command}"), format!("{command} | SET mark 1")] {
            let (reply, has_written) = limited.outcome(batch(&format!("EVAL s 0 {script}")));
            assert!(!has_written && reply.contains(error), "{script:.40}: {reply}");
        }
    }
}

#[test]
fn aborted_script_discards_its_transaction() {
    let outcome = Limited::new().outcome(transaction("SET mark 1; EVAL s 0 ABORT"));
    assert_eq!(outcome, ("EXECABORT Transaction discarded because of: aborted".into(), false));
}

#[test]
fn errors_that_redis_has_too_leave_the_other_writes() {
    let mut limited = Limited::new();
    for command in [
        "LRANGE set 0 -1",
        "APPEND list x",
        "SETBIT list 8388607 1",
        "SETRANGE new 536870912 x",
        "SETBIT new 4294967296 1",
        "JSON.SET doc $[ 1",
    ] {
        assert!(limited.outcome(transaction(&format!("SET mark 1; {command}"))).1, "{command}");
        assert!(limited.outcome(batch(&format!("EVAL s 0 SET mark 1 | {command}"))).1, "{command}");
    }
}

#[test]
fn requests_without_writes_and_pipelines_go_on_after_a_limit() {
    let mut limited = Limited::new();
    for request in [
        transaction("LRANGE list 0 -1; LLEN list"),
        batch("EVAL s 0 LRANGE list 0 -1 | LLEN list"),
        joined(&["INCR n", "APPEND full x", "MULTI LRANGE list 0 -1; LLEN list"]),
    ] {
        assert_eq!(limited.outcome(request).0, "5000");
    }
}

#[test]
fn writes_are_discarded_if_the_replies_cannot_be_delivered() {
    let mut limited = Limited::new();
    for request in [
        transaction("GET full; SET mark 1"),
        transaction("SWAPDB 0 1; SELECT 1; GET full; SELECT 0; SWAPDB 0 1; SET mark 1"),
        batch("EVAL s 0 SET mark 1 | GET full"),
        joined(&["INCR n", "MULTI SET mark 1; GET full"]),
    ] {
        // JSON escapes each zero byte as six bytes.
        for (bytes, text_bytes, fits) in [(1, 7, false), (2, 5, false), (2, 7, true)] {
            let mut request = request.clone();
            request.limit_reply_text(text_bytes << 20);
            let mut forwarded = Batch::from_wire(&request.to_wire()).unwrap();
            forwarded.limit_reply_bytes(bytes << 20);
            let (reply, has_written) = limited.outcome(forwarded);
            assert_eq!((has_written, reply.contains("read less")), (fits, !fits), "{reply:.99}");
        }
    }
}
