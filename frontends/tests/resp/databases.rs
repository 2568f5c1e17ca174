//! SELECT, and the feature level that it needs.

use raftkv_frontends::Routing;
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_test_support::test_each;

use crate::conversation::{Client, assert_as_in_redis, assert_contains, server};
use crate::support::Memory;

#[test_each("raftkv", "redis-7.0")]
async fn select_applies_to_pipelines_transactions_and_watches(name: &str) {
    assert_as_in_redis(
        name,
        &[
            ("SET k 0|SELECT 15|GET k|SET k 1|SELECT 0|GET k", "+OK +OK $-1 +OK +OK $1 0"),
            ("SELECT 1|INCR k|SELECT 16|INCR k", "+OK :1 -ERR DB index is out of range :2"),
            ("SELECT 1|INCR k|RESET|INCR k", "+OK :1 +RESET :1"),
            (
                "MULTI|INCR k|SELECT 2|DECR k|EXEC|DECR k",
                "+OK +QUEUED +QUEUED +QUEUED *3 :1 +OK :-1 :-2",
            ),
            ("INCR k|MULTI|SELECT 2|DISCARD|INCR k", ":1 +OK +QUEUED +OK :2"),
            ("WATCH k|SELECT 1|INCR k|MULTI|INCR k|EXEC", "+OK +OK :1 +OK +QUEUED *1 :2"),
            ("WATCH k|SELECT 1|WATCH k|MULTI|INCR k|EXEC", "+OK +OK +OK +OK +QUEUED *1 :1"),
            (
                "WATCH k|SELECT 1|WATCH k|INCR k|MULTI|SELECT 0|EXEC|INCR k",
                "+OK +OK +OK :1 +OK +QUEUED *-1 :2",
            ),
            ("CONFIG GET databases", "*2 $9 databases $2 16"),
        ],
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn blocked_client_waits_in_its_own_database() {
    let server = server(&Memory::upgraded(Routing::Redirect));
    let [mut blocked, mut other] = [&server; 2].map(Client::connect);
    assert_eq!(blocked.ask("SELECT 3|BLPOP q 0").await, "+OK");
    assert_contains(&other.ask("RPUSH q a|CLIENT LIST").await, &["flags=b db=3"]);
    other.ask("SELECT 3|RPUSH q b").await;
    assert_eq!(blocked.read().await, "*2 $1 q $1 b");
}

#[tokio::test(start_paused = true)]
async fn gated_commands_fail_alone_in_a_pipeline_and_abort_a_transaction() {
    let kv = Memory::new();
    let mut client = Client::connect(&server(&kv));
    let gated = "PUBLISH c m";
    let refusal = client.ask(gated).await;
    assert_contains(&refusal, &["-ERR", "feature level 3", "cluster upgrade"]);
    let replies = client.ask(&format!("SET k 1|{gated}|GET k")).await;
    assert_eq!(replies, format!("+OK {refusal} $1 1"));
    assert!(kv.batches().iter().all(|commands| *commands < 3));
    assert_contains(&client.ask(&format!("MULTI|{gated}|DEL k|EXEC")).await, &[&refusal]);
    assert_eq!(client.ask("GET k").await, "$1 1");
}

#[tokio::test(start_paused = true)]
async fn lagging_node_applies_the_upgrade_before_it_decides() {
    let kv = Memory::new();
    kv.lag_behind(AdminEntry::Upgrade(FeatureLevel::V3).batch());
    assert_eq!(Client::connect(&server(&kv)).ask("SELECT 1|INCR k").await, "+OK :1");
}
