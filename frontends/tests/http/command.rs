//! `POST /command`: the JSON forms, errors, partial pipelines, limits and idempotency keys.

use std::sync::Arc;

use raftkv_frontends::backend::Store;
use raftkv_frontends::http::Options;
use raftkv_frontends::{Error, Role, Unavailable, resp};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::dedup::REPLIES_DROPPED;
use serde_json::{Value, json};

use crate::common::upgraded;
use crate::http_support::{Server, node, request};

const KEY: &[&str] = &["idempotency-key: k"];

struct Node {
    http: Server,
    _resp: Arc<resp::Server>,
}

impl Node {
    async fn start(options: Options) -> Self {
        let http = upgraded(options).await;
        Self { _resp: http.kv.serve_commands(), http }
    }

    async fn send(&self, target: &str, headers: &[&str], body: &str) -> (u16, String) {
        let response = self.http.ask(request("POST", target, headers, body)).await;
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head[9..12].parse().unwrap(), body.to_owned())
    }

    async fn run(&self, body: &str) -> (u16, String) {
        self.send("/command", &[], body).await
    }

    /// Returns the result or the error code of each command of a pipeline.
    async fn outcomes(&self, headers: &[&str], body: &str) -> Value {
        let (status, text) = self.send("/command", headers, body).await;
        assert_eq!(status, 200, "{text}");
        let entries: Vec<Value> = serde_json::from_str(&text).unwrap();
        entries.iter().map(|entry| entry.get("result").unwrap_or(&entry["error"]).clone()).collect()
    }

    /// Checks each line `body => status text`, where the response must contain the text.
    async fn converse(&self, headers: &[&str], script: &str) {
        for (body, expected) in script.lines().filter_map(|line| line.trim().split_once(" => ")) {
            let (status, text) = self.send("/command", headers, body).await;
            let (code, part) = expected.split_once(' ').unwrap();
            assert!(status.to_string() == code && text.contains(part), "{body}: {status} {text}");
        }
    }
}

#[tokio::test]
async fn arguments_and_replies_keep_their_exact_value() {
    let node = Node::start(Options::default()).await;
    let script = r#"
        ["HSET","h","f","v"] => 200 {"result":1}
        ["hgetall","h"] => 200 {"result":{"f":"v"}}
        ["GET","none"] => 200 {"result":null}
        ["ECHO",1.50e+400] => 200 {"result":"1.50e+400"}
        ["ECHO","a\n\u00e9"] => 200 {"result":"a\né"}
        ["INCRBY","n",9223372036854775807] => 200 {"result":9223372036854775807}
        ["SET",{"base64":"/w"},{"base64":"/wA="}] => 200 {"result":"OK"}
        ["GET",{"base64":"/w=="}] => 200 {"result":{"base64":"/wA="}}
        [["HSET","b","base64","eA=="],["HGETALL","b"]] => 200 {"result":[["base64","eA=="]]}
        [["HSET","h",{"base64":"/w=="},1],["HGETALL","h"]] => 200 [{"base64":"/w=="},"1"]
        ["ZADD","z",0.1,"a",2,"b","inf","c"] => 200 {"result":3}
        ["ZRANGE","z",0,-1,"WITHSCORES"] => 200 {"result":[["a",0.1],["b",2],["c","inf"]]}
        [["PING"]] => 200 [{"result":"PONG"}]
        ["INFO","commandstats"] => 200 cmdstat_hset:calls=3,"#;
    node.converse(&[], script).await;
    assert_eq!(node.run("\u{feff} [ [ \"ECHO\" , 1 ] ]\n").await.1, r#"[{"result":"1"}]"#);
}

#[tokio::test]
async fn invalid_bodies_name_the_position_and_run_nothing() {
    let node = Node::start(Options { max_value_bytes: 8, ..Options::default() }).await;
    let script = r#"
        {"command":"PING"} => 400 "invalid_json"
        ["PING" => 400 "invalid_json"
        ["PING"] x => 400 "invalid_json"
        [] => 400 "the body must be a command
        ["SET","k",true] => 400 "[2]: an argument must be
        ["SET","k",["v"]] => 400 "[2]: an argument must be
        ["SET","k","\ud800"] => 400 "[2]: the string has an unpaired surrogate
        [["SET","k","v"],[]] => 400 "[1] must be a command
        [["SET","k","v"],"GET"] => 400 "[1] must be a command
        [["SET","k","v"],["SET","k",null]] => 400 "[1][2]: an argument must be
        [["SET","k","v"],["GET",{"base64":"!"}]] => 400 "[1][1]: base64:
        [["SET","k","v"],["GET",{"base64":"","x":1}]] => 400 "[1][1]: an argument must be
        [["SET","k","v"],["SET","k","123456789"]] => 413 "[1][2] exceeds 8 bytes
        [["SET","k","v"],["MULTI"],["INCR","n"]] => 400 "[1][0]: MULTI has no EXEC
        [["SET","k","v"],["MONITOR"]] => 400 "unsupported_command","message":"[1][0]: MONITOR needs
        ["client","reply","off"] => 400 "[0]: CLIENT REPLY needs
        ["GET"] => 400 "command_failed","message":"ERR wrong number of arguments
        ["http.put","k","v"] => 400 ERR unknown command
        ["POST"] => 400 ERR unknown command
        ["DBSIZE"] => 200 {"result":0}
        [["SADD","s",1]] => 200 [{"result":1}]
        ["GET","s"] => 409 "wrong_type""#;
    node.converse(&[], script).await;
    let nested = format!(r#"["ECHO",{}{}]"#, "[".repeat(30_000), "]".repeat(30_000));
    assert!(node.run(&nested).await.1.contains("[1]: an argument must be"));
}

#[tokio::test]
async fn a_pipeline_has_a_limit_on_its_commands() {
    let node = Node::start(Options::default()).await;
    let (status, text) = node.run(&format!("[{}[0]]", "[0],".repeat(100_000))).await;
    assert!(status == 413 && text.contains("more than 100000 commands"), "{text}");
}

#[tokio::test]
async fn a_page_of_another_site_cannot_run_commands() {
    let node = Node::start(Options::default()).await;
    let form = "content-type: application/x-www-form-urlencoded";
    for content_type in [form, "content-type: text/plain", "accept: */*"] {
        let head = format!("host: localhost\r\norigin: http://b\r\n{content_type}");
        let sent = request("POST", "/command", &[], r#"["INCR","n"]"#);
        let sent = String::from_utf8(sent).unwrap().replace("host: a", &head);
        assert!(node.http.ask(sent).await.starts_with("HTTP/1.1 415"), "{content_type}");
    }
    node.converse(&[form], r#"["INCR","n"] => 200 {"result":1}"#).await;
}

#[tokio::test]
async fn a_pipeline_has_transactions_and_databases() {
    let node = Node::start(Options::default()).await;
    let body = r#"[["SET","a",1],["nope"],["MULTI"],["INCR","a"],["SELECT",2],["SET","a","x"],
        ["BLPOP","l",0],["EXEC"],["INCR","a"],["MULTI"],["GET"],["EXEC"],["MULTI"],["EXEC"]]"#;
    let (queued, failed) = ("QUEUED", "command_failed");
    let exec = json!([2, "OK", "OK", null]);
    let expected = json!([
        "OK",
        failed,
        "OK",
        queued,
        queued,
        queued,
        queued,
        exec,
        failed,
        "OK",
        failed,
        failed,
        "OK",
        []
    ]);
    assert_eq!(node.outcomes(&[], body).await, expected);
    assert_eq!(node.run(r#"["GET","a"]"#).await.1, r#"{"result":"2"}"#);
    assert_eq!(node.send("/command?db=2", &[], r#"["GET","a"]"#).await.1, r#"{"result":"x"}"#);
}

#[tokio::test]
async fn a_failed_batch_ends_the_pipeline_and_each_outcome_is_reported() {
    let node = Node::start(Options::default()).await;
    // SLOWLOG RESET and CONFIG SET each wait for the batch before them.
    let body = r#"[["SET","a",1],["TIME",1],["SLOWLOG","RESET"],["SET","b",1],["PING"],["DBSIZE"],
        ["CONFIG","SET","slowlog-max-len",7],["SET","c",1]]"#;
    let overloaded = Error::Unavailable(Unavailable::Overloaded);
    for (error, status, code) in
        [(Error::Unknown, 504, "unknown_outcome"), (overloaded, 503, "overloaded")]
    {
        node.http.kv.fail_after(1, error.clone());
        let expected =
            json!(["OK", "command_failed", "OK", code, "PONG", code, "not_run", "not_run"]);
        assert_eq!(node.outcomes(&[], body).await, expected);
        node.http.kv.fail_after(0, error);
        assert_eq!(node.run(body).await.0, status);
        for other in [r#"["BLPOP","l",0]"#, r#"[["MULTI"],["INCR","a"],["EXEC"]]"#] {
            assert_eq!(node.run(other).await.0, status, "{other}");
        }
    }
    let setting = node.outcomes(&[], r#"[["CONFIG","GET","slowlog-max-len"]]"#).await;
    assert_eq!(setting, json!([{"slowlog-max-len": "128"}]));
}

#[tokio::test]
async fn steps_behind_a_failed_transaction_are_reported_as_not_run() {
    let node = Node::start(Options::default()).await;
    node.http.kv.fail_after(1, Error::Unknown);
    let body = r#"[["SET","a",1],["SLOWLOG","RESET"],["MULTI"],["INCR","a"],["INCR","a"],["EXEC"],
        ["GET","a"]]"#;
    let expected = json!(["OK", "OK", "OK", "QUEUED", "QUEUED", "unknown_outcome", "not_run"]);
    assert_eq!(node.outcomes(&[], body).await, expected);
}

#[tokio::test]
async fn a_follower_redirects_unless_a_command_has_had_an_effect() {
    let follower = Node::start(Options::default()).await;
    follower.http.kv.change(|it| (it.role, it.leader) = (Role::Follower, Some(node("B"))));
    let sent = request("POST", "/command?db=1", &[], r#"[["PING"],["PUBLISH","c",1],["DEL","a"]]"#);
    let response = follower.http.ask(sent).await;
    assert!(response.starts_with("HTTP/1.1 409"), "{response}");
    assert!(response.contains("location: http://127.0.0.1:8002/command?db=1\r\n"), "{response}");
    let body = r#"[["SLOWLOG","RESET"],["SET","a",1],["PING"]]"#;
    assert_eq!(follower.outcomes(&[], body).await, json!(["OK", "not_leader", "not_run"]));
}

#[tokio::test]
async fn a_repeat_completes_an_interrupted_pipeline_and_applies_nothing_twice() {
    let node = Node::start(Options::default()).await;
    let body = r#"[["GET","n"],["INCR","n"],["KEYS","n"],["MULTI"],["INCR","n"],["EXEC"],
        ["INCR","n"]]"#;
    node.http.kv.fail_after(2, Error::Unknown);
    let partial = json!([null, 1, ["n"], "OK", "QUEUED", "unknown_outcome", "not_run"]);
    assert_eq!(node.outcomes(KEY, body).await, partial);
    node.http.kv.fail_after(1_000, Error::Unknown);
    for _ in 0..2 {
        assert_eq!(node.outcomes(KEY, body).await, json!([null, 1, ["n"], "OK", "QUEUED", [2], 3]));
    }
    let script = r#"
        [["PING"],["INCR","n"]] => 422 "idempotency_key_reused"
        ["BLPOP","l",1] => 400 "[0]: BLPOP may block, so it cannot have an Idempotency-Key
        [["INCR","n"],["CONFIG","RESETSTAT"]] => 400 "[1][0]: CONFIG RESETSTAT changes the server
        ["GET","n"] => 200 {"result":"3"}"#;
    node.converse(KEY, script).await;
    // Without the replies of one batch, a repeat cannot tell how far the first attempt got.
    node.http.kv.fail_after(1, Error::Unknown);
    node.http.kv.answer(Ok(vec![REPLIES_DROPPED]));
    let entries = node.outcomes(KEY, body).await;
    assert_eq!([&entries[2], &entries[6]], ["reply_gone", "unknown_outcome"]);
}

#[tokio::test]
async fn a_keyed_pipeline_ends_at_writes_that_lack_memory() {
    let node = Node::start(Options::default()).await;
    node.converse(&[], r#"["SET","a",1] => 200 OK"#).await;
    node.http.kv.execute(AdminEntry::SetMaxmemory(Some(1)).batch()).await.unwrap();
    let body = r#"[["SET","k","v"],["MULTI"],["DEL","k","a"],["EXEC"]]"#;
    node.converse(KEY, &format!("{body} => 507 out_of_memory")).await;
    node.http.kv.execute(AdminEntry::SetMaxmemory(None).batch()).await.unwrap();
    assert_eq!(node.outcomes(KEY, body).await, json!(["OK", "OK", "QUEUED", [2]]));
}

#[tokio::test]
async fn blocked_requests_have_a_limit_of_their_own() {
    let options = Options { max_in_flight: 1, max_connections: 20, ..Options::default() };
    let node = Node::start(options).await;
    let mut blocked = Vec::new();
    for _ in 0..10 {
        let mut client = node.http.connect().await;
        client.send(request("POST", "/command", &[], r#"["BLPOP","l",0]"#)).await;
        blocked.push(client);
    }
    // The upgrade was the first call.
    node.http.kv.called(11).await;
    let script = r#"
        ["BLPOP","l",0] => 503 too many blocking commands
        ["INCR","n"] => 200 {"result":1}"#;
    node.converse(&[], script).await;
}

#[tokio::test]
async fn a_reply_beyond_the_budget_never_makes_a_write_fail() {
    let options =
        Options { max_value_bytes: 60_000, max_buffered_bytes: 400_000, ..Options::default() };
    let node = Node::start(options).await;
    for _ in 0..4 {
        let push = json!(["RPUSH", "l", "x".repeat(60_000)]);
        assert_eq!(node.run(&push.to_string()).await.0, 200);
    }
    let script = r#"
        ["LRANGE","l",0,-1] => 400 "reply_too_large"
        [["LRANGE","l",0,-1],["LLEN","l"]] => 200 one request"},{"result":4}]
        ["LRANGE","l",0,2] => 200 xxx"]}
        ["LPOP","l",4] => 200 {"result":null,"result_omitted":true}
        ["LLEN","l"] => 200 {"result":0}"#;
    node.converse(&[], script).await;
}

#[tokio::test]
async fn cursor_outlasts_its_request_but_takes_no_idempotency_key() {
    let node = Node::start(Options::default()).await;
    node.run(r#"[["FT.CREATE","i","SCHEMA","t","TAG"],["HSET","a","t",1],["HSET","b","t",1]]"#)
        .await;
    let open = r#"["FT.AGGREGATE","i","*","LOAD",1,"t","WITHCURSOR","COUNT",1]"#;
    let first = node.outcomes(&[], &format!("[{open}]")).await;
    let (page, read) = (&first[0][0], json!(["FT.CURSOR", "READ", "i", first[0][1]]));
    assert_eq!(page["results"], json!([{"extra_attributes": {"t": "1"}, "values": []}]));
    let script = format!(
        r#"[["INCR","n"],{open}] => 400 FT.AGGREGATE uses a cursor, so it cannot have
           [["INCR","n"],{read}] => 400 FT.CURSOR READ uses a cursor, so it cannot have"#
    );
    node.converse(KEY, &script).await;
    assert_eq!(node.outcomes(&[], &format!("[{read}]")).await, json!([[page, 0]]));
    node.http.kv.fail_after(0, Error::Unavailable(Unavailable::Busy));
    assert_eq!(node.run(open).await.0, 503);
}
