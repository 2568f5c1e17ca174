//! Requests whose frontend has checked them against outdated users.

use std::sync::Arc;

use raftkv_replica::{Outcome, Replica, RequestId};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::{Caller, Hash, NO_AUTH, Operation, Rules, TRANSACTION_DENIED};
use raftkv_storage::keyspace::command::{Batch, lookup};
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::waits::{BlockedCall, Call};
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, Shorthands, batch, bulk, pair, upgraded};
use raftkv_test_support::keyspace::interpreter::Steps;

use super::steps::joined;

fn change(rules: &str) -> Batch {
    let rules: Vec<_> = rules.split(' ').map(str::as_bytes).collect();
    let rules = Rules::parse(&rules, &|_, _, _| Ok(())).unwrap();
    Batch::changing_users(&Operation::Set(b"app".into(), rules).into())
}

/// Returns a cluster, its leader, and a login that may do everything.
fn with_user() -> (Cluster, NodeId, Caller) {
    let (mut cluster, leader) = upgraded();
    cluster.run_batch(leader, change("on >old ~* +@all")).unwrap();
    cluster.run(leader, "SET k v").unwrap();
    let users = &cluster.replicas[&leader].keyspace().cluster().users;
    let caller = Caller::log_in(users, users.revision(), b"app", Some(Hash::of(b"old"))).unwrap();
    (cluster, leader, caller)
}

/// Returns a batch as the leader receives it from a follower.
fn forwarded(caller: &Caller, commands: &str) -> Batch {
    let mut batch = batch(commands);
    batch.set_caller(Arc::new(caller.clone()));
    Batch::from_wire(&batch.to_wire()).unwrap()
}

fn denials(outcome: &Outcome) -> Vec<bool> {
    let is_denial = |reply: &Reply| matches!(reply, Reply::Error(it) if it.starts_with(b"NOPERM"));
    outcome.as_ref().unwrap().iter().map(is_denial).collect()
}

#[test]
fn only_the_revoked_commands_of_a_pipeline_fail_and_a_transaction_fails_whole() {
    let (mut cluster, leader, caller) = with_user();
    cluster.run_batch(leader, change("-set -strlen")).unwrap();
    let commands = "STRLEN k; GET k; SET k w; SELECT 3; INCR n; STRLEN k";
    let outcome = cluster.run_batch(leader, forwarded(&caller, commands));
    assert_eq!(denials(&outcome), [true, false, true, false, true]);

    let mut transaction = forwarded(&caller, "SELECT 3; INCR n; SET k w");
    transaction.set_atomic();
    assert_eq!(cluster.run_batch(leader, transaction), Ok(vec![TRANSACTION_DENIED; 2]));
    assert_eq!(cluster.run(leader, "GET k; SELECT 3; GET n"), Ok(vec![bulk("v"), bulk("1")]));
    cluster.assert_converges();
}

#[test]
fn a_follower_read_is_checked_at_its_read_index() {
    let (mut cluster, leader, caller) = with_user();
    cluster.run_batch(leader, change("resetkeys")).unwrap();
    let lags = |(id, replica): (&NodeId, &Replica)| {
        (!caller.is_outdated(&replica.keyspace().cluster().users)).then_some(*id)
    };
    let follower = cluster.replicas.iter().find_map(lags).unwrap();
    let mut read = forwarded(&caller, "GET k");
    read.allow_follower_read();
    let request = cluster.submit_batch(follower, read);
    cluster.tick(20);
    assert_eq!(denials(cluster.outcome(request).unwrap()), [true]);
}

#[test]
fn a_login_with_an_outdated_password_is_refused() {
    let (mut cluster, leader, caller) = with_user();
    cluster.run_batch(leader, change("<old >new")).unwrap();
    assert_eq!(cluster.run_batch(leader, forwarded(&caller, "GET k")), Ok(vec![NO_AUTH]));
    let confirmed = forwarded(&caller.confirmed(), "GET k");
    assert_eq!(cluster.run_batch(leader, confirmed), Ok(vec![bulk("v")]));
}

#[test]
fn a_retry_of_an_executed_write_is_not_reported_as_denied() {
    let (mut cluster, leader, caller) = with_user();
    for attempt in 0..2 {
        let mut write = forwarded(&caller, "INCR n");
        write.set_dedup_id(DedupId { session: 1, slot: 0, sequence: 1, attempt });
        assert_eq!(cluster.run_batch(leader, write), Ok(vec![Reply::Integer(1)]));
        cluster.run_batch(leader, change("-@all")).unwrap();
    }
}

#[test]
fn a_new_leader_enforces_a_revocation_that_it_has_not_applied_yet() {
    let (mut cluster, old, caller) = with_user();
    // The next leader is kept busy with an earlier entry.
    cluster.tick(20);
    cluster.holds_work = true;
    let members: Vec<_> = (0..20_000).map(|member| member.to_string()).collect();
    for batch in [batch(&format!("SADD large {}", members.join(" "))), change("-@all")] {
        let request = cluster.submit_batch(old, batch);
        while cluster.outcome(request).is_none() {
            cluster.tick(1);
            cluster.finish(old);
        }
    }
    cluster.cut_off.insert(old);
    let new = cluster.elect();
    assert!(!caller.is_outdated(&cluster.replicas[&new].keyspace().cluster().users));
    let request = cluster.submit_batch(new, forwarded(&caller, "SET k w"));
    cluster.holds_work = false;
    cluster.tick(20);
    assert_eq!(denials(cluster.outcome(request).unwrap()), [true]);
}

#[test]
fn a_blocked_client_gets_no_element_after_its_revocation() {
    let (mut cluster, leader, caller) = with_user();
    let block = |cluster: &mut Cluster, id, key: &str| {
        let call = Call::new(lookup(b"blpop").unwrap(), &[key.as_bytes(), b"0"]);
        let call = BlockedCall { caller: Some(Arc::new(caller.clone())), ..call.into() };
        cluster.replica(leader).block(RequestId(id), call, 0, None);
        cluster.settle();
        RequestId(id)
    };
    let (kept, revoked) = (block(&mut cluster, 100, "a"), block(&mut cluster, 101, "b"));
    cluster.run_batch(leader, change("resetkeys ~a")).unwrap();
    let late = block(&mut cluster, 102, "b");
    cluster.run(leader, "RPUSH a x; RPUSH b y z").unwrap();
    assert_eq!(cluster.outcome(kept), Some(&pair("a", "x")));
    for request in [revoked, late] {
        assert_eq!(denials(cluster.outcome(request).unwrap()), [true]);
    }
    assert_eq!(cluster.run(leader, "LLEN b"), Ok(vec![Reply::Integer(2)]));
    assert!(!cluster.replicas[&leader].has_blocked_clients());
}

#[test]
fn a_client_that_is_revoked_during_a_job_gets_no_later_push() {
    let (mut cluster, leader, caller) = with_user();
    let call = Call::new(lookup(b"blpop").unwrap(), &[b"q", b"0"]);
    let call = BlockedCall { caller: Some(Arc::new(caller)), ..call.into() };
    let blocked = RequestId(100);
    cluster.replica(leader).block(blocked, call, 0, None);
    cluster.settle();
    let revocation = cluster.submit_batch(leader, change("resetkeys"));
    cluster.submit_batch(leader, joined(&["DEL q", "MULTI INCR n"]));
    let work = cluster.start_scripts(leader).unwrap();
    cluster.settle();
    assert!(cluster.outcome(revocation).is_some_and(Result::is_ok));
    cluster.submit(leader, "RPUSH q secret");
    cluster.replica(leader).finish_scripts(work.run(&mut Steps, |_, _| false));
    cluster.settle();
    assert_eq!(denials(cluster.outcome(blocked).unwrap()), [true]);
}
