//! Routing modes: the commands that a follower serves, forwards or redirects.

use raftkv_frontends::{Error, Routing};
use raftkv_test_support::test_each;

use crate::conversation::{Client, assert_as_in_redis, assert_contains, server};
use crate::support::{Memory, id};

#[test_each("raftkv", "redis-7.0")]
async fn forward_mode_has_no_cluster_commands(name: &str) {
    let disabled = "-ERR This instance has cluster support disabled";
    let commands = ["CLUSTER INFO", "CLUSTER HELP", "READONLY", "READWRITE", "ASKING"];
    assert_as_in_redis(name, &commands.map(|command| (command, disabled))).await;
}

#[tokio::test(start_paused = true)]
async fn forwarding_follower_is_a_standalone_primary_and_never_redirects() {
    let kv = Memory::upgraded(Routing::Forward);
    let mut client = Client::connect(&server(&kv));
    for leader in [Some("B"), None] {
        kv.follow(leader);
        let fields =
            ["redis_mode:standalone", "role:master connected_slaves:2", "cluster_enabled:0"];
        assert_contains(&client.ask("INFO").await, &fields);
        assert_contains(&client.ask("HELLO").await, &["standalone $4 role $6 master"]);
        assert!(client.ask("ROLE").await.starts_with("*3 $6 master :10 *2"));
        assert_eq!(client.ask("RPUSH q a|BLPOP q 0").await, ":1 *2 $1 q $1 a");
    }
    kv.fail([Error::NotLeader { leader: id("B") }]);
    assert_eq!(client.ask("GET k").await, "EOF");
}

#[tokio::test(start_paused = true)]
async fn follower_invalidates_caches_when_it_loses_its_leader() {
    for routing in [Routing::Forward, Routing::Redirect] {
        let kv = Memory::upgraded(routing);
        kv.follow(Some("B"));
        let mut client = Client::connect(&server(&kv));
        client.ask("HELLO 3|READONLY|CLIENT TRACKING ON|GET l").await;
        if routing == Routing::Forward {
            client.ask("GET k").await;
            assert_eq!(client.ask("SET k 1").await, "+OK >2 $10 invalidate *1 $1 k");
        }
        kv.follow(None);
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        assert_eq!(client.read().await, ">2 $10 invalidate *1 $1 l");
    }
}

#[tokio::test(start_paused = true)]
async fn redirecting_follower_forwards_publishes_and_script_management_apart() {
    let kv = Memory::upgraded(Routing::Redirect);
    kv.follow(Some("B"));
    let mut client = Client::connect(&server(&kv));
    let replies = client.ask("DBSIZE|PUBLISH c m|SPUBLISH c m|EVAL s 0|DBSIZE").await;
    assert_eq!(replies, ":0 :0 :0 -MOVED 0 127.0.0.1:7002 :0");
    client.ask("SCRIPT LOAD s|FUNCTION LIST|MULTI|PUBLISH c m|SET k v|EXEC").await;
    assert_eq!(kv.forwardable_batches(), [2, 1, 1, 1]);
    assert!(client.ask("EVAL_RO s 1 k").await.starts_with("-MOVED"));
    client.ask("READONLY|EVAL_RO s 1 k|EVAL s 0").await;
    assert_eq!(kv.forwardable_batches(), [2, 1, 1, 1, 2]);
}
