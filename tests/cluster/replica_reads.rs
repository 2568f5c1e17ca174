//! In redirect mode a follower answers the reads that a Redis replica answers.

use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::{Cluster, ONE_LEADER, wait_until};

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

    // A write that the follower applied only during a tracked read would be reported too.
    assert_replies(replica, "GET k", "w");
    replica.run("HELLO 3");
    assert_replies(replica, "CLIENT TRACKING ON; MULTI; GET k; EXEC", "OK; OK; QUEUED; [w]");
    for value in ["x", "y"] {
        cluster.run(&format!("SET k {value}"));
        assert_eq!(replica.receive().unwrap().to_string(), "[invalidate [k]]");
        assert_replies(replica, "GET k", value);
    }
}

#[test]
fn follower_serves_every_kind_of_read_after_readonly() {
    let cluster = Cluster::ready(3, &[ONE_LEADER]);
    let mut replica = cluster.nodes[cluster.follower()].resp();
    replica.run("READONLY");
    assert_serves_reads(&cluster, &mut replica, true);
}

#[test]
fn follower_with_a_sentinel_port_serves_every_kind_of_read() {
    let mut cluster = Cluster::stopped(3, &[ONE_LEADER]);
    cluster.nodes.iter_mut().for_each(|node| _ = node.add_sentinel());
    cluster.start_all();
    cluster.settle();
    let mut replica = cluster.nodes[cluster.follower()].resp();
    assert_serves_reads(&cluster, &mut replica, false);
    // Only the leader can publish the `keymiss` event of a read.
    assert_replies(&mut replica, "CONFIG SET notify-keyspace-events Em", "OK");
    assert_eq!(replica.run("GET missing"), Value::Null);
}
