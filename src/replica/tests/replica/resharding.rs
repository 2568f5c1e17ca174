//! Online resharding: the pause of a source, and the versions of a restored target.

use std::io::Cursor;
use std::path::Path;

use raftkv_raft::{Options, Role};
use raftkv_replica::persist::backup::{self, Backup, Origin};
use raftkv_replica::persist::forced_recovery::ForcedRecovery;
use raftkv_replica::persist::new_cluster::NewCluster;
use raftkv_replica::timeline::Purpose;
use raftkv_replica::{Input, RequestId};
use raftkv_storage::data_dir::{self, Survivor};
use raftkv_storage::keyspace::Reply::{self, Integer};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::reshard::{self, Sent};
use raftkv_storage::keyspace::{FeatureLevel, http};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::reshard::{Group, Phase, Record, Step};
use raftkv_storage::types::{ClusterId, Index, NodeId, Payload};
use raftkv_test_replicas::{Cluster, Shorthands, batch, bulk, pair, upgraded};
use raftkv_test_support::disk::SimDisk;
use raftkv_test_support::keyspace::Db;
use raftkv_test_support::keyspace::interpreter::Steps;

use super::scripts::evaluate;

const PAUSE: Step = Step::Pause(1);
const COMMIT: Step = Step::Commit(1);
const ABORT: Step = Step::Abort(1);
/// The length of a source's log. It exceeds the gap that a restore leaves.
const LONG_LOG: Index = 1 << 40;

fn begin(phase: Phase) -> Step {
    let (coordinator, pause_ms, progress) = Default::default();
    let others = vec![Group::default()];
    Step::Begin(
        Record {
            id: 1,
            phase,
            coordinator,
            pause_ms,
            others,
            progress,
            is_inherited: false,
            ancestry: Default::default(),
        }
        .into(),
    )
}

fn submit_step(cluster: &mut Cluster, leader: NodeId, step: &Step) -> RequestId {
    cluster.submit_batch(leader, reshard::step(step))
}

fn run_step(cluster: &mut Cluster, leader: NodeId, step: &Step) {
    assert_eq!(cluster.run_batch(leader, reshard::step(step)), Ok(vec![Reply::Ok]));
}

/// Returns a source that is not paused yet, and its leader.
fn source() -> (Cluster, NodeId) {
    let (mut cluster, leader) = upgraded();
    run_step(&mut cluster, leader, &begin(Phase::Copying));
    (cluster, leader)
}

/// Submits a write, a read, a no-op write, a script and a blocking command.
fn submit_each_kind(cluster: &mut Cluster, leader: NodeId) -> Vec<RequestId> {
    let lines = ["INCR n", "GET n", "DEL none", "EVAL s 0 INCR n"];
    let mut requests = lines.map(|line| cluster.submit(leader, line)).to_vec();
    requests.push(cluster.begin_wait(leader, "BLPOP q 0"));
    requests
}

fn follower_read() -> Batch {
    let mut read = batch("GET n");
    read.allow_follower_read();
    read
}

/// Runs one iteration on each node, and delivers its messages.
fn exchange(cluster: &mut Cluster) {
    for id in cluster.ids() {
        cluster.turn(id);
    }
    for envelope in std::mem::take(&mut cluster.network) {
        if ![envelope.from, envelope.to].iter().any(|id| cluster.cut_off.contains(id)) {
            cluster.replica(envelope.to).step(envelope);
        }
    }
}

/// Checks for 100 ms that the leader is idle, answers none of these requests, and has logged no
/// command after the last step.
#[track_caller]
fn assert_held(cluster: &mut Cluster, leader: NodeId, requests: &[RequestId]) {
    for _ in 0..20 {
        assert!(cluster.start_scripts(leader).is_none());
        exchange(cluster);
    }
    assert_eq!(cluster.replica(leader).wake_at_ms(), None, "the event loop must sleep");
    cluster.tick(10);
    let is_step = cluster.logs[&leader].iter().rev().find_map(|entry| match &entry.payload {
        Payload::Command(payload) => Some(reshard::is_step(payload)),
        _ => None,
    });
    assert_eq!(is_step, Some(true), "a command follows the step");
    for request in requests {
        assert_eq!(cluster.outcome(*request), None, "{request:?} of {requests:?}");
    }
}

#[track_caller]
fn assert_not_done(cluster: &Cluster, requests: &[RequestId]) {
    use Error::{NoLeader, NotLeader};
    for outcome in requests.iter().map(|request| cluster.outcome(*request)) {
        let is_not_done = matches!(
            outcome,
            Some(Err(NoLeader | NotLeader { .. } | Error::Unavailable(Unavailable::Busy)))
        );
        assert!(is_not_done, "{outcome:?}");
    }
}

/// Returns a paused source with requests from before the pause entry, from before its commit, and
/// from after it.
fn paused() -> (Cluster, NodeId, Vec<RequestId>) {
    let (mut cluster, leader) = source();
    let mut requests = vec![cluster.wait(leader, "BLPOP q 0")];
    requests.push(cluster.submit(leader, "EVAL s 0 INCR n"));
    submit_step(&mut cluster, leader, &PAUSE);
    for _ in 0..2 {
        requests.extend(submit_each_kind(&mut cluster, leader));
        assert_held(&mut cluster, leader, &requests);
    }
    (cluster, leader, requests)
}

#[test]
fn commit_ends_held_and_later_requests_as_not_done() {
    let (mut cluster, leader, requests) = paused();
    run_step(&mut cluster, leader, &COMMIT);
    assert_not_done(&cluster, &requests);
    let later = submit_each_kind(&mut cluster, leader);
    cluster.turn(leader);
    assert_not_done(&cluster, &later);
    assert_held(&mut cluster, leader, &[]);
}

#[test]
fn each_held_request_ends_as_not_done_before_its_client_times_out() {
    let (mut cluster, leader, requests) = paused();
    cluster.tick(140);
    assert_held(&mut cluster, leader, &requests);
    cluster.tick(20);
    assert_not_done(&cluster, &requests);
    let retries = submit_each_kind(&mut cluster, leader);
    assert_held(&mut cluster, leader, &retries);
    cluster.tick(190);
    assert_not_done(&cluster, &retries);
    run_step(&mut cluster, leader, &ABORT);
    assert_held(&mut cluster, leader, &[]);
    assert_eq!(cluster.run(leader, "INCR n; RPUSH q a; LLEN q"), Ok(vec![Integer(1); 3]));
}

#[test]
fn deposed_leader_ends_held_requests_as_not_done() {
    let (mut cluster, leader, requests) = paused();
    cluster.cut_off.insert(leader);
    cluster.tick(200);
    assert_not_done(&cluster, &requests);
}

#[test]
fn abort_resumes_requests_in_order() {
    let (mut cluster, leader) = source();
    let first = cluster.wait(leader, "BLPOP q 0");
    let mut writes = vec![cluster.submit(leader, "INCR n")];
    run_step(&mut cluster, leader, &PAUSE);
    let [second, timed_out] = [(); 2].map(|()| cluster.wait(leader, "BLPOP q 0"));
    cluster.replica(leader).handle(Input::Unblock(timed_out));
    let script = cluster.submit(leader, "EVAL s 0 RPUSH q a b c");
    writes.push(cluster.submit(leader, "INCR n"));
    submit_step(&mut cluster, leader, &ABORT);
    // One of these arrives after the abort is applied, and before the others are released.
    for _ in 0..10 {
        writes.push(cluster.submit(leader, "INCR n"));
        exchange(&mut cluster);
    }
    evaluate(&mut cluster, leader);
    for (count, write) in (1..).zip(writes) {
        assert_eq!(cluster.outcome(write), Some(&Ok(vec![Integer(count)])));
    }
    assert_eq!(cluster.outcome(script), Some(&Ok(vec![Integer(3)])));
    assert_eq!(cluster.outcome(first), Some(&pair("q", "a")));
    assert_eq!(cluster.outcome(second), Some(&pair("q", "b")));
    assert_eq!(cluster.outcome(timed_out), Some(&Ok(vec![Reply::NullArray])));
}

#[test]
fn earlier_noop_write_that_gains_an_effect_is_held() {
    let (mut cluster, leader) = source();
    cluster.run(leader, "SET lock me").unwrap();
    cluster.submit(leader, "DEL lock");
    cluster.turn(leader);
    let write = cluster.submit(leader, "SET lock you NX");
    submit_step(&mut cluster, leader, &PAUSE);
    assert_held(&mut cluster, leader, &[write]);
    run_step(&mut cluster, leader, &ABORT);
    assert_eq!(cluster.outcome(write), Some(&Ok(vec![Reply::Ok])));
}

#[test]
fn blocked_client_is_not_retried_during_the_pause() {
    let (mut cluster, leader) = source();
    cluster.run(leader, "SELECT 1; RPUSH q a").unwrap();
    let blocked = cluster.wait(leader, "BLPOP q 0");
    // Unlike a push, SWAPDB does not serve blocked clients in its own entry.
    cluster.submit(leader, "SWAPDB 0 1");
    submit_step(&mut cluster, leader, &PAUSE);
    assert_held(&mut cluster, leader, &[blocked]);
    run_step(&mut cluster, leader, &ABORT);
    assert_eq!(cluster.outcome(blocked), Some(&pair("q", "a")));
}

#[test]
fn pause_follows_the_effects_of_a_running_script() {
    let (mut cluster, leader) = source();
    let script = cluster.submit(leader, "EVAL s 0 INCR n");
    let job = cluster.start_scripts(leader).unwrap();
    submit_step(&mut cluster, leader, &PAUSE);
    let later = ["INCR n", "EVAL s 0 INCR n"].map(|line| cluster.submit(leader, line));
    cluster.replica(leader).finish_scripts(job.run(&mut Steps, |_, _| false));
    assert_held(&mut cluster, leader, &later);
    assert_eq!(cluster.outcome(script), Some(&Ok(vec![Integer(1)])));
    run_step(&mut cluster, leader, &COMMIT);
    assert_not_done(&cluster, &later);
}

#[test]
fn abort_that_waits_for_a_script_is_not_held_by_the_pause() {
    let (mut cluster, leader) = source();
    cluster.submit(leader, "EVAL s 0 INCR n");
    let job = cluster.start_scripts(leader).unwrap();
    submit_step(&mut cluster, leader, &PAUSE);
    let write = cluster.submit(leader, "INCR n");
    let abort = submit_step(&mut cluster, leader, &ABORT);
    cluster.replica(leader).finish_scripts(job.run(&mut Steps, |_, _| false));
    cluster.tick(10);
    assert_eq!(cluster.outcome(abort), Some(&Ok(vec![Reply::Ok])));
    assert_eq!(cluster.outcome(write), Some(&Ok(vec![Integer(2)])));
}

#[test]
fn new_leader_holds_requests_before_it_has_applied_the_pause() {
    let (mut cluster, old) = source();
    submit_step(&mut cluster, old, &PAUSE);
    exchange(&mut cluster);
    cluster.cut_off.insert(old);
    let elected = (0..1_000).find_map(|_| {
        cluster.replicas.values_mut().for_each(|replica| replica.tick(false));
        exchange(&mut cluster);
        cluster
            .others(old)
            .into_iter()
            .find(|id| cluster.replicas[id].raft().role() == Role::Leader)
    });
    let leader = elected.unwrap();
    assert!(!cluster.replica(leader).keyspace().cluster().is_closed());
    let requests = submit_each_kind(&mut cluster, leader);
    assert_held(&mut cluster, leader, &requests);
    run_step(&mut cluster, leader, &ABORT);
    assert_eq!(cluster.outcome(requests[0]), Some(&Ok(vec![Integer(1)])));
}

#[test]
fn lease_serves_no_read_after_the_pause_entry() {
    let options = Options { lease_reads: true, ..Options::default() };
    let (mut cluster, leader) = Cluster::with(&["A", "B", "C"], &options).elected();
    cluster.run_batch(leader, AdminEntry::Upgrade(FeatureLevel::LATEST).batch()).unwrap();
    run_step(&mut cluster, leader, &begin(Phase::Copying));
    cluster.tick(5);
    cluster.run(leader, "GET n").unwrap();
    submit_step(&mut cluster, leader, &PAUSE);
    for _ in 0..2 {
        let requests = submit_each_kind(&mut cluster, leader);
        assert_held(&mut cluster, leader, &requests);
    }
    assert_eq!(cluster.replica(leader).lease_reads().answered, 1);
}

#[test]
fn follower_serves_only_read_barriers_during_the_pause() {
    let (mut cluster, leader) = source();
    let follower = cluster.others(leader)[0];
    cluster.cut_off.insert(follower);
    submit_step(&mut cluster, leader, &PAUSE);
    cluster.tick(10);
    cluster.cut_off.clear();
    assert!(cluster.replica(leader).keyspace().cluster().is_closed());
    // The first read arrives before the follower has the pause entry.
    for _ in 0..2 {
        let read = cluster.submit_batch(follower, follower_read());
        cluster.tick(20);
        assert_not_done(&cluster, &[read]);
    }
    for id in [leader, follower] {
        let mut barrier = Batch::new();
        barrier.allow_follower_read();
        assert_eq!(cluster.run_batch(id, barrier), Ok(vec![]));
    }
    run_step(&mut cluster, leader, &ABORT);
    cluster.tick(20);
    assert_eq!(cluster.run_batch(follower, follower_read()), Ok(vec![Reply::Null]));
}

/// Returns the only chunk of a paused source that has the key `n`.
fn last_chunk() -> Batch {
    let mut db = Db { index: LONG_LOG, ..Db::upgraded() };
    db.run("SET n 7");
    for step in [begin(Phase::Copying), PAUSE] {
        db.execute(reshard::step(&step));
    }
    reshard::load(&Sent::default().round(1, &db.keyspace.view(), &mut |_| Ok(())).unwrap()[0])
}

#[test]
fn target_refuses_requests_while_it_loads_and_then_holds_them_until_the_commit() {
    let (mut cluster, leader) = upgraded();
    run_step(&mut cluster, leader, &begin(Phase::Loading));
    let early = submit_each_kind(&mut cluster, leader);
    cluster.turn(leader);
    assert_not_done(&cluster, &early);
    assert_eq!(cluster.run_batch(leader, last_chunk()), Ok(vec![Reply::Ok]));
    let read = cluster.submit(leader, "GET n");
    cluster.tick(10);
    assert_eq!(cluster.outcome(read), None);
    run_step(&mut cluster, leader, &COMMIT);
    assert_eq!(cluster.outcome(read), Some(&Ok(vec![bulk("7")])));
    cluster.assert_converges();
}

#[test]
fn restore_and_forced_recovery_of_a_target_keep_versions_rising() {
    let (mut cluster, leader) = upgraded();
    run_step(&mut cluster, leader, &begin(Phase::Loading));
    cluster.run_batch(leader, last_chunk()).unwrap();
    run_step(&mut cluster, leader, &COMMIT);
    cluster.run(leader, "INCR n").unwrap();
    let found = http::found(&cluster.run_batch(leader, http::get(b"n")).unwrap()[0]);
    let version = found.unwrap().unwrap().version;
    assert!(version > LONG_LOG);
    assert_eq!(cluster.replica(leader).feed().1, version);

    let (meta, view) = cluster.replica(leader).snapshot();
    let (disk, mut file) = (SimDisk::new(1), Vec::new());
    let dirs = ["/restored", "/copied", "/recovered"].map(|path| disk.place(path));
    let open = |at: usize| {
        ForcedRecovery::prepare(Survivor::open(dirs[at].clone(), true)?, u64::MAX, &mut |_| {})
    };
    let origin = Origin { meta: meta.clone(), created_ms: 1, is_stale: false, unapplied: 0 };
    let sink = |chunk| {
        file.extend(chunk);
        Ok(())
    };
    backup::write(&origin, view.clone(), sink).unwrap();
    let backup = Backup::open(Path::new("backup"), Cursor::new(file)).unwrap();
    data_dir::create_from_snapshot(&dirs[2], leader, &meta, |mut output| {
        view.clone().write_to(&mut output).map_err(raftkv_storage::Error::reading(&dirs[2]))
    })
    .unwrap();
    // With a correct clock, the new log would start high enough in any case.
    let new = NewCluster { id: ClusterId(7), wall_ms: 0 };
    let starts = [
        backup.create(&dirs[0], leader, new, false),
        new.create(&dirs[1], leader, &meta, view, Purpose::Copy),
        open(2).unwrap().commit(new),
    ];
    for (at, start) in starts.into_iter().enumerate() {
        assert!(start.unwrap().index > version);
        let view = open(at).unwrap().view;
        assert_eq!((view.len(), view.cluster().version_offset), (1, 0));
        assert!(!view.cluster().is_closed());
    }
}
