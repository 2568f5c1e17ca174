//! Strict slots, and the routing of Redis, HTTP and embedded requests between shards.
//!
//! Of two shards, the first has the keys `b` and `f`, and the second has `a`.

use raftkv::{Config, Reply};
use raftkv_storage::keyspace::DbIndex;
use raftkv_test_support::keyspace::split;
use raftkv_test_support::process::client::{ANSWER_DEADLINE, Http, Resp, encode};
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, Node, Port, assert_says, wait_until};

/// Sends lines of the form `command => part of the reply` as one pipeline.
#[track_caller]
fn converse(resp: &mut Resp, script: &str) {
    let lines = script.trim().lines().map(|line| line.trim().split_once(" => ").unwrap());
    let mut request = Vec::new();
    lines.clone().for_each(|(command, _)| encode(&split(command), &mut request));
    resp.send_raw(&request).unwrap();
    for (command, expected) in lines {
        let reply = resp.receive().unwrap().to_string();
        assert!(reply.contains(expected), "{command}: {reply}");
    }
}

/// Sends lines of the form `method path [body [header]] => status part of the body`.
#[track_caller]
fn request(node: &Node, script: &str) {
    for (line, expected) in script.trim().lines().map(|line| line.split_once(" => ").unwrap()) {
        let words = Vec::from_iter(line.split_whitespace());
        let (body, headers) = (words.get(2).unwrap_or(&""), words.get(3..).unwrap_or_default());
        let mut http = Http::connect_within(node.address(Port::Http), ANSWER_DEADLINE).unwrap();
        let (status, body) = http.call(words[0], words[1], headers, body.as_bytes()).unwrap();
        let (body, (code, part)) = (String::from_utf8(body).unwrap(), expected.split_at(4));
        assert!(
            code.trim() == status.to_string() && body.contains(part),
            "{line}: {status} {body}"
        );
    }
}

const STRICT_COMMANDS: &str = r##"
    MSET b 1 f 1 => CROSSSLOT
    MSET b 1 {b}2 1 => OK
    MULTI => OK
    INCR b => QUEUED
    INCR f => QUEUED
    EXEC => CROSSSLOT
    WATCH f => OK
    MULTI => OK
    INCR b => QUEUED
    EXEC => CROSSSLOT
    MULTI => OK
    SELECT 1 => not allowed in cluster mode
    INCR b => QUEUED
    EXEC => EXECABORT
    WATCH {b}2 => OK
    MULTI => OK
    INCR b => QUEUED
    EXEC => [2]
    COPY b {b}2 DB 1 => not allowed in cluster mode
    SSUBSCRIBE b f => CROSSSLOT
    SORT {get}l STORE get STORE a => CROSSSLOT
    GEORADIUS {b}g 0 0 1 m STORE b STORE a => CROSSSLOT
    JSON.MSET b $ 1 f $ 1 => CROSSSLOT
    JSON.MGET b f $ => CROSSSLOT
    FT.SEARCH index * => FT.* commands are not allowed
    FT.CURSOR READ index 1 => FT.* commands are not allowed
    FT._LIST => FT.* commands are not allowed
    cluster setslot 1 stable => CLUSTER SETSLOT is not supported
    EVAL "return redis.call('incr', 'f')" 1 b => do not hash to the same slot
    EVAL "redis.call('del', 'b') redis.call('incr', 'f')" 1 b => none of its writes were applied
    EXISTS b => 1
    EVAL "return redis.call('ft._list')" 0 => FT.* commands are not allowed
    EVAL "#!lua flags=allow-cross-slot-keys\x0areturn {redis.call('incr', 'f')}" 1 b => [1]
"##;

const STRICT_REQUESTS: &str = r#"
    GET /kv/b?db=1 => 400 db must be 0
    GET /watch?key=b&db=1 => 400 db must be 0
    POST /command?db=1 ["GET","b"] => 400 db must be 0
    POST /upstash ["GET","b"] => 400 /upstash is not available
    POST /txn {"success":[{"op":"delete","key":"b"},{"op":"get","key":"f"}]} => 400 cross_slot
    POST /txn {"success":[{"op":"get","key":"b"},{"op":"get","key":"{b}2"}]} => 200 results
    POST /command ["DEL","b","f"] => 400 cross_slot
    POST /command [["MULTI"],["DEL","b"],["DEL","f"],["EXEC"]] => 200 CROSSSLOT
    POST /command [["INCR","b"],["INCR","f"]] Idempotency-Key:1 => 400 cross_slot
    POST /command [["INCR","b"],["INCR","{b}2"]] Idempotency-Key:1 => 200 {"result":3}
    POST /command [["INCR","b"],["INCR","f"]] => 200 [{"result":4},{"result":2}]
    GET /kv?shard=0 => 200 "key":"f"
    GET /kv?shard=2 => 400 shard must be
"#;

#[test]
fn strict_slots_apply_in_both_routing_modes() {
    for routing in ["--routing=redirect", "--routing=forward"] {
        let cluster = Cluster::ready(1, &["--strict-slots", routing]);
        let node = &cluster.nodes[0];
        converse(&mut node.resp(), STRICT_COMMANDS);
        request(node, STRICT_REQUESTS);
        let keyless = r#"EVAL "redis.call('get', 'a') redis.call('get', 'b')" 0 => do not hash"#;
        converse(&mut node.resp(), keyless);
    }
}

#[test]
fn requests_for_another_shard_are_redirected() {
    let sharded = Sharded::ready(2, 1, &[]);
    let (own, other) = (&sharded.all.nodes[0], &sharded.all.nodes[1]);
    converse(&mut own.resp(), STRICT_COMMANDS);
    request(own, STRICT_REQUESTS);
    converse(&mut own.resp(), "SET b 1 => OK\nINCR a => MOVED 15495\nSET b 2 => OK");
    request(own, &format!("GET /kv/a => 409 :{}\"", other.address(Port::Http).port()));
    let script = r#"
        PUT /kv/a {"value":"1"} => 409 wrong_shard
        DELETE /kv/a => 409 "shard":1
        POST /txn {"success":[{"op":"put","key":"a","value":"1"}]} => 409 wrong_shard
        POST /command [["PING"],["INCR","a"]] => 409 wrong_shard
        POST /command [["DEL","b"],["INCR","a"]] => 400 cross_shard
        POST /command?shard=0 ["INCR","a"] => 400 shard must be 1
        POST /command ["FLUSHALL"] => 400 shard_required
        POST /command?shard=1 ["FLUSHALL"] => 409 wrong_shard
        POST /command?shard=0 ["DBSIZE"] => 200 {"result":3}
        GET /kv => 400 shard_required
        GET /kv?shard=1 => 409 wrong_shard
        GET /kv?shard=0&limit=1 => 200 &limit=1&shard=0"
        GET /watch?prefix=b => 400 shard_required
        GET /watch?shard=1 => 409 wrong_shard
        GET /watch?key=a => 409 wrong_shard
        GET /watch?key=a&shard=0 => 400 shard must be 1
        GET /watch?shard=0&after=999999 => 400 future_revision
        GET /watch?key=b&after=999999 => 400 future_revision
    "#;
    request(own, script);
}

#[test]
fn node_refuses_data_until_it_serves_its_shard() {
    let mut sharded = Sharded::stopped(2, 1, &[]);
    let node = &mut sharded.all.nodes[0];
    node.start();
    wait_until("a leader", || node.leads());
    for command in ["SET b 1", "GET a", "DBSIZE", "WATCH b", "EVAL return 0", "CLUSTER SLOTS"] {
        assert_says(&node.resp().say(command), "LOADING");
    }
    let script = r#"
        GET /kv/a => 503 loading
        PUT /kv/b {"value":"1"} => 503 loading
        GET /kv?shard=0 => 503 loading
        GET /watch?key=b => 503 loading
        POST /command ["INCR","b"] => 503 loading
    "#;
    request(node, script);
    let mut resp = node.resp();
    converse(&mut resp, "CLUSTER INFO => state:fail\nINCR b => LOADING");
    sharded.start_all();
    wait_until("the same connection to be served", || resp.say("GET b") == "nil");
}

#[test]
fn followers_and_leaderless_nodes_redirect_and_list_all_shards() {
    let mut sharded = Sharded::ready(2, 2, &[DEFAULT_TIMEOUT]);
    let port = |at: usize| sharded.all.nodes[at].address(Port::Resp).port();
    let owners = [port(0), port(1)].map(Some);
    wait_until("a keyless redirect that names a slot of the own shard", || {
        let follower = &sharded.all.nodes[5 - sharded.leader(1)];
        follower.resp().say("FLUSHALL").starts_with("MOVED 8192 ")
    });
    let mut resp = sharded.all.nodes[2].resp();
    wait_until("a redirect to the owner's leader, which has a replica", || {
        let master = sharded.resp(0).say("CLUSTER MYID");
        resp.run("GET b").moved_to() == Some(port(sharded.leader(0)))
            && resp.say(&format!("CLUSTER REPLICAS {master}")).contains(&format!("slave {master}"))
    });

    sharded.all.nodes[3].kill();
    wait_until("the loss of the leader", || resp.say("CLUSTER INFO").contains("state:fail"));
    for command in ["GET b", "BLPOP b 0", "WATCH b"] {
        assert!(owners.contains(&resp.run(command).moved_to()), "{command}");
    }
    request(&sharded.all.nodes[2], "GET /kv/b => 409 wrong_shard");

    sharded.kill(1);
    let mut resp = sharded.resp(0);
    let info = "state:ok\r\ncluster_slots_assigned:16384\r\ncluster_slots_ok:8192\r\n";
    wait_until("the loss of the shard", || resp.say("CLUSTER INFO").contains(info));
    let nodes = resp.say("CLUSTER NODES");
    assert_eq!((nodes.lines().count(), nodes.matches("myself").count()), (4, 1), "{nodes}");
    assert_says(&nodes, " 8192-16383\n");
    converse(&mut resp, "CLUSTER SLOTS => [8192 16383 [\nCLUSTER SHARDS => slots [8192 16383]");
    wait_until("a write to the other shard", || sharded.resp(0).say("SET b 1") == "OK");
}

#[tokio::test]
async fn embedded_node_answers_moved_and_has_one_database() {
    let mut sharded = Sharded::stopped(2, 1, &[]);
    sharded.all.nodes[1].start();
    let config = Config::builder("A", sharded.all.dir().join("embedded"))
        .grpc_port(sharded.all.nodes[0].address(Port::Grpc).port())
        .set("shards", "2")
        .set("shard", "0")
        .set("shard-peers", sharded.peers_flag().trim_start_matches("--shard-peers="));
    let node = raftkv::Node::start(config.build().unwrap()).await.unwrap();
    tokio::time::timeout(3 * ANSWER_DEADLINE, node.wait_until_ready()).await.unwrap().unwrap();
    let results = node.store().pipeline([["INCR", "b"], ["INCR", "a"], ["INCR", "b"]]).await;
    assert_says(&format!("{:?}", results[1]), "MOVED 15495 ");
    assert_eq!(results[2], Ok(Reply::Integer(2)));
    let other = node.store().with_database(DbIndex::new(1).unwrap());
    assert_says(&other.command(["INCR", "b"]).await.unwrap_err().to_string(), "only database 0");
    node.stop().await.unwrap();
}
