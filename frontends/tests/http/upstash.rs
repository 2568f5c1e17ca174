//! `/upstash`: the forms of requests and results, errors, and the guards of `POST /command`.

use std::sync::Arc;

use raftkv_frontends::http::Options;
use raftkv_frontends::{Error, Role, Unavailable, resp};

use crate::common::{assert_response, status_of, upgraded};
use crate::http_support::{Server, node, request};

const BASE64: &[&str] = &["upstash-encoding: base64", "upstash-sync-token: 1f"];

struct Node {
    http: Server,
    _resp: Arc<resp::Server>,
}

impl Node {
    async fn start(options: Options) -> Self {
        let http = upgraded(options).await;
        Self { _resp: http.kv.serve_commands(), http }
    }

    /// Checks each line `METHOD path [body] => status text`. The path follows `/upstash`, and the
    /// response must contain the text.
    async fn converse(&self, headers: &[&str], script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (sent, expected) = line.split_once(" => ").unwrap();
            let mut words = sent.splitn(3, ' ');
            let [method, path, body] = std::array::from_fn(|_| words.next().unwrap_or_default());
            let response =
                self.http.ask(request(method, &format!("/upstash{path}"), headers, body)).await;
            let (status, part) = expected.split_once(' ').unwrap();
            assert!(
                status_of(&response) == status && response.contains(part),
                "{line}\n{response}"
            );
        }
    }
}

#[tokio::test]
async fn results_have_the_shapes_of_resp2() {
    let script = r#"
        POST / ["HSET","h","f",true,"g",1.50] => 200 {"result":2}
        POST / ["hgetall","h"] => 200 {"result":["f","true","g","1.50"]}
        POST / ["GET","none"] => 200 {"result":null}
        POST / ["ZADD","z",0.1,"a","inf","b"] => 200 {"result":2}
        POST / ["ZRANGE","z",0,-1,"WITHSCORES"] => 200 {"result":["a","0.1","b","inf"]}
        POST / ["XADD","x","1-1","f","v"] => 200 {"result":"1-1"}
        POST / ["XREAD","STREAMS","x",0] => 200 {"result":[["x",[["1-1",["f","v"]]]]]}
        POST / ["INCRBY","n",9223372036854775807] => 200 {"result":9223372036854775807}
        POST / ["SCAN",0,"MATCH","z","WITHTYPE"] => 200 {"result":["0",["z","zset"]]}
        POST / ["JSON.SET","j","$",1] => 200 {"result":"OK"}
        POST / ["JSON.NUMINCRBY","j","$",2] => 200 {"result":"[3]"}
        POST / ["CLIENT","SETINFO","LIB-NAME","app"] => 200 {"result":"OK"}
        GET /echo/%C3%A9%FF%22 => 200 {"result":"é�\""}"#;
    Node::start(Options::default()).await.converse(&[], script).await;
}

#[tokio::test]
async fn base64_covers_every_string_but_a_top_level_ok() {
    let node = Node::start(Options::default()).await;
    let script = r#"
        POST / ["SET","k","OK"] => 200 {"result":"OK"}
        POST / ["GET","k"] => 200 {"result":"T0s="}
        POST / ["PING"] => 200 {"result":"UE9ORw=="}
        GET /echo/%FF%00 => 200 {"result":"/wA="}
        POST /pipeline [["MULTI"],["SET","k",1],["EXEC"]] => 200 ,{"result":["T0s="]}]
        POST /multi-exec [["SET","k",1],["INCR","k"]] => 200 [{"result":"OK"},{"result":2}]
        POST / ["LPOP","k"] => 400 {"error":"WRONGTYPE Operation"#;
    node.converse(BASE64, script).await;
    node.converse(&["upstash-encoding: hex"], "GET /ping => 400 Upstash-Encoding is base64").await;
    node.converse(&["upstash-response-format: resp2"], "GET /ping => 400 Format is json").await;
}

#[tokio::test]
async fn a_url_holds_a_command_and_the_body_precedes_its_query() {
    let script = r#"
        POST /set/a%2Fb?EX=100&NX [1, 2] => 200 {"result":"OK"}
        GET /GET/a%2Fb/ => 200 {"result":"[1, 2]"}
        GET /ttl/a%2Fb => 200 {"result":100}
        PUT /rpush/l/a+b//c?d+e= => 200 {"result":5}
        GET /lrange/l/0/-1 => 200 {"result":["a+b","","c","d e",""]}
        POST //pipeline/ [["PING"]] => 200 [{"result":"PONG"}]
        GET /get/%zz => 400 {"error":"ERR invalid percent-encoding in the path
        GET /nope => 400 {"error":"ERR unknown command 'nope'
        POST /monitor => 400 MONITOR needs a lasting connection
        POST /subscribe => 400 {"error":"ERR wrong number of arguments
        POST /?db=1 ["PING"] => 400 unknown parameter"#;
    Node::start(Options::default()).await.converse(&["content-type: text/plain"], script).await;
}

#[tokio::test]
async fn a_get_changes_nothing_and_a_token_in_the_url_is_refused() {
    let script = r#"
        GET /set/k/v => 405 allow: POST,PUT
        GET /eval/return%201/0 => 405 needs POST
        GET /script/flush => 405 needs POST
        GET /script/kill => 405 needs POST
        GET /publish/c/m => 405 needs POST
        GET /blpop/l/1 => 405 needs POST
        GET /acl/log/reset => 405 needs POST
        GET /acl?log=reset => 405 needs POST
        GET /pipeline [["SET","k","v"]] => 405 allow: POST
        DELETE /del/k => 405 allow: GET,HEAD,POST,PUT
        POST /set/k/v?_token=secret => 401 {"error":"WRONGPASS _token is not accepted
        POST /?%5Ftoken=secret ["SET","k","v"] => 401 _token is not accepted
        GET /dbsize => 200 {"result":0}"#;
    Node::start(Options::default()).await.converse(&[], script).await;
}

#[tokio::test]
async fn a_web_page_cannot_run_commands() {
    let node = Node::start(Options::default()).await;
    for (target, body) in [("/upstash", r#"["INCR","n"]"#), ("/upstash/incr/n", "")] {
        for (head, status) in [
            ("host: localhost\r\norigin: http://b\r\ncontent-type: text/plain", "415"),
            ("host: localhost\r\norigin: http://b\r\ncontent-type: application/json", "403"),
            ("host: localhost\r\norigin: http://localhost\r\ncontent-type: text/plain", "415"),
            ("host: b\r\norigin: http://b\r\ncontent-type: application/json", "421"),
            ("host: a\r\ncontent-encoding: gzip", "415"),
        ] {
            let sent = String::from_utf8(request("POST", target, &[], body)).unwrap();
            let response = node.http.ask(sent.replace("host: a", head)).await;
            assert_response(&response, status, r#"{"error":"ERR "#);
        }
    }
    node.converse(&["content-type: image/png"], r#"POST /incrby/n 2 => 200 {"result":2}"#).await;
}

#[tokio::test]
async fn a_bad_command_fails_alone_in_a_pipeline() {
    let script = r#"
        POST /pipeline [["SET","k",null],["INCR","n"]] => 200 "},{"result":1}]
        POST /pipeline [["INCR","n"],["AUTH","x"],["INCR","n"]] => 200 protocol"},{"result":3}]
        POST /pipeline [["INCR","n"],["ECHO","123456789"]] => 200 4},{"error":"ERR [1][1] exceeds 8
        POST /pipeline [["nope"],["LPOP","n"],["GET"],["INCR","n"]] => 200 command"},{"result":5}]
        POST /pipeline [[]] => 200 [{"error":"ERR [0] must be a command
        POST /pipeline [["MULTI"],["INCR","n"],["GET",null],["EXEC"]] => 400 {"error":"ERR [2][1]
        POST /pipeline ["INCR","n"] => 400 must be a list of commands
        POST /pipeline [] => 200 []
        POST / [["INCR","n"]] => 400 send a list of commands to /upstash/pipeline
        POST / ["INCR","n" => 400 {"error":"ERR EOF
        POST /append/n 123456789 => 413 {"error":"ERR [2] exceeds 8 bytes
        GET /get/n => 200 {"result":"5"}"#;
    let node = Node::start(Options { max_value_bytes: 8, ..Options::default() }).await;
    node.converse(&[], script).await;
    let commands = r#"["INCR","m"],"#.repeat(999);
    node.converse(&[], &format!(r#"POST /pipeline [{commands}["GET","m"]] => 200 "999"}}]"#)).await;
    let large = ["content-length: 100000"];
    node.converse(&large, r#"POST /pipeline => 413 {"error":"ERR the body"#).await;
}

#[tokio::test]
async fn a_transaction_runs_whole_or_is_discarded_with_one_error() {
    let script = r#"
        POST /multi-exec [["INCR","n"],["LPOP","n"],["INCR","n"]] => 200 value"},{"result":2}]
        POST /multi-exec [["INCR","n"],["GET"]] => 400 {"error":"EXECABORT Transaction discarded
        POST /multi-exec [["INCR","n"],["nope"]] => 400 because of: ERR unknown command 'nope'
        POST /multi-exec [["INCR","n"],["WATCH","n"]] => 400 because of: ERR
        POST /multi-exec [["INCR","n"],["EXEC"],["INCR","n"]] => 400 [1][0]: EXEC is not allowed
        POST /multi-exec [["INCR","n"],["GET",null]] => 400 {"error":"ERR [1][1]
        POST /multi-exec [] => 200 []
        POST /multi-exec [["GET","n"],["BLPOP","l",0]] => 200 [{"result":"2"},{"result":null}]"#;
    Node::start(Options::default()).await.converse(&[], script).await;
}

#[tokio::test]
async fn an_unknown_outcome_is_a_json_error_that_says_so() {
    let node = Node::start(Options::default()).await;
    node.http.kv.fail_after(1, Error::Unknown);
    let script = r#"
        POST /pipeline [["DEL","a"],["SLOWLOG","RESET"],["DEL","b"]] => 200 OK"},{"error":"TIMEOUT
        POST / ["INCR","n"] => 504 {"error":"TIMEOUT The outcome is unknown
        POST /pipeline [["INCR","n"],["GET",null]] => 504 {"error":"TIMEOUT
        POST /multi-exec [["INCR","n"],["INCR","n"]] => 504 {"error":"TIMEOUT"#;
    node.converse(&[], script).await;
    node.http.kv.fail_after(0, Error::Unavailable(Unavailable::Overloaded));
    node.converse(&[], r#"POST /incr/n => 503 {"error":"TRYAGAIN"#).await;
}

#[tokio::test]
async fn a_follower_never_redirects() {
    let follower = Node::start(Options::default()).await;
    follower.http.kv.change(|it| (it.role, it.leader) = (Role::Follower, Some(node("B"))));
    follower.converse(&[], r#"POST /incr/n => 200 {"result":1}"#).await;
    follower.http.kv.answer(Err(Error::NotLeader { leader: node("B") }));
    follower.converse(&[], r#"POST /incr/n => 503 {"error":"CLUSTERDOWN"#).await;
}

#[tokio::test]
async fn an_idempotency_key_makes_a_repeat_safe() {
    let script = r#"
        POST /multi-exec [["INCR","n"]] => 200 [{"result":1}]
        POST /multi-exec [["INCR","n"]] => 200 [{"result":1}]
        POST /incr/n => 422 {"error":"ERR this Idempotency-Key was used"#;
    Node::start(Options::default()).await.converse(&["idempotency-key: k"], script).await;
}

#[tokio::test]
async fn a_reply_beyond_the_budget_is_never_taken_for_null() {
    let options =
        Options { max_value_bytes: 60_000, max_buffered_bytes: 400_000, ..Options::default() };
    let node = Node::start(options).await;
    let push = format!("POST /rpush/l {} => 200 result\n", "x".repeat(60_000));
    node.converse(&[], &push.repeat(4)).await;
    let script = r#"
        GET /lrange/l/0/-1 => 400 {"error":"ERR the results exceed
        POST /lpop/l/4 => 200 {"error":"ERR the command has run, but"#;
    node.converse(&[], script).await;
}
