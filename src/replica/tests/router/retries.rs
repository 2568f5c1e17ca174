//! Retries, deadlines and the errors that clients see.

use raftkv_replica::RequestId;
use raftkv_replica::limits::Limits;
use raftkv_replica::router::{Frame, Router, Tag, ToLeader};
use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::script::{Aborted, Host, Interpreter};
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Shorthands, batch, bulk};

use super::harness::{Routed, integer};

/// Increments `n` to 2, and loses the second response.
fn lose_response(cluster: &mut Routed, at: NodeId) -> RequestId {
    assert_eq!(cluster.run(at, "INCR n"), integer(1));
    cluster.drops_responses = true;
    let request = cluster.submit(at, "INCR n");
    cluster.drops_responses = false;
    request
}

/// Restarts a node's router once for each of `sessions`, and writes after each restart.
fn write_in_new_sessions(cluster: &mut Routed, at: NodeId, sessions: std::ops::Range<u64>) {
    for session in sessions {
        let node = cluster.node(at);
        node.router = Router::new(1_000 * session, &node.replica, Limits::default());
        cluster.run(at, "INCR other").unwrap();
    }
}

/// Returns an attempt at the first write of a session.
fn write_of(session: u64, attempt: u32, commands: &str) -> ToLeader {
    ToLeader::Execute {
        tag: Tag { request: RequestId(1), attempt },
        dedup_id: Some(DedupId { session, slot: 0, sequence: 1, attempt }),
        batch: batch(commands).into(),
    }
}

/// Delivers a frame on a link that the sender's router does not know.
fn send_frame(
    cluster: &mut Routed,
    (from, to): (NodeId, NodeId),
    sequence: u64,
    message: ToLeader,
) {
    let (node, frame) = (cluster.node(to), Frame { link: 500, sequence, message });
    node.router.handle_from_follower(from, frame, &mut node.replica);
    cluster.settle();
}

#[test]
fn retry_is_unknown_once_its_session_is_dropped() {
    for (sessions, expected) in [(127, integer(2)), (128, Err(Error::Unknown))] {
        let (mut cluster, [_, follower, other]) = Routed::new();
        let request = lose_response(&mut cluster, follower);
        write_in_new_sessions(&mut cluster, other, 1..1 + sessions);
        cluster.tick(20);
        assert_eq!(cluster.replies[&request], expected, "{sessions} sessions");
        assert_eq!(cluster.run(follower, "INCR n"), integer(3));
    }
}

#[test]
fn first_request_of_a_session_is_retried_although_the_table_is_full() {
    let (mut cluster, [_, follower, other]) = Routed::new();
    write_in_new_sessions(&mut cluster, other, 1..136);
    cluster.tick(20);
    // A no-op write opens the link, and leaves no record.
    assert_eq!(cluster.run(follower, "SET other 1 NX"), Ok(vec![Reply::Null]));
    cluster.drops_requests = true;
    let request = cluster.submit(follower, "INCR n");
    cluster.fail_over();
    assert_eq!(cluster.replies[&request], integer(1));
}

#[test]
fn leader_executes_no_retry_or_delayed_attempt_that_it_cannot_recognise() {
    let (mut cluster, [old, followers @ ..]) = Routed::new();
    let send = |cluster: &mut Routed, link, sequence, message: ToLeader| {
        for to in followers {
            let (node, frame) =
                (cluster.node(to), Frame { link, sequence, message: message.clone() });
            node.router.handle_from_follower(old, frame, &mut node.replica);
        }
        cluster.settle();
    };
    let increment = |attempt| write_of(77, attempt, "INCR n");
    send(&mut cluster, 500, 0, ToLeader::Ping { is_eager: false, wants_progress: false });
    write_in_new_sessions(&mut cluster, old, 1..136);
    cluster.fail_over();
    send(&mut cluster, 500, 1, increment(0));
    send(&mut cluster, 501, 0, increment(1));
    assert_eq!(cluster.run(old, "INCR n"), integer(1));
}

#[test]
fn successor_does_not_run_if_the_retry_of_its_predecessor_is_refused_at_apply() {
    let (mut cluster, [leader, follower, other]) = Routed::new();
    assert_eq!(cluster.run(follower, "INCR n"), integer(1));
    cluster.tick(20);
    cluster.drops_requests = true;
    let (first, position) = cluster.follow(follower, None, "INCR first");
    write_in_new_sessions(&mut cluster, leader, 1..128);
    cluster.tick(20);
    cluster.follow(follower, position, "INCR second");
    // The entry that drops the follower's session is unapplied when the retries arrive.
    cluster.lagging.extend([follower, other]);
    send_frame(&mut cluster, (other, leader), 0, write_of(78, 0, "INCR other"));
    cluster.drops_requests = false;
    cluster.tick(15);
    cluster.lagging.clear();
    cluster.tick(50);
    assert_eq!(cluster.replies[&first], Err(Error::Unknown));
    assert_eq!(cluster.run(leader, "EXISTS first second"), integer(0));
}

#[test]
fn delayed_attempt_does_not_run_if_an_unapplied_entry_drops_the_record_of_its_retry() {
    let (mut cluster, [old, followers @ ..]) = Routed::new();
    for to in followers {
        send_frame(
            &mut cluster,
            (old, to),
            0,
            ToLeader::Ping { is_eager: false, wants_progress: false },
        );
    }
    send_frame(&mut cluster, (followers[0], old), 0, write_of(77, 1, "INCR n"));
    write_in_new_sessions(&mut cluster, old, 1..128);
    cluster.fail_over();
    let leader = cluster.node(old).replica.raft().leader().unwrap();
    cluster.lagging.insert(leader);
    let other = followers.into_iter().find(|id| *id != leader).unwrap();
    send_frame(&mut cluster, (other, leader), 0, write_of(78, 0, "INCR other"));
    send_frame(&mut cluster, (old, leader), 1, write_of(77, 0, "INCR n"));
    cluster.lagging.clear();
    cluster.tick(30);
    assert_eq!(cluster.run(leader, "INCR n"), integer(2));
}

/// Drops the record of a retried `INCR n`, and checks that its held first attempt has no effect.
fn assert_held_attempt_does_not_run(cluster: &mut Routed, nodes: [NodeId; 3]) {
    let leader = cluster.leader().unwrap();
    let follower = nodes.into_iter().find(|id| *id != leader).unwrap();
    for session in 100..230 {
        let mut write = write_of(session, 0, "INCR other");
        if let ToLeader::Execute { tag, .. } = &mut write {
            tag.request = RequestId(session);
        }
        send_frame(cluster, (follower, leader), 0, write);
    }
    assert_eq!(cluster.run(leader, "EXISTS n"), integer(1));
    cluster.release_jobs();
    assert_eq!(cluster.run(leader, "INCR other"), integer(131));
    assert_eq!(cluster.run(leader, "INCR n"), integer(2));
}

#[test]
fn queued_attempt_does_not_run_after_its_node_is_elected() {
    let (mut cluster, nodes @ [old, followers @ ..]) = Routed::new();
    cluster.holds_jobs = true;
    for to in followers {
        send_frame(&mut cluster, (old, to), 0, write_of(77, 0, "INCR n"));
    }
    cluster.holds_jobs = false;
    send_frame(&mut cluster, (followers[0], old), 0, write_of(77, 1, "INCR n"));
    cluster.fail_over();
    assert_held_attempt_does_not_run(&mut cluster, nodes);
}

#[test]
fn queued_attempt_of_a_local_client_does_not_run_after_a_reelection() {
    let (mut cluster, nodes @ [old, ..]) = Routed::new();
    cluster.holds_jobs = true;
    cluster.submit(old, "INCR n");
    cluster.holds_jobs = false;
    assert!((0..20).any(|_| {
        cluster.fail_over();
        cluster.leader() == Some(old)
    }));
    assert_held_attempt_does_not_run(&mut cluster, nodes);
}

#[test]
fn queued_attempt_does_not_run_after_its_retry_in_the_same_term() {
    let (mut cluster, nodes @ [leader, follower, _]) = Routed::new();
    for attempt in [0, 1] {
        cluster.holds_jobs = attempt == 0;
        send_frame(&mut cluster, (follower, leader), 0, write_of(77, attempt, "INCR n"));
    }
    assert_held_attempt_does_not_run(&mut cluster, nodes);
}

#[test]
fn write_then_read_on_any_node_waits_for_no_heartbeat() {
    let (mut cluster, nodes) = Routed::new();
    for (count, node) in (1..).zip(nodes) {
        assert_eq!(cluster.run(node, "INCR n"), integer(count));
        assert_eq!(cluster.run(node, "GET n"), Ok(vec![bulk(&count.to_string())]));
    }
    let frames = cluster.frames;
    cluster.tick(100);
    assert_eq!(cluster.frames, frames, "idle routers send nothing");
}

#[test]
fn lost_frames_are_retried_and_applied_once() {
    let (mut cluster, [_, follower, _]) = Routed::new();
    let executed = lose_response(&mut cluster, follower);
    cluster.drops_requests = true;
    let lost = cluster.submit(follower, "INCR n");
    cluster.drops_requests = false;
    cluster.tick(10);
    assert_eq!(cluster.replies[&executed], integer(2));
    assert_eq!(cluster.replies[&lost], integer(3));
}

#[test]
fn failover_is_invisible_on_a_follower_and_on_the_deposed_leader() {
    let (mut cluster, [leader, follower, _]) = Routed::new();
    let forwarded = lose_response(&mut cluster, follower);
    cluster.isolated.insert(leader);
    let local = cluster.submit(leader, "INCR n");
    let reads = [leader, follower].map(|node| cluster.submit(node, "EXISTS n"));
    cluster.fail_over();
    assert_eq!(cluster.replies[&forwarded], integer(2));
    assert_eq!(cluster.replies[&local], integer(3));
    assert_eq!(reads.map(|read| cluster.replies[&read].clone()), [integer(1), integer(1)]);
}

#[test]
fn refusal_is_reported_only_if_no_attempt_is_in_doubt() {
    let (mut cluster, [_, follower, other]) = Routed::new();
    let in_doubt = lose_response(&mut cluster, follower);
    cluster.refusal = Some(Unavailable::NoSpace);
    assert_eq!(cluster.run(other, "INCR n"), Err(Error::Unavailable(Unavailable::NoSpace)));
    cluster.tick(1_020);
    assert_eq!(cluster.replies[&in_doubt], Err(Error::Unknown));
}

#[test]
fn deadline_reports_unknown_only_for_a_write_that_was_sent() {
    let (mut cluster, [leader, follower, _]) = Routed::new();
    let sent = lose_response(&mut cluster, follower);
    cluster.isolated.insert(follower);
    cluster.node(follower).router.report_unreachable(leader);
    let requests = [sent, cluster.submit(follower, "INCR n"), cluster.submit(follower, "GET n")];
    cluster.tick(1_000);
    assert!(requests.iter().all(|request| !cluster.replies.contains_key(request)));
    cluster.tick(20);
    let errors = requests.map(|request| cluster.replies[&request].clone().unwrap_err());
    assert_eq!(errors, [Error::Unknown, Error::NoLeader, Error::NoLeader]);
}

#[test]
fn script_that_starts_late_on_a_healthy_leader_gets_its_reply() {
    struct One;
    impl Interpreter for One {
        fn execute(&mut self, _: &Spec, _: &[&[u8]], _: &mut Host<'_>) -> Result<Reply, Aborted> {
            Ok(Reply::Integer(1))
        }
    }
    let (mut cluster, [leader, follower, _]) = Routed::new();
    let script = cluster.submit(follower, "EVAL script 0");
    // It waits 7 s for the script thread, and runs for 5 s.
    cluster.tick(700);
    cluster.node(leader).replica.set_script_thread_idle(true);
    cluster.settle();
    let work = cluster.node(leader).script_job.take().unwrap();
    cluster.tick(500);
    cluster.node(leader).replica.finish_scripts(work.run(&mut One, |_, _| false));
    cluster.tick(10);
    assert_eq!(cluster.replies[&script], integer(1));
}

#[test]
fn shutdown_tells_sent_from_unsent_writes() {
    let (mut cluster, [leader, follower, _]) = Routed::new();
    let sent = lose_response(&mut cluster, follower);
    cluster.isolated.insert(follower);
    cluster.node(follower).router.report_unreachable(leader);
    let unsent = cluster.submit(follower, "INCR n");
    cluster.node(follower).router.stop();
    cluster.settle();
    assert_eq!(cluster.replies[&sent], Err(Error::Unknown));
    assert_eq!(cluster.replies[&unsent], Err(Error::Unavailable(Unavailable::Stopping)));
}

#[test]
fn read_on_a_lagging_follower_is_forwarded() {
    let (mut cluster, [leader, follower, _]) = Routed::new();
    cluster.lagging.insert(follower);
    let write = cluster.submit(leader, "INCR n");
    cluster.tick(5);
    assert_eq!(cluster.replies[&write], integer(1));
    let read = cluster.submit(follower, "GET n");
    for _ in 0..50 {
        // A large entry keeps arriving, so the follower knows that the leader is alive.
        let replica = &mut cluster.node(follower).replica;
        replica.report_receiving(leader, replica.raft().term());
        cluster.tick(1);
    }
    assert_eq!(cluster.replies[&read], Ok(vec![bulk("1")]));
}

#[test]
fn leadership_transfer_is_invisible_at_every_level() {
    for level in [FeatureLevel::PREVIOUS, FeatureLevel::LATEST] {
        let (mut cluster, nodes @ [leader, ..]) = Routed::at_level(level);
        let pops = nodes.map(|node| cluster.block(node, "BLPOP list 0"));
        cluster.node(leader).replica.transfer_leadership().unwrap();
        let push = cluster.submit(leader, "RPUSH list a b c");
        cluster.tick(10);
        assert_ne!(cluster.node(leader).replica.raft().leader(), Some(leader));
        assert_eq!(cluster.replies[&push], integer(3));
        assert!(pops.iter().all(|pop| cluster.replies[pop].is_ok()));
        assert_eq!(cluster.run(leader, "LLEN list"), integer(0));
    }
}

#[test]
fn forwarded_request_of_a_refused_peer_does_not_run() {
    for (supported_level, runs) in [(FeatureLevel::V10, 0), (FeatureLevel::PREVIOUS, 1)] {
        let (mut cluster, [leader, follower, _]) = Routed::new();
        let mut report = cluster.node(follower).replica.report();
        report.settings.supported_level = supported_level;
        cluster.poll(leader, follower, report);
        send_frame(&mut cluster, (follower, leader), 0, write_of(77, 0, "INCR n"));
        cluster.tick(20);
        // The read may ask the refused peer first, and then needs a heartbeat.
        let read = cluster.submit(leader, "EXISTS n");
        cluster.tick(20);
        assert_eq!(cluster.replies[&read], integer(runs));
    }
}

#[test]
fn forwarded_replies_are_bounded() {
    let (mut cluster, [_, follower, _]) = Routed::new();
    cluster.run(follower, "SETRANGE large 500000 x").unwrap();
    let commands = format!("INCR n; {} INCR n", "GET large;".repeat(600));
    let replies = cluster.run(follower, &commands).unwrap();
    assert!(matches!(&replies[500], Reply::Bulk(value) if value.len() == 500_001));
    assert!(matches!(&replies[600], Reply::Error(text) if text.starts_with(b"TIMEOUT")));
    assert_eq!(replies[601], Reply::Integer(2));
}

#[test]
fn read_that_was_in_flight_on_a_lost_leader_is_isolated_on_the_next() {
    let (mut cluster, [_, follower, _]) = Routed::new();
    assert_eq!(cluster.run(follower, "INCR n"), integer(1));
    cluster.isolations.clear();
    // The follower cannot read by itself, so it forwards the read.
    cluster.refusal = Some(Unavailable::Loading);
    cluster.delayed.insert(follower);
    let request = cluster.submit(follower, "GET n");
    cluster.tick(3);
    (cluster.refusal, cluster.drops_responses) = (None, true);
    cluster.deliver_delayed();
    assert_eq!(cluster.isolations, [false]);
    cluster.fail_over();
    assert_eq!(cluster.replies[&request], Ok(vec![bulk("1")]));
    assert_eq!(cluster.isolations, [false, true]);
}
