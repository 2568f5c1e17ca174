//! The clients of all nodes beside long scripts.

use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::keyspace::script::{Aborted, Host, Interpreter};
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Shorthands, bulk, pair};
use raftkv_test_support::keyspace::interpreter::Steps;

use super::harness::{Routed, integer};

/// Ends each script as SCRIPT KILL does.
struct Killed;

impl Interpreter for Killed {
    fn execute(
        &mut self,
        _: &'static Spec,
        _: &[&[u8]],
        _: &mut Host<'_>,
    ) -> Result<Reply, Aborted> {
        Err(Aborted(Reply::error("ERR Script killed by user with SCRIPT KILL")))
    }
}

/// Lets ticks pass on the monotonic clocks too, and then ends the job after its first script.
fn run_for(cluster: &mut Routed, leader: NodeId, ticks: usize, interpreter: &mut dyn Interpreter) {
    cluster.tick_with_clocks(ticks);
    let node = cluster.node(leader);
    let work = node.script_job.take().expect("a job has started");
    node.replica.finish_scripts(work.run(interpreter, |_, _| true));
    cluster.settle();
}

fn cluster() -> (Routed, [NodeId; 3]) {
    let (mut cluster, nodes) = Routed::at_level(FeatureLevel::LATEST);
    cluster.node(nodes[0]).replica.set_script_thread_idle(true);
    (cluster, nodes)
}

#[test]
fn worker_of_a_follower_gets_a_job_after_each_long_script() {
    let (mut cluster, [leader, follower, _]) = cluster();
    cluster.run(leader, "RPUSH list a b").unwrap();
    for _ in 0..3 {
        cluster.submit(leader, "EVAL slow 0 INCR n");
    }
    for job in ["a", "b"] {
        let pop = cluster.block(follower, "BLPOP list 0");
        run_for(&mut cluster, leader, 130, &mut Steps);
        assert_eq!(cluster.replies.get(&pop), Some(&pair("list", job)));
    }
}

#[test]
fn stopped_follower_delays_the_next_script_only_briefly() {
    let (mut cluster, [leader, follower, _]) = cluster();
    cluster.block(follower, "BLPOP list 0");
    cluster.isolated.insert(follower);
    cluster.submit(leader, "EVAL slow 0");
    cluster.submit(leader, "RPUSH list a");
    cluster.submit(leader, "EVAL next 0");
    run_for(&mut cluster, leader, 12, &mut Steps);
    assert!(cluster.node(leader).script_job.is_none());
    cluster.tick_with_clocks(7);
    assert!(cluster.node(leader).script_job.is_some());
}

#[test]
fn queued_script_does_not_start_once_its_client_has_left() {
    let (mut cluster, [leader, follower, _]) = cluster();
    cluster.submit(leader, "EVAL first 0");
    let running = cluster.submit(follower, "EVAL s 0 INCR n");
    let in_job = [leader, follower].map(|at| (at, cluster.submit(at, "EVAL s 0 INCR gone")));
    run_for(&mut cluster, leader, 1, &mut Steps);
    let queued = [leader, follower].map(|at| (at, cluster.submit(at, "EVAL s 0 INCR gone")));
    let alive = cluster.submit(follower, "EVAL s 0 INCR n");
    for (at, request) in in_job.into_iter().chain(queued).chain([(follower, running)]) {
        cluster.node(at).router.abandon(request);
    }
    run_for(&mut cluster, leader, 1, &mut Steps);
    run_for(&mut cluster, leader, 1, &mut Steps);
    assert_eq!([&cluster.replies[&running], &cluster.replies[&alive]], [&integer(1), &integer(2)]);
    assert_eq!(cluster.run(leader, "EXISTS gone"), integer(0));
}

#[test]
fn script_kill_also_refuses_the_queued_repeats_of_the_killed_request() {
    let (mut cluster, [leader, follower, _]) = cluster();
    cluster.submit(leader, "EVAL s 0 ECHO endless");
    let repeats = [leader, follower].map(|at| cluster.submit(at, "EVAL s 0 ECHO endless"));
    let other = cluster.submit(follower, "EVAL s 0 SET k v | GET k");
    run_for(&mut cluster, leader, 1, &mut Killed);
    for repeat in repeats {
        assert_eq!(cluster.replies.get(&repeat), Some(&Err(Error::Unavailable(Unavailable::Busy))));
    }
    run_for(&mut cluster, leader, 1, &mut Steps);
    assert_eq!(cluster.replies[&other], Ok(vec![bulk("v")]));
}
