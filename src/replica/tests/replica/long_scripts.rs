//! Request timeouts and readiness during a long script.

use std::sync::Arc;

use raftkv_replica::ScriptControl;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Spec;
use raftkv_test_replicas::{Cluster, Shorthands};
use raftkv_test_support::keyspace::interpreter::Steps;

use super::scripts::evaluate;

/// Reports that the running script has just made progress.
#[derive(Debug)]
struct Progressing;

impl ScriptControl for Progressing {
    fn intercept(&self, _: &'static Spec, _: &[&[u8]]) -> Option<Reply> {
        None
    }

    fn time_since_progress_ms(&self) -> Option<u64> {
        Some(0)
    }
}

#[test]
fn all_nodes_extend_their_timeouts_only_around_a_long_script() {
    let (mut cluster, leader) = Cluster::reporting(&[0, 0, 0]).elected();
    let delays = |it: &Cluster| Vec::from_iter(it.replicas.values().map(|it| it.script_delay_ms()));
    cluster.replica(leader).set_script_control(Arc::new(Progressing));
    cluster.submit(leader, "EVAL s 0 INCR n");
    let work = cluster.start_scripts(leader).unwrap();
    let queued = cluster.submit(leader, "EVAL s 0 INCR n");
    cluster.tick(100);
    assert_eq!(delays(&cluster), [0; 3]);

    cluster.tick(1_100);
    assert!(delays(&cluster).iter().all(|ms| *ms > 12_000));
    cluster.replica(leader).finish_scripts(work.run(&mut Steps, |_, _| false));
    evaluate(&mut cluster, leader);
    assert_eq!(cluster.outcome(queued), Some(&Ok(vec![Reply::Integer(2)])));

    cluster.tick(4_700);
    assert!(delays(&cluster).iter().all(|ms| *ms > 48_000), "reads may wait for two slow applies");
    cluster.tick(1_300);
    assert_eq!(delays(&cluster), [0; 3]);
}

#[test]
fn nodes_stay_ready_for_a_limited_time_while_they_apply_a_long_script() {
    let (mut cluster, leader) = Cluster::reporting(&[0, 0, 0]).elected();
    let ready = |cluster: &Cluster| {
        let readiness = cluster.replicas.values().map(|it| it.health().readiness.unwrap());
        readiness.filter(|it| it.not_ready.is_none()).count()
    };
    cluster.replica(leader).set_script_control(Arc::new(Progressing));
    cluster.submit(leader, &format!("EVAL s 0 RPUSH list {}", "a ".repeat(20_000)));
    let work = cluster.start_scripts(leader).unwrap();
    cluster.tick(250);
    cluster.holds_work = true;
    cluster.replica(leader).finish_scripts(work.run(&mut Steps, |_, _| false));
    cluster.tick(1_000);
    assert_eq!(ready(&cluster), 3);
    cluster.tick(1_800);
    assert_eq!(ready(&cluster), 0);
}
