//! The frontend's part of scripting: reply types, BUSY, settings, pauses and tracking.

use std::time::Instant;

use raftkv_frontends::script_monitor::{RunningScript, ScriptKind};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::lookup;

use crate::conversation::{Client, assert_contains, server};
use crate::support::{Memory, ask, talk};

#[tokio::test]
async fn script_replies_cannot_break_framing() {
    for (reply, resp2, resp3) in [
        (Reply::status("a\r\n+b"), "+a  +b", "+a  +b"),
        (Reply::error("a\r\n+b"), "-a  +b", "-a  +b"),
        (Reply::Boolean(true), ":1", "#t"),
        (Reply::Boolean(false), ":0", "#f"),
        (Reply::BigNumber("1\r\n2".into()), "$4\r\n1  2", "(1  2"),
        (Reply::Formatted(*b"mkd", "a".into()), "$1\r\na", "=5\r\nmkd:a"),
    ] {
        let kv = Memory::scripted([reply.clone(), Reply::Array(vec![reply])]);
        assert_eq!(ask(&kv, "EVAL s 0").await, format!("{resp2}\r\n"));
        let replies = talk(&kv, b"CLIENT REPLY SKIP\r\nHELLO 3\r\nEVAL s 0\r\n").await;
        assert_eq!(replies, format!("*1\r\n{resp3}\r\n").as_bytes());
    }
}

#[tokio::test(start_paused = true)]
async fn script_errors_cannot_forge_info_fields() {
    let kv = Memory::scripted([Reply::error("X\r\nrole:slave text")]);
    let replies = Client::connect(&server(&kv)).ask("EVAL s 0|INFO errorstats").await;
    assert_contains(&replies, &["errorstat_X__role_slave:count=1"]);
}

#[tokio::test(start_paused = true)]
async fn busy_script_admits_only_the_commands_that_allow_it() {
    let kv = Memory::counting();
    let (monitor, mut client) = (kv.script_monitor(), Client::connect(&server(&kv)));
    monitor.begin(RunningScript {
        kind: ScriptKind::Eval,
        started: Instant::now(),
        command: vec![],
    });
    assert_eq!(client.ask("PING").await, "+PONG");
    monitor.set_busy();
    assert!(client.ask("PING").await.starts_with("-BUSY "));
    assert_contains(&client.ask("MULTI|GET k|EXEC").await, &["+OK -BUSY ", "-EXECABORT "]);
    assert_eq!(client.ask("SCRIPT KILL").await, ":1");
    monitor.end();
    assert_eq!(client.ask("GET k").await, ":2");
}

#[tokio::test(start_paused = true)]
async fn settings_and_statistics_are_shared_with_the_script_thread() {
    let kv = Memory::new();
    let (monitor, mut client) = (kv.script_monitor(), Client::connect(&server(&kv)));
    let set = "CONFIG SET lua-time-limit 7 script-time-limit 9 script-memory-limit 2mb";
    assert_eq!(client.ask(set).await, "+OK");
    assert_contains(&client.ask("CONFIG SET script-time-limit 0").await, &["between 1 and"]);
    assert_eq!((monitor.busy_threshold_ms(), monitor.time_limit_ms()), (7, 9));
    assert_eq!(monitor.memory_limit_bytes(), 2 << 20);
    monitor.count_call("get", Some(&Reply::Null));
    assert_contains(&client.ask("GET k|INFO commandstats").await, &["cmdstat_get:calls=2,"]);
}

#[tokio::test]
async fn scripts_call_session_commands_without_the_noscript_flag() {
    let kv = Memory::new();
    let (_server, calls) = (server(&kv), kv.script_calls());
    let call = |name: &[u8], arg: &str| calls.call(lookup(name).unwrap(), vec![arg.into()]);
    assert_eq!(call(b"pubsub", "numpat").await, Reply::Integer(0));
    assert!(matches!(call(b"info", "server").await, Reply::Verbatim(_)));
    assert!(matches!(call(b"cluster", "keyslot").await, Reply::Error(_)));
    assert!(matches!(call(b"client", "id").await, Reply::Error(_)));
}

#[tokio::test(start_paused = true)]
async fn write_pause_delays_only_scripts_that_may_write() {
    for (request, is_paused) in [
        ("EVAL s 0", true),
        (r##"EVAL "#!lua\n flags=no-writes" 0"##, true),
        (r##"EVAL "#!lua flags=allow-oom,no-writes\n" 0"##, false),
        ("EVAL_RO s 0", false),
        ("SCRIPT KILL", false),
        ("FUNCTION LOAD s", true),
    ] {
        let server = server(&Memory::counting());
        let [mut admin, mut client] = [&server; 2].map(Client::connect);
        admin.ask("CLIENT PAUSE 1000 WRITE").await;
        assert_eq!(client.ask(request).await.is_empty(), is_paused, "{request}");
        assert_eq!(admin.ask("INFO clients").await.contains("blocked_clients:1"), is_paused);
    }
}

#[tokio::test(start_paused = true)]
async fn declared_keys_of_a_script_are_tracked() {
    let mut client = Client::connect(&server(&Memory::new()));
    client.ask("HELLO 3|CLIENT TRACKING ON|EVAL_RO s 1 k arg").await;
    assert_eq!(client.ask("MSET k 1 arg 1").await, "+OK >2 $10 invalidate *1 $1 k");
}
