//! Pub/sub and keyspace notifications across nodes, through a failover and a restart.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, Node, Permit, wait_until};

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
    let cluster = Cluster::ready(3, &[]);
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
    let mut cluster = Cluster::ready(3, &["--routing=forward", DEFAULT_TIMEOUT]);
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
    let cluster = Cluster::ready(3, &["--routing=forward", DEFAULT_TIMEOUT]);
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

/// The leader is paused, so both commands reach the follower before either can complete.
#[needs("slow-tests")]
#[test]
fn message_does_not_overtake_an_unconfirmed_subscription_on_a_follower() {
    let cluster = Cluster::ready(3, &["--routing=forward"]);
    let (leader, follower) = (&cluster.nodes[cluster.leader()], &cluster.nodes[cluster.follower()]);
    follower.run("CONFIG SET notify-keyspace-events El");
    follower.run(&format!("RPUSH q{}", " a".repeat(100)));
    for (subscribe, write, payload) in [
        ("SUBSCRIBE c", "PUBLISH c first", "first"),
        ("PSUBSCRIBE c*", "PUBLISH c first", "first"),
        ("SSUBSCRIBE c", "SPUBLISH c first", "first"),
        ("MULTI\nSUBSCRIBE c\nEXEC", "PUBLISH c first", "first"),
        ("SUBSCRIBE __keyevent@0__:lpop", "LPOP q", "q"),
        ("SUBSCRIBE __keyevent@0__:lpop", "BLPOP q 0", "q"),
    ] {
        let is_delivered = || {
            let (mut subscriber, mut writer) = (follower.resp(), follower.resp());
            subscriber.run("HELLO 3");
            subscriber.run("SUBSCRIBE end");
            leader.pause();
            subscriber.send_raw(format!("{subscribe}\n").as_bytes()).unwrap();
            writer.run("PING");
            writer.send_line(write);
            follower.run("PING");
            leader.resume();
            writer.receive().unwrap();
            writer.run("PUBLISH end last");
            let mut pushes = std::iter::repeat_with(|| subscriber.receive().unwrap().to_string());
            pushes.find(|push| push.contains("message")).unwrap().ends_with(&format!(" {payload}]"))
        };
        // A write waits only for a bounded time, which a busy machine can exceed.
        assert!((0..10).any(|_| (0..5).all(|_| is_delivered())), "{subscribe}; {write}");
    }
}
