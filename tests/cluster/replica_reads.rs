//! In redirect mode a follower answers the reads that a Redis replica answers.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::{Cluster, wait_until};

const GET: &str = "return(redis.call('GET',KEYS[1]))";

fn assert_replies(client: &mut Resp, lines: &str, expected: &str) {
    let replies: Vec<_> = lines.split("; ").map(|line| client.say(line)).collect();
    assert_eq!(replies.join("; "), expected, "{lines}");
}

fn assert_serves_reads(cluster: &Cluster, replica: &mut Resp, is_readonly: bool) {
    cluster.run("SET k v");
    wait_until("a follower read", || replica.say("GET k") == "v");
    assert_replies(replica, &format!("EVAL {GET} 1 k; EVAL_RO {GET} 1 k"), "v; v");
    assert_replies(replica, &format!("MULTI; EVAL_RO {GET} 1 k; EXEC"), "OK; QUEUED; [v]");
    if is_readonly {
        assert!(replica.say("WATCH k").starts_with("MOVED"));
        cluster.run("SET k w");
    } else {
        assert_replies(replica, "WATCH k; MULTI; SET k v; EXEC", "OK; OK; QUEUED; [OK]");
        assert_replies(replica, "WATCH k; MULTI; GET k; EXEC; WATCH k", "OK; OK; QUEUED; [v]; OK");
        cluster.run("SET k w");
        assert_replies(replica, "MULTI; GET k; EXEC", "OK; QUEUED; nil");
    }

    assert_replies(replica, "MULTI; GET k", "OK; QUEUED");
    assert!(replica.say("DEL k").starts_with("MOVED"));
    assert!(replica.say("EXEC").starts_with("EXECABORT"));

    replica.send_line("XREAD BLOCK 0 STREAMS s 0");
    cluster.run("XADD s 1-1 f v");
    assert_eq!(replica.receive().unwrap().to_string(), "[[s [[1-1 [f v]]]]]");

    replica.run("HELLO 3");
    assert_replies(replica, "CLIENT TRACKING ON; MULTI; GET k; EXEC", "OK; OK; QUEUED; [w]");
    for value in ["x", "y"] {
        cluster.run(&format!("SET k {value}"));
        assert_eq!(replica.receive().unwrap().to_string(), "[invalidate [k]]");
        assert_replies(replica, "GET k", value);
    }
}

#[needs("slow-tests")]
#[test]
fn follower_serves_every_kind_of_read_after_readonly() {
    let cluster = Cluster::ready(3, &[]);
    let mut replica = cluster.nodes[cluster.follower()].resp();
    replica.run("READONLY");
    assert_serves_reads(&cluster, &mut replica, true);
}

#[test]
fn follower_with_a_sentinel_port_serves_every_kind_of_read() {
    let mut cluster = Cluster::stopped(3, &[]);
    cluster.nodes.iter_mut().for_each(|node| _ = node.add_sentinel());
    cluster.start_all();
    cluster.settle();
    let mut replica = cluster.nodes[cluster.follower()].resp();
    assert_serves_reads(&cluster, &mut replica, false);
    // Only the leader can publish the `keymiss` event of a read.
    assert_replies(&mut replica, "CONFIG SET notify-keyspace-events Em", "OK");
    assert_eq!(replica.run("GET missing"), Value::Null);
}

#[test]
fn miss_of_one_client_does_not_redirect_the_hits_of_others() {
    let cluster = Cluster::ready(3, &[]);
    cluster.run("SET present v");
    cluster.run("CONFIG SET notify-keyspace-events Em");
    cluster.assert_converged();
    let follower = &cluster.nodes[cluster.follower()];
    let keys = ["present", "absent", "present", "present"].repeat(8);
    let mut clients = Vec::from_iter(keys.iter().map(|_| follower.resp()));
    for client in &mut clients {
        assert_replies(client, "READONLY; GET present", "OK; v");
    }
    for _ in 0..30 {
        for (client, key) in clients.iter_mut().zip(&keys) {
            client.send_line(&format!("GET {key}"));
        }
        for (client, key) in clients.iter_mut().zip(&keys) {
            let reply = client.receive().unwrap().to_string();
            assert!(
                if *key == "present" { reply == "v" } else { reply.contains("MOVED") },
                "{reply}"
            );
        }
    }
}
