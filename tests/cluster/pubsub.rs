//! Pub/sub and keyspace notifications across nodes, through a failover and a restart.

use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::{Cluster, Node, ONE_LEADER, Permit, wait_until};

fn last(reply: Value) -> Value {
    let Value::Array(mut items) = reply else { panic!("not an array: {reply:?}") };
    items.pop().unwrap()
}

fn subscribe(node: &Node, channel: &str) -> Resp {
    let mut client = node.resp();
    assert_eq!(last(client.run(&format!("SUBSCRIBE {channel}"))), Value::Integer(1));
    client
}

fn publish(node: &Node, payload: &str) {
    let reply = node.run(&format!("PUBLISH news {payload}"));
    assert!(matches!(reply, Value::Integer(_)), "{reply:?}");
}

fn assert_receives(subscriber: &mut Resp, payload: &str) {
    assert_eq!(last(subscriber.receive().unwrap()).text(), Some(payload));
}

#[test]
fn messages_and_notifications_reach_every_node_in_redirect_mode() {
    let cluster = Cluster::ready(3, &[ONE_LEADER]);
    let mut follower = cluster.nodes[cluster.follower()].resp();
    let reply = follower.run("CONFIG SET notify-keyspace-events Ex");
    assert_eq!(reply, Value::Simple("OK".into()));
    let mut subscribers = Vec::new();
    for node in &cluster.nodes {
        let setting = node.run("CONFIG GET notify-keyspace-events");
        assert_eq!(last(setting).text(), Some("xE"));
        subscribers.push((subscribe(node, "news"), subscribe(node, "__keyevent@2__:expired")));
    }
    cluster.nodes.iter().for_each(|node| publish(node, &node.id));
    let mut leader = cluster.nodes[cluster.leader()].resp();
    leader.run("SELECT 2");
    leader.run("SET session 1 PX 1");
    for (news, expired) in &mut subscribers {
        cluster.nodes.iter().for_each(|node| assert_receives(news, &node.id));
        assert_receives(expired, "session");
    }
}

#[test]
#[ignore = "heavy"]
fn failover_loses_no_message_and_replay_repeats_none() {
    let _alone = Permit::exclusive();
    let mut cluster = Cluster::ready(3, &["--routing=forward"]);
    let leader = cluster.leader();
    let [publisher, receiver] = [1, 2].map(|offset| (leader + offset) % 3);
    let mut survivor = subscribe(&cluster.nodes[receiver], "news");
    wait_until("the count to reach the publisher's node", || {
        let count = last(cluster.nodes[publisher].run("PUBSUB NUMSUB news"));
        count == Value::Integer(1)
    });
    publish(&cluster.nodes[publisher], "before");
    cluster.nodes[leader].kill();
    publish(&cluster.nodes[publisher], "during");
    cluster.nodes[leader].start();
    let mut restarted = subscribe(&cluster.nodes[leader], "news");
    publish(&cluster.nodes[publisher], "after");
    for payload in ["before", "during", "after"] {
        assert_receives(&mut survivor, payload);
    }
    assert_receives(&mut restarted, "after");
}

#[test]
fn subscriber_counts_of_a_hung_node_expire_and_return() {
    let cluster = Cluster::ready(3, &["--routing=forward"]);
    let at = cluster.follower();
    let (hung, other) = (&cluster.nodes[at], &cluster.nodes[(at + 1) % 3]);
    let wait_for_count = |node: &Node, count| {
        let counted = || last(node.run("PUBSUB NUMSUB news"));
        wait_until("the subscriber count", || counted() == Value::Integer(count));
    };
    let _first = subscribe(hung, "news");
    wait_for_count(other, 1);
    hung.pause();
    wait_for_count(other, 0);
    let _second = subscribe(other, "news");
    hung.resume();
    cluster.nodes.iter().for_each(|node| wait_for_count(node, 2));
}
