//! Bulk loads against real processes: long pipelines, large transactions, a million arguments.

use raftkv_test_support::process::client::{Value, encode};
use raftkv_test_support::process::{Cluster, Permit, wait_for};

#[test]
#[ignore = "heavy"]
fn pipeline_of_60_mb_is_answered_after_it_was_sent() {
    let _alone = Permit::exclusive();
    let cluster = Cluster::start(1, &[]);
    let mut client = cluster.nodes[cluster.leader()].resp();
    let value = vec![b'x'; 100_000];
    for _ in 0..600 {
        client.send(&[&b"SET"[..], b"key", &value]).unwrap();
        client.send(&["GET", "key"]).unwrap();
    }
    for _ in 0..600 {
        assert_eq!(client.receive().unwrap(), Value::Simple("OK".into()));
        assert!(client.receive().unwrap() == Value::Bulk(value.clone()));
    }
}

#[test]
#[ignore = "heavy"]
fn transaction_of_300_000_commands_is_applied_once() {
    let _alone = Permit::exclusive();
    let cluster = Cluster::start(1, &[]);
    let mut client = cluster.nodes[cluster.leader()].resp();
    let mut increment = Vec::new();
    encode(&["INCR", "counter"], &mut increment);
    client.send_raw(&[b"MULTI\r\n", &increment.repeat(300_000)[..], b"EXEC\r\n"].concat()).unwrap();
    assert_eq!(client.receive().unwrap(), Value::Simple("OK".into()));
    for _ in 0..300_000 {
        assert_eq!(client.receive().unwrap(), Value::Simple("QUEUED".into()));
    }
    assert!(client.receive().unwrap() == Value::Array((1..=300_000).map(Value::Integer).collect()));
}

#[test]
#[ignore = "heavy"]
fn million_arguments_are_replicated_and_survive_a_restart() {
    let _alone = Permit::exclusive();
    let mut cluster = Cluster::ready(3, &[]);
    let mut push = vec!["RPUSH".to_owned(), "list".to_owned()];
    push.extend((0..1 << 20).map(|element| format!("{element:036}")));
    // A new cluster takes a moment to reach the feature level that allows so large an entry.
    let reply = wait_for("the entry to be admitted", || {
        let reply = cluster.nodes[cluster.leader()].resp().call(&push).unwrap();
        (!matches!(&reply, Value::Error(error) if error.contains("nothing was done")))
            .then_some(reply)
    });
    assert_eq!(reply, Value::Integer(1 << 20));
    cluster.assert_converged();
    let follower = cluster.follower();
    cluster.nodes[follower].restart();
    cluster.assert_converged();
}
