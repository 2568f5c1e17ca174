//! Slow commands: while one is applied, the cluster keeps its leader and answers requests that need
//! no key.

use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, Node, Permit, wait_until};
use serde_json::Value as Json;

const MEMBERS: usize = 300_000;

/// Returns whether the node answers while there is something committed and not yet applied.
fn is_applying(node: &Node) -> bool {
    let is_behind =
        |status: Json| status["applied_index"].as_u64() < status["commit_index"].as_u64();
    node.status().is_some_and(is_behind)
}

#[test]
#[ignore = "heavy"]
fn nobody_else_notices_that_a_command_takes_long() {
    let _alone = Permit::exclusive();
    let cluster = Cluster::start(3, &[DEFAULT_TIMEOUT]);
    // Half of each is in the other.
    for (key, from) in [("a", 0), ("b", MEMBERS / 2)] {
        let members: Vec<String> = (from..from + MEMBERS).map(|at| format!("m{at}")).collect();
        for some in members.chunks(10_000) {
            let sadd = [&["SADD".to_owned(), key.to_owned()], some].concat();
            assert!(!cluster.call(&sadd).is_error());
        }
    }
    let commands = [("SINTERSTORE", MEMBERS / 2), ("SUNIONSTORE", MEMBERS * 3 / 2)];
    for (command, members) in commands {
        // Once more if it is done before anybody has looked, or if a busy machine costs a leader.
        wait_until("a look at the node in the midst of it, and no election", || {
            let leader = &cluster.nodes[cluster.leader()];
            let (mut resp, mut other) = (leader.resp(), leader.resp());
            cluster.assert_converged();
            let before = cluster.terms();
            let is_seen = std::thread::scope(|scope| {
                let running = scope.spawn(|| resp.call(&[command, "both", "a", "b"]));
                let mut is_seen = false;
                while !running.is_finished() {
                    assert_eq!(other.call(&["PING"]), Ok(Value::Simple("PONG".into())));
                    is_seen |= is_applying(leader);
                }
                is_seen && running.join().unwrap() == Ok(Value::Integer(members as i64))
            });
            cluster.assert_converged();
            is_seen && cluster.terms() == before
        });
    }
}
