//! Cache eviction on real processes: reads on followers, notifications, flags and CONFIG.

use std::time::Duration;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Value, http_get};
use raftkv_test_support::process::events::EventStream;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, FORWARD, Node, TIMEOUT, assert_says, wait_for, wait_until,
};

const PREFIX: &str = "--cache-prefixes=c:";

fn setting(node: &Node, name: &str) -> String {
    let Value::Array(pair) = node.run(&format!("CONFIG GET {name}")) else { panic!("{name}") };
    pair[1].to_string()
}

fn settings(node: &Node) -> [String; 2] {
    ["cache-prefixes", "cache-databases"].map(|name| setting(node, name))
}

fn wait_for_settings(cluster: &Cluster, expected: [&str; 2]) {
    cluster.settle();
    for node in &cluster.nodes {
        wait_until(&format!("{expected:?} on {}", node.id), || settings(node) == expected);
    }
}

/// Writes values of 1 KB under the keys `PREFIX0`, `PREFIX1` and so on.
fn write(cluster: &Cluster, prefix: &str, count: usize) {
    let pairs: Vec<_> = (0..count).map(|at| format!("{prefix}{at} {at:01000}")).collect();
    cluster.run(&format!("MSET {}", pairs.join(" ")));
}

fn count(cluster: &Cluster, prefix: &str) -> usize {
    let Value::Array(keys) = cluster.run(&format!("KEYS {prefix}*")) else { panic!("{prefix}") };
    keys.len()
}

#[needs("slow-tests")]
#[test]
fn keys_read_only_on_followers_outlive_newer_unread_keys() {
    let mut cluster = Cluster::start(3, &[PREFIX]);
    let leader = cluster.settle();
    let [redirecting, forwarding] = [1, 2].map(|offset| (leader + offset) % 3);
    cluster.nodes[forwarding].add_flag(FORWARD);
    cluster.nodes[forwarding].restart();
    wait_for_settings(&cluster, ["c:", ""]);
    let [redirecting, forwarding] = [redirecting, forwarding].map(|at| &cluster.nodes[at]);

    // The arrival of a read hint cannot be observed, so the time for it doubles with each attempt.
    let mut delay = Duration::from_millis(100);
    wait_until("the keys that were read to survive", || {
        cluster.run("CONFIG SET maxmemory 0");
        cluster.run("FLUSHALL");
        write(&cluster, "job:", 5);
        write(&cluster, "c:read:", 15);
        write(&cluster, "c:unread:", 100);
        for at in 0..5 {
            redirecting.read(&format!("c:read:{at}"));
            forwarding.run(&format!("GET c:read:{}", at + 5));
            http_get(forwarding.http, &format!("/kv/c:read:{}", at + 10)).unwrap();
        }
        delay *= 2;
        std::thread::sleep(delay);
        cluster.run("CONFIG SET maxmemory 50kb");
        wait_until("evictions", || count(&cluster, "c:") < 50);
        assert_eq!(count(&cluster, "job:"), 5);
        count(&cluster, "c:read:") == 15
    });
    cluster.assert_converged();
}

#[test]
fn eviction_reaches_subscribers_tracking_clients_and_watchers_of_a_follower() {
    let cluster = Cluster::start(3, &[PREFIX, FORWARD]);
    cluster.run("CONFIG SET notify-keyspace-events Ee");
    let version = cluster.put("c:page", &"x".repeat(50_000));
    let follower = &cluster.nodes[(cluster.settle() + 1) % 3];
    let (mut subscriber, mut tracker) = (follower.resp(), follower.resp());
    subscriber.run("SUBSCRIBE __keyevent@0__:evicted");
    for line in ["HELLO 3", "CLIENT TRACKING ON", "GET c:page"] {
        assert!(!tracker.run(line).is_error(), "{line}");
    }
    let path = format!("/watch?prefix=c:&after={version}");
    let mut watch =
        wait_for("a watch", || EventStream::open(follower.http, &path, &[], TIMEOUT).ok());

    cluster.run("CONFIG SET maxmemory 20kb");
    let bulk = |text: &str| Value::Bulk(text.into());
    let message = ["message", "__keyevent@0__:evicted", "c:page"].map(bulk);
    assert_eq!(subscriber.receive().unwrap(), Value::Array(message.into()));
    let invalidation = vec![bulk("invalidate"), Value::Array(vec![bulk("c:page")])];
    assert_eq!(tracker.receive().unwrap(), Value::Push(invalidation));
    let change = watch.next_event().unwrap().unwrap().data;
    assert_eq!([&change["event"], &change["key"]], ["delete", "c:page"]);
}

#[needs("slow-tests")]
#[test]
fn latest_change_by_flags_or_config_set_wins() {
    let mut cluster = Cluster::start(3, &[PREFIX, "--cache-databases=1 2", DEFAULT_TIMEOUT]);
    wait_for_settings(&cluster, ["c:", "1 2"]);
    let change = ["CONFIG", "SET", "cache-prefixes", "a: b:", "cache-databases", ""];
    wait_until("CONFIG SET on a follower", || {
        cluster.nodes[cluster.follower()].resp().call(&change) == Ok(Value::Simple("OK".into()))
    });
    wait_for_settings(&cluster, ["a: b:", ""]);

    // The changed limit shows when the leader has seen the flags of this run.
    cluster.kill_all();
    cluster.connect_directly(&[PREFIX, "--cache-databases=1 2", "--maxmemory=1000000"]);
    cluster.start_all();
    wait_until("the limit", || setting(&cluster.nodes[cluster.settle()], "maxmemory") == "1000000");
    wait_for_settings(&cluster, ["a: b:", ""]);

    cluster.kill_all();
    cluster.connect_directly(&["--cache-prefixes=d: e:", "--cache-databases=3"]);
    cluster.start_all();
    wait_for_settings(&cluster, ["d: e:", "3"]);
}

#[test]
fn flags_set_the_policy_and_the_language_until_they_are_removed() {
    let flags = [PREFIX, "--maxmemory-policy=volatile-lru", "--search-default-language=none"];
    let mut cluster = Cluster::start(3, &[&flags[..], &[DEFAULT_TIMEOUT]].concat());
    let current = |cluster: &Cluster| {
        let leader = &cluster.nodes[cluster.settle()];
        ["maxmemory-policy", "search-default-language"].map(|name| setting(leader, name))
    };
    wait_for_settings(&cluster, ["c:", ""]);
    assert_eq!(current(&cluster), ["volatile-lru", "none"], "they take effect with the cache");

    cluster.kill_all();
    cluster.connect_directly(&[PREFIX]);
    cluster.start_all();
    wait_until("the defaults", || current(&cluster) == ["noeviction", "english"]);
}

#[test]
fn policy_and_language_are_replicated_and_reported_by_every_node() {
    let cluster = Cluster::start(3, &[PREFIX, FORWARD]);
    wait_for_settings(&cluster, ["c:", ""]);
    let follower = &cluster.nodes[cluster.follower()];
    assert_eq!(setting(follower, "search-default-language"), "english");
    let change = "CONFIG SET maxmemory-policy volatile-lru search-default-language none";
    assert_eq!(follower.run(change), Value::Simple("OK".into()));
    for node in &cluster.nodes {
        wait_until("the language", || setting(node, "search-default-language") == "none");
        assert_eq!(setting(node, "maxmemory-policy"), "volatile-lru");
        assert_says(&node.run("INFO memory").to_string(), "maxmemory_policy:volatile-lru");
    }
    write(&cluster, "c:tag:", 30);
    write(&cluster, "c:item:", 1);
    cluster.run("EXPIRE c:item:0 1000");
    cluster.run("CONFIG SET maxmemory 20kb");
    wait_until("the eviction", || follower.run("EXISTS c:item:0") == Value::Integer(0));
    let Value::Array(kept) = follower.run("KEYS c:tag:*") else { panic!("KEYS") };
    assert_eq!(kept.len(), 30);
    assert_says(&follower.run("SET c:more 1").to_string(), "OOM");
}

#[test]
fn node_that_has_not_loaded_shows_the_default_policy_and_language() {
    let mut cluster = Cluster::start(1, &[]);
    let at = cluster.add_joiner(0, &[]);
    cluster.nodes[0].kill();
    let node = &mut cluster.nodes[at];
    node.start();
    assert_eq!(setting(node, "maxmemory-policy"), "noeviction");
    assert_eq!(setting(node, "search-default-language"), "english");
}

#[test]
fn refused_config_set_changes_nothing() {
    let cluster = Cluster::start(1, &[PREFIX, "--cache-databases=1", "--maxmemory=1000000"]);
    wait_for_settings(&cluster, ["c:", "1"]);
    let node = &cluster.nodes[0];
    for (pairs, named) in [
        ("cache-prefixes a:*", "cache-prefixes"),
        ("cache-databases one", "cache-databases"),
        ("cache-databases -1", "cache-databases"),
        ("cache-databases 100000", "cache-databases"),
        ("maxmemory 2mb cache-prefixes a: cache-databases one", "cache-databases"),
        ("cache-databases 2 cache-prefixes *", "cache-prefixes"),
        ("cache-prefixes a: maxmemory much", "maxmemory"),
        ("maxmemory-policy allkeys-lru", "cache-prefixes"),
        ("maxmemory-policy volatile-lru search-default-language german", "english or none"),
        ("cache-prefixes a: maxmemory-policy allkeys-lru", "cache-databases"),
    ] {
        let reply = node.run(&format!("CONFIG SET {pairs}"));
        assert!(reply.is_error(), "{pairs}: {reply}");
        assert_says(&reply.to_string(), named);
        assert_eq!(settings(node), ["c:", "1"], "{pairs}");
        assert_eq!(setting(node, "maxmemory"), "1000000", "{pairs}");
    }
    assert_eq!(setting(node, "maxmemory-policy"), "noeviction");
}
