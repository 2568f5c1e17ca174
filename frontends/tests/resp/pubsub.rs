//! Subscriptions: replies, message order, the read barrier and limits.

use std::time::Duration;

use raftkv_frontends::resp::{Options, Server};
use raftkv_frontends::subscriptions::{Count, Topic, Update};
use raftkv_frontends::{Error, Routing};
use raftkv_storage::keyspace::command::{Batch, lookup};
use raftkv_storage::keyspace::pubsub::{ChannelKind, Message, Messages};
use raftkv_test_support::test_each;
use tokio::time::sleep;

use crate::conversation::{Client, assert_as_in_redis, assert_contains, server};
use crate::support::{Memory, id, talk_to, words};

const SUBSCRIBED: &str = "*3 $9 subscribe $1 c :1";

fn start<const N: usize>() -> (Memory, [Client; N]) {
    let kv = Memory::upgraded(Routing::Redirect);
    let clients = [&server(&kv); N].map(Client::connect);
    (kv, clients)
}

fn publish(kv: &Memory, channel: &str, payload: &str, times: usize) {
    let (channel, payload) = (channel.to_owned().into(), payload.to_owned().into());
    let list = vec![Message { kind: ChannelKind::Plain, channel, payload }; times];
    kv.publish(Messages { list, has_gap: false });
}

#[test_each("raftkv", "redis-7.0")]
async fn replies_match_redis(name: &str) {
    let refused = format!(
        "{SUBSCRIBED} -ERR Can't execute 'client|id': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / \
         PING / QUIT / RESET are allowed in this context"
    );
    assert_as_in_redis(name, &[
        ("SUBSCRIBE c|CLIENT ID", &refused),
        ("SUBSCRIBE c c|PING x", &format!("{SUBSCRIBED} {SUBSCRIBED} *2 $4 pong $1 x")),
        ("SUBSCRIBE c|UNSUBSCRIBE|PING", &format!("{SUBSCRIBED} *3 $11 unsubscribe $1 c :0 +PONG")),
        (
            "SSUBSCRIBE c|PSUBSCRIBE c|UNSUBSCRIBE|SUNSUBSCRIBE|PUNSUBSCRIBE x",
            "*3 $10 ssubscribe $1 c :1 *3 $10 psubscribe $1 c :1 *3 $11 unsubscribe $-1 :1 \
             *3 $12 sunsubscribe $1 c :0 *3 $12 punsubscribe $1 x :1",
        ),
        ("CLIENT REPLY OFF|SUBSCRIBE c|PING|RESET|PUBLISH c m", &format!("{SUBSCRIBED} +RESET :0")),
        (
            "CLIENT REPLY SKIP|HELLO 3|SUBSCRIBE c|PING|GET k|PUNSUBSCRIBE|PUBSUB NUMSUB c",
            ">3 $9 subscribe $1 c :1 +PONG _ >3 $12 punsubscribe _ :1 *2 $1 c :1",
        ),
        (
            "MULTI|SUBSCRIBE c|INCR k|SSUBSCRIBE s|EXEC",
            "+OK +QUEUED +QUEUED +QUEUED *3 *3 $9 subscribe $1 c :1 :1 \
             -ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client",
        ),
        ("WATCH k|INCR k|MULTI|SUBSCRIBE c|EXEC|PUBLISH c m", "+OK :1 +OK +QUEUED *-1 :0"),
        (
            "CONFIG SET client-output-buffer-limit 'pubsub 1mb 2k 3'|\
             CONFIG SET client-output-buffer-limit 'replica 0 0 0'|CONFIG GET client-output*",
            "+OK +OK *2 $26 client-output-buffer-limit $46 normal 0 0 0 slave 0 0 0 pubsub 1048576 2000 3",
        ),
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn messages_reach_channel_pattern_and_shard_subscribers() {
    let (_, [mut resp2, mut blocked, mut other]) = start();
    resp2.ask("SUBSCRIBE c|PSUBSCRIBE ? x*").await;
    blocked.ask("HELLO 3|SUBSCRIBE c|SSUBSCRIBE c|BLPOP q 0").await;
    assert_eq!(other.ask("PUBLISH c 1|SPUBLISH c 2").await, ":3 :1");
    assert_eq!(resp2.read().await, "*3 $7 message $1 c $1 1 *4 $8 pmessage $1 ? $1 c $1 1");
    assert_eq!(blocked.read().await, ">3 $7 message $1 c $1 1 >3 $8 smessage $1 c $1 2");

    let queries = "PUBSUB CHANNELS|PUBSUB SHARDCHANNELS x|PUBSUB NUMPAT|PUBSUB SHARDNUMSUB c";
    assert_eq!(other.ask(queries).await, "*1 $1 c *0 :2 *2 $1 c :1");
    let fields = ["pubsub_clients:2", "pubsub_channels:1 pubsub_patterns:2 pubsubshard_channels:1"];
    assert_contains(&other.ask("INFO").await, &fields);
    assert_contains(&other.ask("CLIENT LIST TYPE pubsub").await, &["flags=P db=0 sub=1 psub=2"]);
    assert_eq!(other.ask("CLIENT KILL TYPE normal|CLIENT KILL TYPE pubsub").await, ":0 :2");
    assert_eq!(other.ask(queries).await, "*0 *0 :0 *2 $1 c :0");
}

#[tokio::test(start_paused = true)]
async fn transaction_subscribes_before_it_commits() {
    let (_, [mut client]) = start();
    client.ask("MULTI|SUBSCRIBE c|PUBLISH c m").await;
    assert_eq!(client.ask("EXEC").await, format!("*2 {SUBSCRIBED} :1 *3 $7 message $1 c $1 m"));
}

#[tokio::test(start_paused = true)]
async fn subscription_waits_through_an_election_and_skips_older_messages() {
    let (kv, [mut client]) = start();
    let mut old = Batch::new();
    old.push(lookup(b"publish").unwrap(), &[b"c", b"old"]);
    kv.lag_behind(old);
    kv.fail([Error::NoLeader, Error::NotLeader { leader: id("B") }]);
    assert_eq!(client.ask("SUBSCRIBE c").await, "");
    sleep(Duration::from_secs(1)).await;
    assert_eq!(client.read().await, SUBSCRIBED);
}

#[tokio::test(start_paused = true)]
async fn publish_does_not_overtake_unconfirmed_subscriptions() {
    let (kv, [mut subscriber, mut publisher]) = start();
    kv.hold(true);
    subscriber.ask("SUBSCRIBE c").await;
    subscriber.ask("PSUBSCRIBE *").await;
    assert_eq!(publisher.ask("PUBLISH c m").await, "");
    kv.hold(false);
    assert_eq!(publisher.read().await, ":2");
    assert_eq!(subscriber.read().await.matches("message").count(), 2);
}

#[tokio::test(start_paused = true)]
async fn pipelined_subscriptions_share_one_barrier_and_one_peer_update() {
    let (kv, [mut client]) = start();
    let mut peer = kv.subscriptions().feed();
    let requests: Vec<_> = (0..100).map(|channel| format!("SUBSCRIBE {channel}")).collect();
    assert_eq!(client.ask(&requests.join("|")).await, "");
    publish(&kv, "0", "m", 1);
    assert_eq!(peer.next().await.counts.len(), 100);
    peer.acknowledge();
    assert!(client.read().await.ends_with("$2 99 :100 *3 $7 message $1 0 $1 m"));
    assert_eq!(kv.batches(), [0]);
}

#[tokio::test(start_paused = true)]
async fn queued_messages_precede_the_unsubscribe_confirmation() {
    let (kv, [mut client]) = start();
    client.ask("SUBSCRIBE c").await;
    kv.hold(true);
    client.ask("SUBSCRIBE c|UNSUBSCRIBE").await;
    publish(&kv, "c", "m", 1);
    kv.hold(false);
    assert!(client.read().await.ends_with("message $1 c $1 m *3 $11 unsubscribe $1 c :0"));
}

#[tokio::test(start_paused = true)]
async fn counts_include_peers_only_in_forward_mode() {
    for (routing, reply) in [(Routing::Forward, "*2 $1 c :5"), (Routing::Redirect, "*2 $1 c :0")] {
        let kv = Memory::upgraded(routing);
        let peer = kv.subscriptions().mirror(id("B"));
        let counts = vec![Count { topic: Topic::Channel, name: "c".into(), subscribers: 5 }];
        peer.apply(&Update { is_reset: true, counts }).unwrap();
        assert_eq!(Client::connect(&server(&kv)).ask("PUBSUB NUMSUB c").await, reply);
    }
}

#[tokio::test(start_paused = true)]
async fn gap_or_lasting_loss_of_the_leader_disconnects_subscribers() {
    let (kv, [mut first, mut second]) = start();
    first.ask("SUBSCRIBE c").await;
    kv.publish(Messages { list: Vec::new(), has_gap: true });
    assert_eq!(first.read().await, "EOF");
    second.ask("SUBSCRIBE c").await;
    for (leader, seconds, expected) in [(None, 9, ""), (Some("B"), 3600, ""), (None, 11, "EOF")] {
        kv.follow(leader);
        sleep(Duration::from_secs(seconds)).await;
        assert_eq!(second.read().await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn slow_subscriber_is_disconnected_at_the_hard_soft_or_node_limit() {
    for (limit, max_held_bytes) in [("2mb 0 0", 1 << 30), ("0 1mb 2", 1 << 30), ("0 0 0", 4 << 20)]
    {
        let kv = Memory::upgraded(Routing::Redirect);
        let server = Server::new(kv.clone(), Options { max_held_bytes, ..Options::default() }, 1);
        let [mut slow, mut fast, mut admin] = [&server; 3].map(Client::connect);
        admin.ask(&format!("CONFIG SET client-output-buffer-limit 'pubsub {limit}'")).await;
        slow.ask("SUBSCRIBE c").await;
        fast.ask("SUBSCRIBE c").await;
        let payload = "x".repeat(600_000);
        for _ in 0..7 {
            publish(&kv, "c", &payload, 1);
            assert!(fast.read().await == format!("*3 $7 message $1 c $600000 {payload}"));
            sleep(Duration::from_secs(1)).await;
        }
        assert_contains(&admin.ask("INFO stats").await, &["limit_disconnections:1"]);
        assert!(slow.read().await.ends_with("EOF"), "{limit}");
    }
}

#[tokio::test(start_paused = true)]
async fn subscriptions_are_limited_per_client_and_per_node() {
    let options = Options { max_held_bytes: 4500, ..Options::default() };
    let server = Server::new(Memory::upgraded(Routing::Redirect), options, 1);
    let [mut first, mut second, mut third] = [&server; 3].map(Client::connect);
    for client in [&mut first, &mut second] {
        assert_contains(&client.ask("SUBSCRIBE a b c").await, &[":2 -ERR", "limit per client"]);
    }
    assert_contains(&third.ask("SUBSCRIBE c").await, &["limit per node"]);
    first.ask("QUIT").await;
    assert_eq!(third.ask("SUBSCRIBE c").await, SUBSCRIBED);
}

#[tokio::test(start_paused = true)]
async fn costly_patterns_are_matched_in_slices_without_loss() {
    let (kv, [mut client, mut complex, mut late]) = start();
    let patterns: Vec<_> = (0..30).map(|number| format!("*[b{number}]")).collect();
    client.ask(&format!("PSUBSCRIBE {}", patterns.join(" "))).await;
    complex.ask(&format!("PSUBSCRIBE *{}c", "a".repeat(1000))).await;
    publish(&kv, &("a".repeat(10_000) + "b"), "m", 5);
    assert_eq!(late.ask("PSUBSCRIBE *").await, "*3 $10 psubscribe $1 * :1");
    assert_eq!(client.read().await.matches("pmessage").count(), 150);
    assert_eq!(complex.read().await, "EOF");
}

#[tokio::test(start_paused = true)]
async fn resp2_subscriber_receives_redirected_invalidations() {
    let (_, [mut target, mut reader]) = start();
    target.ask("SUBSCRIBE __redis__:invalidate").await;
    reader.ask("CLIENT TRACKING ON REDIRECT 1|GET k").await;
    for (write, keys) in [("SET k 1", "*1 $1 k"), ("FLUSHALL", "$-1")] {
        assert_eq!(reader.ask(write).await, "+OK");
        assert_eq!(target.read().await, format!("*3 $7 message $20 __redis__:invalidate {keys}"));
    }
}

/// Libraries restore all subscriptions of a lost connection with one command.
#[tokio::test]
async fn only_memory_limits_the_names_of_one_command() {
    const NAMES: usize = 65_536;
    let names = Vec::from_iter((0..NAMES).map(|number| number.to_string())).join(" ");
    let replies = async |prefix: &str, max_held_bytes| {
        let options = Options { max_held_bytes, ..Options::default() };
        let server = Server::new(Memory::upgraded(Routing::Redirect), options, 7001);
        let input = ["", "UN"].map(|un| words(&format!("{prefix}{un}SUBSCRIBE {names}"))).concat();
        String::from_utf8(talk_to(&server, &[&input]).await).unwrap()
    };
    for prefix in ["", "P", "S"] {
        let all = replies(prefix, 1 << 30).await;
        assert_eq!(all.matches("*3\r\n").count(), 2 * NAMES, "{all:.200}");
        assert!(all.contains(&format!(":{NAMES}\r\n")) && all.ends_with(":0\r\n"));
    }
    assert!(replies("", 16 << 20).await.contains("-ERR too many subscriptions"));
}
