//! Transactions and idempotency keys on a cluster with users, in both routing modes.

use raftkv_test_support::process::client::Http;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, FORWARD, Node, Port, TIMEOUT, wait_for, wait_until,
};

use super::{PASSWORD, REQUIREPASS, basic, converse, leader, log_in, request};

const CREATE: &str = r#"{"compare":[{"key":"a","exists":false}],
    "success":[{"op":"put","key":"a","value":"1"}],"failure":[{"op":"get","key":"a"}]}"#;

/// Sends a transaction with the same idempotency key every time, until the answer is definite.
fn send(node: &Node, credentials: &str, body: &str) -> (u16, String) {
    let authorization = format!("Authorization: {}", basic(credentials));
    let headers = ["Connection: close", "Idempotency-Key: k", &authorization];
    wait_for("a definite answer", || {
        let mut http = Http::connect_within(node.address(Port::Http), TIMEOUT).ok()?;
        let (status, body) = http.call("POST", "/txn", &headers, body.as_bytes()).ok()?;
        (status < 500).then(|| (status, String::from_utf8(body).unwrap()))
    })
}

/// Every compared key and every operation of both lists needs its permission.
fn assert_permissions(node: &Node) {
    for (body, status) in [
        (r#"{"compare":[{"key":"r","value":""}],"success":[{"op":"delete","key":"a2"}]}"#, 200),
        (r#"{"compare":[{"key":"secret","exists":true}]}"#, 403),
        (r#"{"failure":[{"op":"get","key":"secret"}]}"#, 403),
        (r#"{"failure":[{"op":"put","key":"r","value":""}]}"#, 403),
        (r#"{"success":[{"op":"get","key":"r"},{"op":"delete","key":"r"}]}"#, 403),
    ] {
        assert_eq!(
            request(node, &basic("ann:a"), &format!("POST /txn {body}")).0,
            status,
            "{body}"
        );
    }
}

#[test]
fn a_keyed_transaction_applies_once_per_user_across_nodes_failovers_and_restarts() {
    let mut cluster = Cluster::start(3, &[REQUIREPASS, FORWARD, DEFAULT_TIMEOUT]);
    cluster.nodes.iter().for_each(|node| node.wait_for_readiness(true));
    let first_leader = leader(&cluster, PASSWORD);
    let mut admin = log_in(&cluster.nodes[first_leader], PASSWORD);
    converse(
        &mut admin,
        "ACL SETUSER ann on >a ~a* %R~r +@all => OK
         ACL SETUSER bob on >b ~* +@all => OK",
    );
    assert_permissions(&cluster.nodes[(first_leader + 1) % 3]);

    let answers: Vec<_> = std::thread::scope(|scope| {
        let spawn = |node| scope.spawn(move || send(node, "ann:a", CREATE));
        let threads: Vec<_> = cluster.nodes.iter().map(spawn).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let first = &answers[0];
    assert!(first.1.contains(r#""succeeded":true"#), "{first:?}");
    assert!(answers.iter().all(|answer| answer == first), "{answers:?}");
    assert!(send(&cluster.nodes[0], "bob:b", CREATE).1.contains(r#""succeeded":false"#));
    assert_eq!(send(&cluster.nodes[1], "ann:a", &CREATE.replace('1', "2")).0, 422);
    assert_eq!(log_in(&cluster.nodes[0], PASSWORD).say("DEL a"), "1");

    for node in &cluster.nodes {
        converse(&mut log_in(node, PASSWORD), "EXISTS a => 0 \n SAVE => OK");
    }
    cluster.nodes[first_leader].kill();
    assert_eq!(send(&cluster.nodes[(first_leader + 1) % 3], "ann:a", CREATE), *first);

    for node in &mut cluster.nodes {
        node.kill_if_running();
        node.remove_flag(FORWARD);
    }
    cluster.start_all();
    wait_until("one replay and two redirects", || {
        let answers = cluster.nodes.iter().map(|node| send(node, "ann:a", CREATE));
        let served: Vec<_> = answers.filter(|(status, _)| *status != 409).collect();
        assert!(served.iter().all(|answer| answer == first), "{served:?}");
        served.len() == 1
    });
}
