//! Flow control of index builds, in simulated time: messages are delayed, and a step takes time.

use std::collections::{BTreeMap, VecDeque};

use raftkv_replica::Polled;
use raftkv_replica::limits::Limits;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, decode};
use raftkv_storage::types::{Entry, NodeId, Payload};
use raftkv_test_replicas::{Cluster, Shorthands, upgraded};

const ENTRIES_ON_LOOP: usize = 600;
/// Indexing this many documents takes about a thousand steps.
const DOCUMENTS: usize = 6_000;
const STEP_MS: u64 = 5;

fn is_step(entry: &Entry) -> bool {
    let Payload::Command(payload) = &entry.payload else { return false };
    let step = Batch::building_index(ENTRIES_ON_LOOP / 4);
    step.into_parts(decode(payload).unwrap().0).1.as_ref() == Some(payload)
}

struct Build {
    cluster: Cluster,
    leader: NodeId,
    round_trip_ms: u64,
    step_ms: BTreeMap<NodeId, u64>,
    now_ms: u64,
    busy_until_ms: BTreeMap<NodeId, u64>,
    /// The messages to each node, with their times of arrival.
    inboxes: BTreeMap<NodeId, VecDeque<(u64, raftkv_raft::Envelope)>>,
    /// The most steps that the leader has applied and a follower has not.
    longest_lag: usize,
}

impl Build {
    fn start(round_trip_ms: u64) -> Self {
        let (mut cluster, leader) = upgraded();
        let writes = (0..DOCUMENTS).map(|key| format!("HSET doc:{key} t x;"));
        cluster.run(leader, &String::from_iter(writes)).unwrap();
        cluster.tick(10);
        let limits = Limits::default().with_entries_on_loop(ENTRIES_ON_LOOP);
        cluster.ids().into_iter().for_each(|id| cluster.configure(id, |it| it.with_limits(limits)));
        cluster.submit(leader, "FT.CREATE index SCHEMA t TAG");
        let mut build = Self {
            step_ms: cluster.ids().into_iter().map(|id| (id, STEP_MS)).collect(),
            cluster,
            leader,
            round_trip_ms,
            now_ms: 0,
            busy_until_ms: BTreeMap::new(),
            inboxes: BTreeMap::new(),
            longest_lag: 0,
        };
        build.run_until(Self::is_building);
        build
    }

    fn is_building(&self) -> bool {
        self.cluster.replicas[&self.leader].keyspace().is_building_index()
    }

    /// Counts the steps after one index, up to another.
    fn steps(&self, after: u64, last: u64) -> usize {
        let log = self.cluster.logs[&self.leader].iter().rev();
        let entries = log.take_while(|entry| entry.id.index > after);
        entries.filter(|entry| entry.id.index <= last && is_step(entry)).count()
    }

    fn applied(&self, id: NodeId) -> u64 {
        self.cluster.replicas[&id].applied()
    }

    /// Returns the milliseconds that have passed.
    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> u64 {
        let started_ms = self.now_ms;
        while !is_done(self) {
            assert!(self.now_ms < 300_000, "timed out");
            self.now_ms += 1;
            self.cluster.now_us += 1_000;
            self.cluster.ids().into_iter().for_each(|id| self.run_node(id));
        }
        self.now_ms - started_ms
    }

    fn run_for(&mut self, duration_ms: u64) {
        let end_ms = self.now_ms + duration_ms;
        self.run_until(|build| build.now_ms == end_ms);
    }

    fn run_node(&mut self, id: NodeId) {
        let (now_ms, now_us, leader) = (self.now_ms, self.cluster.now_us, self.leader);
        self.cluster.skew(id, 0);
        if now_ms.is_multiple_of(10) {
            self.cluster.replica(id).tick(false);
        }
        if now_ms.is_multiple_of(100) && id != leader {
            let report = self.cluster.replica(id).report_by_id(leader);
            self.cluster.replica(leader).handle_polled(id, now_us, Polled::Report(report));
            let lag = self.steps(self.applied(id), self.applied(leader));
            self.longest_lag = self.longest_lag.max(lag);
        }
        if self.busy_until_ms.get(&id).is_some_and(|until_ms| now_ms < *until_ms) {
            return;
        }
        let inbox = self.inboxes.entry(id).or_default();
        while let Some((_, envelope)) = inbox.pop_front_if(|(at_ms, _)| *at_ms <= now_ms) {
            self.cluster.replica(id).step(envelope);
        }
        let before = self.applied(id);
        self.cluster.turn(id);
        let steps = self.steps(before, self.applied(id)) as u64;
        assert!(steps <= 1 || !self.is_building(), "{steps} steps in one iteration");
        self.busy_until_ms.insert(id, now_ms + steps * self.step_ms[&id]);
        for envelope in self.cluster.network.drain(..) {
            let delay_ms = if envelope.to == id { 0 } else { self.round_trip_ms / 2 };
            self.inboxes.entry(envelope.to).or_default().push_back((now_ms + delay_ms, envelope));
        }
    }

    /// Returns the latency of a write.
    fn write(&mut self, command: &str) -> u64 {
        let request = self.cluster.submit(self.leader, command);
        let latency_ms = self.run_until(|build| build.cluster.outcome(request).is_some());
        assert!(self.cluster.outcome(request).unwrap().is_ok());
        latency_ms
    }

    /// Writes until the build ends. Returns the longest latency.
    fn finish(&mut self) -> u64 {
        let mut slowest_ms = 0;
        while self.is_building() {
            slowest_ms = slowest_ms.max(self.write("INCR counter"));
        }
        slowest_ms
    }

    /// Checks that the steps in flight, which cover one round trip, are the last entries.
    fn assert_becomes_idle(&mut self) {
        let applied = self.applied(self.leader);
        self.run_for(2_000);
        let useless = self.steps(applied, u64::MAX) as u64;
        assert!(useless <= self.round_trip_ms / STEP_MS + 4, "{useless} useless steps");
        assert_eq!(self.cluster.replica(self.leader).wake_at_ms(), None);
    }
}

#[test]
fn build_time_does_not_depend_on_commit_latency_and_writes_stay_fast() {
    let times_ms = [2, 10, 80].map(|round_trip_ms| {
        let mut build = Build::start(round_trip_ms);
        let (slowest_ms, time_ms) = (build.finish(), build.now_ms);
        assert!(slowest_ms <= round_trip_ms + 6 * STEP_MS, "{slowest_ms} ms for {round_trip_ms}");
        build.assert_becomes_idle();
        build.cluster.assert_converges();
        time_ms
    });
    assert!(times_ms.iter().all(|time_ms| *time_ms <= times_ms[0] * 5 / 4), "{times_ms:?}");
}

#[test]
fn queue_of_steps_drains_after_they_become_slower() {
    let mut build = Build::start(80);
    build.run_for(2_000);
    build.step_ms.values_mut().for_each(|step_ms| *step_ms = 20);
    build.run_for(2_000);
    let latency_ms = build.write("SET key value");
    assert!(build.is_building() && latency_ms <= 80 + 6 * 20, "{latency_ms} ms");
}

#[test]
fn build_waits_for_a_slow_follower() {
    let mut build = Build::start(20);
    build.step_ms.insert(build.cluster.others(build.leader)[0], 3 * STEP_MS);
    build.finish();
    let steps = build.steps(0, u64::MAX);
    assert!(build.longest_lag <= steps / 10, "{} of {steps} steps", build.longest_lag);
    assert!(build.now_ms <= steps as u64 * 4 * STEP_MS, "{} ms for {steps}", build.now_ms);
}

#[test]
fn stuck_follower_does_not_stop_a_build() {
    let mut build = Build::start(20);
    let follower = build.cluster.others(build.leader)[0];
    build.step_ms.insert(follower, 10 * STEP_MS);
    build.run_until(|build| build.longest_lag > 80 || build.now_ms == 1_000);
    build.busy_until_ms.insert(follower, u64::MAX);
    build.run_for(1_000);
    let applied = build.applied(build.leader);
    build.run_for(1_000);
    let steps = build.steps(applied, u64::MAX);
    assert!((5..=12).contains(&steps), "{steps} steps in a second");
}

#[test]
fn paused_build_proposes_no_steps_and_keys_still_expire() {
    let mut build = Build::start(80);
    build.run_for(2_000);
    let limit = build.cluster.replica(build.leader).keyspace().used_memory() + 10_000;
    build.write("SET short v PX 1500");
    build.cluster.submit_batch(build.leader, AdminEntry::SetMaxmemory(Some(limit)).batch());
    build.run_until(|build| !build.is_building());
    assert!(build.cluster.replica(build.leader).keyspace().next_deadline().is_some());
    build.assert_becomes_idle();
    assert_eq!(build.cluster.replica(build.leader).keyspace().next_deadline(), None);
    build.cluster.submit_batch(build.leader, AdminEntry::SetMaxmemory(Some(0)).batch());
    build.run_until(Build::is_building);
    build.finish();
}
