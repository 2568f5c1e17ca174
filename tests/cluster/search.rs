//! Search on real nodes: builds that the leader drives, failover, users, cursors and long reads.

use std::net::{Shutdown, TcpStream};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{ANSWER_DEADLINE, Resp, Value};
use raftkv_test_support::process::{Cluster, FORWARD, Port, assert_says, wait_until};

const FILL: &str = "for i = 1, 2000 do redis.call('HSET', 'doc' .. i, 't', i % 1000) end";

fn count(reply: &Value) -> i64 {
    let Value::Array(items) = reply else { panic!("not a search result: {reply:?}") };
    let Value::Integer(count) = items[0] else { panic!("no count: {items:?}") };
    count
}

#[needs("slow-tests")]
#[test]
fn index_is_built_on_every_node_and_survives_a_failover_and_a_restart() {
    let mut cluster = Cluster::ready(3, &[FORWARD]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut client = cluster.nodes[follower].resp();
    assert_eq!(client.call(&["EVAL", FILL, "0"]), Ok(Value::Null));
    assert_eq!(client.say("FT.CREATE i PREFIX 1 doc SCHEMA t TAG"), "OK");
    assert_eq!(count(&client.run("FT.SEARCH i @t:{7}")), 2);
    cluster.nodes[leader].kill();
    cluster.nodes[follower].wait_for_write();
    wait_until("the end of the build", || {
        let Value::Array(info) = client.run("FT.INFO i") else { return false };
        info.windows(2).any(|it| it[0].text() == Some("indexing") && it[1] == Value::Integer(0))
    });
    client.run("SAVE");
    let bytes = client.info("search_used_memory_indexes");
    assert!(bytes > 100_000, "{bytes}");
    cluster.nodes[follower].restart();
    cluster.nodes[leader].start();
    cluster.assert_converged();
    for node in &cluster.nodes {
        assert_eq!(count(&node.run("FT.SEARCH i @t:{7}")), 2);
        assert_eq!(node.resp().info("search_used_memory_indexes"), bytes);
    }
}

#[needs("slow-tests")]
#[test]
fn user_behind_a_follower_reaches_only_indexes_within_its_keys() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    let mut client = cluster.nodes[cluster.follower()].resp();
    for line in [
        "FT.CREATE all SCHEMA t TAG",
        "ACL SETUSER app on >p ~doc* +@search +@hash +@transaction +eval",
        "AUTH app p",
        "FT.CREATE own PREFIX 1 doc SCHEMA t TAG",
    ] {
        assert_eq!(client.say(line), "OK", "{line}");
    }
    for line in ["MULTI", "HSET doc1 t x", "FT.SEARCH own @t:{x}", "FT.SEARCH all *"] {
        client.run(line);
    }
    let Value::Array(replies) = client.run("EXEC") else { panic!("not an array") };
    assert_eq!(count(&replies[1]), 1);
    assert!(replies[2].to_string().contains("NOPERM"), "{replies:?}");
    assert_eq!(count(&client.run("EVAL return(redis.call('FT.SEARCH','own','*')) 0")), 1);
    for line in [
        "FT.SEARCH all *",
        "FT.INFO all",
        "FT.DROPINDEX all DD",
        "EVAL return(redis.call('FT.SEARCH','all','*')) 0",
    ] {
        assert!(client.say(line).contains("NOPERM"), "{line}");
    }
    let denials = cluster.nodes.iter().map(|node| node.resp().info("acl_access_denied_key"));
    assert_eq!(denials.sum::<i64>(), 5);
    let mut admin = cluster.nodes[cluster.follower()].resp();
    assert_eq!(admin.say("ACL DRYRUN app FT.SEARCH own *"), "OK");
    assert!(admin.say("ACL DRYRUN app FT.SEARCH all *").contains("access the '*' key"));
    assert_eq!(client.say("FT.DROPINDEX own DD"), "OK");
    assert_eq!(client.run("HLEN doc1"), Value::Integer(0));
}

/// Returns the number of rows of a page, and its cursor's ID.
fn page(reply: &Value) -> (usize, i64) {
    let Value::Array(parts) = reply else { panic!("not a page: {reply:?}") };
    let [Value::Array(items), Value::Integer(id)] = &parts[..] else { panic!("{parts:?}") };
    (items.len() - 1, *id)
}

#[needs("slow-tests")]
#[test]
fn cursor_belongs_to_its_user_and_its_node() {
    const USER: &str = "ACL SETUSER app on >p resetkeys ~doc* +@search";
    const OPEN: &str = "FT.AGGREGATE i * LOAD 1 __key WITHCURSOR COUNT 500";
    let mut cluster = Cluster::ready(3, &[FORWARD]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let log_in = |mut client: Resp| {
        assert_eq!(client.say("AUTH app p"), "OK");
        client
    };
    let mut admin = cluster.nodes[follower].resp();
    assert_eq!(admin.call(&["EVAL", FILL, "0"]), Ok(Value::Null));
    for line in ["FT.CREATE i PREFIX 1 doc SCHEMA t TAG", USER] {
        assert_eq!(admin.say(line), "OK");
    }
    for call in ["'FT.AGGREGATE','i','*','WITHCURSOR'", "'FT.CURSOR','READ','i',1"] {
        let reply = admin.say(&format!("EVAL return(redis.call({call})) 0"));
        assert!(reply.contains("cursors are not allowed in scripts"), "{reply}");
    }
    let [read, lost, orphaned] = [follower, leader, follower].map(|node| {
        let (_, id) = page(&log_in(cluster.nodes[node].resp()).run(OPEN));
        format!("FT.CURSOR READ i {id}")
    });
    let mut client = log_in(cluster.nodes[follower].resp());
    assert_eq!(page(&client.run(&read)).0, 500);
    assert!(admin.say(&read).contains("Cursor not found"));

    // A change through another node takes effect at once.
    for rules in ["-ft.aggregate", "-ft.cursor", "resetkeys ~doc1*"] {
        assert_eq!(cluster.nodes[leader].resp().say(&format!("{USER} {rules}")), "OK");
        assert!(client.say(&read).contains("NOPERM"), "{rules}");
    }
    // The rows stay those of the first index with that name.
    for line in ["FT.DROPINDEX i", "FT.CREATE i PREFIX 1 doc1 SCHEMA t TAG"] {
        assert_eq!(admin.say(line), "OK");
    }
    assert!(client.say(&read).contains("NOPERM"));
    assert_eq!(admin.say(&format!("{USER} ~other")), "OK");
    assert_eq!(page(&client.run(&read)).0, 500);

    cluster.nodes[leader].kill();
    cluster.nodes[follower].wait_for_write();
    assert_eq!(page(&client.run(&read)), (500, 0));
    assert!(client.say(&lost).contains("Cursor not found"));

    assert_eq!(admin.run("ACL DELUSER app"), Value::Integer(1));
    assert_eq!(admin.say(USER), "OK");
    assert!(log_in(cluster.nodes[follower].resp()).say(&orphaned).contains("Cursor not found"));
    assert_eq!(admin.info("search_number_of_cursors"), 1);
}

/// Starts a node with an index, and returns an aggregation that takes it many seconds.
fn node_with_long_aggregation() -> (Cluster, String) {
    let cluster = Cluster::ready(1, &[FORWARD, "--node-memory=512MiB"]);
    let mut client = cluster.nodes[0].resp();
    for prefix in ["'doc'", "'docs'"] {
        assert_eq!(client.call(&["EVAL", &FILL.replace("'doc'", prefix), "0"]), Ok(Value::Null));
    }
    assert_eq!(client.say("FT.CREATE i PREFIX 1 doc SCHEMA t NUMERIC"), "OK");
    (cluster, format!("FT.AGGREGATE i * FILTER {}1 LIMIT 0 0", "@t+".repeat(30_000)))
}

#[test]
fn aggregation_fails_at_its_timeout() {
    let (cluster, long) = node_with_long_aggregation();
    let mut client = cluster.nodes[0].resp();
    let long = format!("{long} TIMEOUT 50");
    assert_says(&client.say(&long), "Timeout limit was reached");
    for line in ["MULTI", "SET k v", &long] {
        client.run(line);
    }
    assert_says(&client.say("EXEC"), "discarded because of: Timeout limit was reached");
    assert_eq!(client.run("GET k"), Value::Null);
}

#[test]
fn long_reads_let_others_run_and_stop_when_their_clients_leave() {
    let (cluster, long) = node_with_long_aggregation();
    // There are more of them than slots, and each reserves nearly all working memory.
    let slow = [(); 5].map(|()| {
        let stream = TcpStream::connect(cluster.nodes[0].address(Port::Resp)).unwrap();
        stream.set_read_timeout(Some(ANSWER_DEADLINE)).unwrap();
        let mut client = Resp::over(stream.try_clone().unwrap());
        client.send_line(&long);
        (stream, client)
    });
    // The size of a split text has no bound, so this request reserves as much as they do.
    let mut client = cluster.nodes[0].resp();
    for _ in 0..3 {
        assert_eq!(count(&client.run("FT.AGGREGATE i * APPLY split(@t) AS u LIMIT 0 0")), 4_000);
    }
    for (stream, mut client) in slow {
        stream.shutdown(Shutdown::Write).unwrap();
        assert_says(&client.receive().unwrap().to_string(), "client has closed");
    }
}
