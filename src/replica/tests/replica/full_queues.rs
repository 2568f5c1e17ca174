//! At `maxmemory`, the leader withholds the jobs of a queue if they only fail.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::memory::is_out_of_memory;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, Shorthands, batch, upgraded};
use raftkv_test_support::keyspace::interpreter::Steps;

const JOBS: usize = 60;
/// The ways to take a job: a command, a transaction, a script that needs the reserve, and one that
/// Redis would run at its limit too.
const TAKES: [&str; 4] = [
    "LMOVE jobs active LEFT RIGHT",
    "MULTI LMOVE jobs active LEFT RIGHT; INCR taken",
    "EVAL #! 0 INCR taken | LMOVE jobs active LEFT RIGHT",
    "EVAL s 0 DEL lock | LMOVE jobs active LEFT RIGHT",
];

struct FullQueue {
    cluster: Cluster,
    leader: NodeId,
}

impl FullQueue {
    fn new() -> Self {
        let (mut cluster, leader) = upgraded();
        let jobs = format!("{} ", "j".repeat(500)).repeat(JOBS);
        cluster
            .run(leader, &format!("RPUSH jobs {jobs}; RPUSH other a b; HSET job:1 f v"))
            .unwrap();
        assert!(cluster.start_scripts(leader).is_none());
        let mut queue = Self { cluster, leader };
        queue.set_limit(1);
        queue
    }

    fn set_limit(&mut self, bytes: u64) {
        self.cluster.run_batch(self.leader, AdminEntry::SetMaxmemory(Some(bytes)).batch()).unwrap();
    }

    /// Runs a request, which is a transaction after `MULTI`. Returns false if it gets OOM.
    fn accepts(&mut self, lines: &str) -> bool {
        let Self { cluster, leader } = self;
        let mut commands = batch(lines.trim_start_matches("MULTI "));
        if lines.starts_with("MULTI ") {
            commands.set_atomic();
        }
        let request = cluster.submit_batch(*leader, commands);
        if let Some(work) = cluster.start_scripts(*leader) {
            cluster.replica(*leader).finish_scripts(work.run(&mut Steps, |_, _| false));
        }
        cluster.settle();
        !cluster.outcome(request).unwrap().iter().flatten().any(is_out_of_memory)
    }

    /// Takes jobs that each make a refused write, and returns how many were handed out.
    fn work(&mut self, take: &str, refused: &str) -> usize {
        (0..JOBS).take_while(|_| self.accepts(take) && !self.accepts(refused)).count()
    }

    fn waiting(&mut self) -> usize {
        match self.cluster.run(self.leader, "LLEN jobs").unwrap()[..] {
            [Reply::Integer(length)] => length as usize,
            ref other => panic!("{other:?}"),
        }
    }
}

#[test]
fn jobs_whose_writes_are_refused_wait_until_the_limit_is_raised() {
    let writes = ["SET result 1", "EVAL #! 0 RPUSH mails a", "MULTI INCR n; INCR m", "SADD done a"];
    for (take, write) in TAKES.into_iter().zip(writes) {
        let mut queue = FullQueue::new();
        let taken = queue.work(take, write);
        assert!((1..20).contains(&taken), "{take}: {taken}");
        assert_eq!(queue.waiting(), JOBS - taken, "{take}");
        assert!(queue.accepts("EVAL #! 0 ZADD failed 1 a | LREM other 1 a"));
        assert!(queue.accepts("LMOVE other active LEFT RIGHT"));
        queue.set_limit(1 << 30);
        assert!(queue.accepts(take) && queue.accepts(write));
        queue.cluster.assert_converges();
    }
}

#[test]
fn queue_that_shrinks_drains_beside_refused_writes() {
    for take in TAKES {
        let mut queue = FullQueue::new();
        for _ in 0..JOBS {
            assert!(queue.accepts(take), "{take}");
            assert!(!queue.accepts("SET unrelated 1") && queue.accepts("LPOP active"));
        }
        assert_eq!(queue.waiting(), 0);
    }
}

#[test]
fn queue_that_shrinks_goes_on_after_other_data_has_grown() {
    let mut queue = FullQueue::new();
    assert!(queue.accepts(TAKES[0]) && queue.accepts("LPOP active"));
    let growth = format!("EVAL s 0 LMOVE other taken LEFT RIGHT | SET big {}", "x".repeat(40_000));
    assert!(queue.accepts(&growth));
    let mut waits = 0;
    while queue.waiting() > 0 {
        if queue.accepts(TAKES[0]) {
            assert!(!queue.accepts("SET unrelated 1") && queue.accepts("LPOP active"));
        } else {
            waits += 1;
            assert_eq!(waits, 1);
            queue.cluster.tick(210);
        }
    }
    assert_eq!(waits, 1);
}

#[test]
fn queue_that_keeps_finished_jobs_drains_beside_its_refused_producer() {
    for take in TAKES {
        assert_eq!(FullQueue::new().work(take, "RPUSH jobs new"), JOBS, "{take}");
    }
}

#[test]
fn request_that_quotes_the_oom_error_withholds_nothing() {
    let mut queue = FullQueue::new();
    assert!(queue.accepts(TAKES[0]));
    let mut report = batch("LPOP jobs 0");
    let rpush = raftkv_storage::keyspace::command::lookup(b"rpush").unwrap();
    report.push(rpush, &[b"jobs", b"Error: OOM command not allowed when used memory"]);
    queue.cluster.run_batch(queue.leader, report).unwrap();
    assert!(TAKES.iter().all(|take| queue.accepts(take)));
}

#[test]
fn job_that_was_popped_can_be_recorded_by_a_later_request() {
    let job = "j".repeat(500);
    let records = [
        format!("MULTI ZADD index 1 tag; HSET unacked tag [{job},queue]"),
        format!("MULTI HSET job:{job} status started; EXPIRE job:{job} 90; SADD running tag"),
        format!("ZADD started 1 {job}"),
    ];
    for pop in ["LPOP jobs", "RPOP jobs 1", "LMPOP 1 jobs LEFT", "BRPOP jobs 0", TAKES[0]] {
        let mut queue = FullQueue::new();
        assert!(records.iter().all(|record| !queue.accepts(record)), "nothing was popped");
        if pop.starts_with('B') {
            queue.cluster.wait(queue.leader, pop);
        } else {
            assert!(queue.accepts(pop));
        }
        assert!(records.iter().all(|record| queue.accepts(record)), "{pop}");
        for other in [
            "MULTI ZADD index 1 other; HSET unacked other jobs".to_owned(),
            format!("MULTI HSET unacked new {job}; RPUSH jobs new"),
            format!("RPUSH jobs {job}"),
            format!("SET copy {job}"),
        ] {
            assert!(!queue.accepts(&other), "{pop}: {other}");
        }
        let repeats = (0..20).take_while(|n| queue.accepts(&format!("HSET copies {n} {job}")));
        assert!(repeats.count() < 8);
        queue.cluster.assert_converges();
    }
}

#[test]
fn job_that_fills_the_memory_can_be_recorded_by_the_worker_that_waited() {
    let mut queue = FullQueue::new();
    queue.set_limit(1 << 30);
    queue.cluster.wait(queue.leader, "BRPOP mails 0");
    queue.set_limit(100_000);
    assert!(queue.accepts("MULTI RPUSH mails mail:1; SETRANGE large 100000 x"));
    assert!(!queue.accepts("HSET unacked tag mail:2"));
    assert!(queue.accepts("MULTI ZADD index 1 tag; HSET unacked tag mail:1"));
}

#[test]
fn withheld_queue_is_released_when_the_data_shrinks_and_retried_after_a_minute() {
    let mut queue = FullQueue::new();
    queue.work(TAKES[0], "SET result 1");
    assert!(!queue.accepts(TAKES[0]));
    queue.cluster.tick(6_010);
    assert_eq!(queue.work(TAKES[0], "SET result 1"), 1);
    assert!(queue.accepts("DEL active") && queue.accepts(TAKES[0]));
}

#[test]
fn job_that_was_handed_out_may_update_its_own_record() {
    let progress = "EVAL #! 0 HSET job:1 progress 50 | XADD events * progress 50";
    let log = "EVAL #! 0 EXISTS job:1 | RPUSH job:1:log line";
    let mut queue = FullQueue::new();
    assert!(!queue.accepts(progress) && !queue.accepts(log));
    assert!(queue.accepts("EVAL #! 0 LMOVE jobs active LEFT RIGHT | HSET job:1 started 1"));
    assert!(queue.accepts(progress) && queue.accepts(log));
    for producer in ["RPUSH jobs new", "ZADD delayed 1 new", "HSET job:2 f v"] {
        assert!(!queue.accepts(&format!("EVAL #! 0 HINCRBY job:1 n 1 | {producer}")), "{producer}");
    }
    queue.cluster.assert_converges();
}
