//! Lua scripts in a cluster: replication of effects and source text, and runaway scripts.

use std::time::Duration;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value, encode, http_get};
use raftkv_test_support::process::{Cluster, FORWARD, Node, wait_for, wait_until, wait_within};

const RANDOM_WRITES: &str = "
    redis.call('sadd', 'set', math.random(), tostring({}), redis.call('time')[2])
    redis.call('srandmember', 'set')
    redis.call('spop', 'set')
    return redis.call('incr', 'n')";
const INCREMENT: &str = "return redis.call('incr', 'n')";
const LIBRARY: &str = "#!lua name=counters
    redis.register_function('increment', function() return redis.call('incr', 'n') end)";

#[needs("slow-tests")]
#[test]
fn scripts_and_functions_survive_failover_and_restart() {
    let mut cluster = Cluster::ready(3, &[]);
    let first = cluster.leader();
    let mut client = cluster.nodes[first].resp();
    let loaded = client.call(&["SCRIPT", "LOAD", INCREMENT]).unwrap();
    client.call(&["FUNCTION", "LOAD", LIBRARY]).unwrap();
    assert_eq!(client.call(&["EVAL", RANDOM_WRITES, "0"]), Ok(Value::Integer(1)));
    let evaluated = sha1_smol::Sha1::from(RANDOM_WRITES).digest().to_string();
    let calls = [
        ["EVALSHA", loaded.text().unwrap(), "0"],
        ["EVALSHA", &evaluated, "0"],
        ["FCALL", "increment", "0"],
    ];
    let call_all = |cluster: &Cluster| calls.map(|call| cluster.call(&call));

    cluster.nodes[first].kill();
    assert_eq!(call_all(&cluster), [2, 3, 4].map(Value::Integer));

    cluster.kill_all();
    cluster.start_all();
    assert_eq!(call_all(&cluster), [5, 6, 7].map(Value::Integer));
    cluster.assert_converged();
}

/// The default time limit is longer than the longest election timeout of this cluster.
#[needs("slow-tests")]
#[test]
fn runaway_script_writes_nothing_and_causes_no_election() {
    let cluster = Cluster::ready(3, &[]);
    let leader = &cluster.nodes[cluster.leader()];
    let term = leader.number("term");
    let (mut runaway, mut other) = (leader.resp(), leader.resp());
    let script = "redis.call('set', 'lost', 1) while 1 do pcall(function() while 1 do end end) end";
    runaway.send(&["EVAL", script, "0"]).unwrap();

    assert_eq!(other.call(&["GET", "lost"]), Ok(Value::Null));
    assert_eq!(other.call(&["INCR", "kept"]), Ok(Value::Integer(1)));
    let reply = runaway.receive().unwrap();
    assert!(matches!(&reply, Value::Error(text) if text.contains("time limit")), "{reply:?}");
    assert_eq!(other.call(&["GET", "lost"]), Ok(Value::Null));
    cluster.assert_converged();
    assert_eq!(leader.number("term"), term);
}

#[needs("slow-tests")]
#[test]
fn pipelined_scripts_do_not_share_a_timestamp_or_a_reply_limit() {
    const SLOW: &str = "local start = os.clock() while os.clock() - start < 0.3 do end return 0";
    const NOW_MS: &str = "redis.call('set', 'lock', 1, 'px', 100000) \
                          return redis.call('pexpiretime', 'lock')";
    const LARGE: &str = "return {redis.call('incr', 'n'), redis.call('get', 'large')}";
    let cluster = Cluster::ready(2, &[FORWARD, "--node-memory=256mb"]);
    for node in &cluster.nodes {
        let (mut client, mut pipeline) = (node.resp(), Vec::new());
        client.call(&["SELECT", "1"]).unwrap();
        client.call(&["MSET", "large", &"x".repeat(1 << 20), "n", "0"]).unwrap();
        for script in [NOW_MS, SLOW, NOW_MS].into_iter().chain([LARGE; 50]) {
            encode(&["EVAL", script, "0"], &mut pipeline);
        }
        client.send_raw(&pipeline).unwrap();
        let replies = [(); 3].map(|()| client.receive().unwrap());
        let [Value::Integer(before), _, Value::Integer(after)] = replies else {
            panic!("{replies:?}")
        };
        assert!(after - before >= 250, "the TTL started {} ms later", after - before);
        for count in 1..=50 {
            match client.receive().unwrap() {
                Value::Array(reply) => assert_eq!(reply[0], Value::Integer(count)),
                other => panic!("script {count}: {other:?}"),
            }
        }
    }
    cluster.assert_converged();
}

#[test]
fn version_that_a_script_reads_is_the_one_that_is_stored() {
    const WRITE: &str = "redis.call('set', 'k', 1) return redis.call('keyversion', 'k')";
    let cluster = Cluster::ready(2, &[FORWARD]);
    assert_eq!(cluster.call(&["KEYVERSION", "k"]), Value::Null);
    for node in &cluster.nodes {
        let version = node.resp().call(&["EVAL", WRITE, "0"]).unwrap();
        assert_eq!(cluster.call(&["KEYVERSION", "k"]), version);
        let body = http_get(node.http, "/kv/k").unwrap().1;
        let stored: serde_json::Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(stored["version"].as_i64().map(Value::Integer), Some(version));
    }
}

/// The script runs for longer than the normal timeout of any request.
#[test]
#[ignore = "long"]
fn long_clean_up_and_the_requests_behind_it_complete() {
    const CLEAN_UP: &str = "
        local function now() local t = redis.call('time') return t[1] + t[2] / 1e6 end
        local start = now()
        redis.log(redis.LOG_WARNING, 'clean-up started')
        for i = 1, 190 do redis.call('incr', 'n') repeat until now() > start + i / 10 end
        return redis.call('rpush', 'jobs', 'next')";
    let mut cluster = Cluster::stopped(2, &[]);
    cluster.nodes[0].add_flag("--priority=1");
    cluster.nodes[1].add_flag(FORWARD);
    cluster.start_all();
    let (leader, follower) = (&cluster.nodes[0], &cluster.nodes[1]);
    wait_until("the preferred leader", || leader.leads());
    assert_eq!(cluster.run("RPUSH jobs first"), Value::Integer(1));
    let send = |node: &Node, command: &[&str]| {
        let mut client = Resp::connect_within(node.resp, Duration::from_secs(90)).unwrap();
        client.send(command).unwrap();
        client
    };
    let mut clients = vec![send(follower, &["EVAL", CLEAN_UP, "0"])];
    leader.wait_for_log("clean-up started");
    for command in [&["INCR", "n"][..], &["EVAL", INCREMENT, "0"], &["BLPOP", "jobs", "0"]] {
        clients.extend([leader, follower].map(|node| send(node, command)));
    }
    wait_within(Duration::from_secs(60), "the script's writes", || {
        let reply = leader.run("GET n");
        assert!(!reply.is_error(), "{reply}");
        (reply != Value::Null).then_some(())
    });
    let replies = Vec::from_iter(clients.iter_mut().map(|client| client.receive().unwrap()));
    assert!(!replies.iter().any(Value::is_error), "{replies:?}");
    assert_eq!(leader.say("GET n"), "194");
}

#[needs("slow-tests")]
#[test]
fn endless_script_is_named_and_one_kill_ends_the_outage() {
    const ENDLESS: &str = "while true do redis.call('incr', 'n') for _ = 1, 1e5 do end end";
    let cluster = Cluster::ready(2, &[FORWARD]);
    let at = cluster.leader();
    let (leader, follower) = (&cluster.nodes[at], &cluster.nodes[1 - at]);
    let mut first = follower.resp();
    let id = first.say("CLIENT ID");
    first.send(&["EVAL", ENDLESS, "0"]).unwrap();
    wait_until("the script", || leader.resp().say("INFO commandstats").contains("cmdstat_incr:"));
    first.close();
    // These clients leave too. Their arguments differ, so they do not repeat the killed request.
    for node in [leader, follower] {
        let (mut alone, mut transaction) = (Vec::new(), Vec::new());
        encode(&["EVAL", ENDLESS, "0", "alone"], &mut alone);
        for command in [&["MULTI"][..], &["EVAL", ENDLESS, "0"], &["EXEC"]] {
            encode(command, &mut transaction);
        }
        for request in [alone, transaction] {
            let mut client = node.resp();
            client.send_raw(&request).unwrap();
            client.close();
        }
    }
    let status = wait_for("the alarm", || {
        let (Ok(text) | Err(text)) = follower.cli(&["cluster", "status"]);
        text.contains("long_script").then_some(text)
    });
    let sha = sha1_smol::Sha1::from(ENDLESS).digest().to_string();
    let words = status.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in [&sha, &format!("id={id} addr=127.0.0.1:"), "SCRIPT KILL"] {
        assert!(words.contains(part), "{part}: {status}");
        wait_until("the log line", || leader.log().contains(part));
    }
    assert_eq!(follower.resp().say("SCRIPT KILL"), "OK");
    assert_eq!(leader.resp().call(&["EVAL", INCREMENT, "0"]), Ok(Value::Integer(1)));
    wait_until("the end of the alarm", || leader.has_alarm("long_script") == Some(false));
}

/// The script's writes take longer to apply than a request normally waits.
#[test]
#[ignore = "long"]
fn reads_wait_without_an_error_while_a_long_script_is_applied() {
    const CLEAN_UP: &str = "local start, n = os.clock(), 0
        while os.clock() - start < 12 do
            n = n + 1
            redis.call('lrem', 'ids', 0, 'id:' .. n)
        end";
    for routing in [FORWARD, "--routing=redirect"] {
        let cluster = Cluster::ready(3, &[routing]);
        let leader = &cluster.nodes[cluster.leader()];
        let mut client = Resp::connect_within(leader.resp, Duration::from_secs(120)).unwrap();
        client.say("SET plain 1");
        let fill = "for n = 1, 1e5 do redis.call('rpush', 'ids', 'id:' .. ARGV[1] * 1e5 + n) end";
        for part in ["0", "1", "2"] {
            assert_eq!(client.call(&["EVAL", fill, "0", part]), Ok(Value::Null));
        }
        client.send(&["EVAL", CLEAN_UP, "0"]).unwrap();
        let read = |node: &Node| {
            let mut reader = Resp::connect_within(node.resp, Duration::from_secs(120)).unwrap();
            assert!(routing == FORWARD || reader.say("READONLY") == "OK");
            let mut first = "id:1".to_owned();
            while first == "id:1" {
                assert_eq!(reader.say("GET plain"), "1");
                std::thread::sleep(Duration::from_millis(50));
                first = reader.say("LINDEX ids 0");
            }
            assert!(first.starts_with("id:"), "{first}");
        };
        std::thread::scope(|scope| {
            cluster.nodes.iter().for_each(|node| drop(scope.spawn(|| read(node))));
        });
        assert_eq!(client.receive().unwrap(), Value::Null);
    }
}
