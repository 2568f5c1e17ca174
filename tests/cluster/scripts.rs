//! Lua scripts in a cluster: replication of effects and source text, and runaway scripts.

use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{Cluster, ONE_LEADER};

const RANDOM_WRITES: &str = "
    redis.call('sadd', 'set', math.random(), tostring({}), redis.call('time')[2])
    redis.call('srandmember', 'set')
    redis.call('spop', 'set')
    return redis.call('incr', 'n')";
const INCREMENT: &str = "return redis.call('incr', 'n')";
const LIBRARY: &str = "#!lua name=counters
    redis.register_function('increment', function() return redis.call('incr', 'n') end)";

#[test]
fn scripts_and_functions_survive_failover_and_restart() {
    let mut cluster = Cluster::start(3, &[ONE_LEADER]);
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
    let call_all = |cluster: &Cluster| {
        let mut client = cluster.nodes[cluster.leader()].resp();
        calls.map(|call| client.call(&call).unwrap())
    };

    cluster.nodes[first].kill();
    assert_eq!(call_all(&cluster), [2, 3, 4].map(Value::Integer));

    for other in [1, 2] {
        cluster.nodes[(first + other) % 3].kill();
    }
    cluster.start_all();
    assert_eq!(call_all(&cluster), [5, 6, 7].map(Value::Integer));
    cluster.assert_converged();
}

/// The default time limit is longer than the longest election timeout of this cluster.
#[test]
fn runaway_script_writes_nothing_and_causes_no_election() {
    let cluster = Cluster::start(3, &[ONE_LEADER]);
    let leader = &cluster.nodes[cluster.leader()];
    let term = leader.status().unwrap()["term"].clone();
    let (mut runaway, mut other) = (leader.resp(), leader.resp());
    let script = "redis.call('set', 'lost', 1) while 1 do pcall(function() while 1 do end end) end";
    runaway.send(&["EVAL", script, "0"]).unwrap();

    assert_eq!(other.call(&["GET", "lost"]), Ok(Value::Null));
    assert_eq!(other.call(&["INCR", "kept"]), Ok(Value::Integer(1)));
    let reply = runaway.receive().unwrap();
    assert!(matches!(&reply, Value::Error(text) if text.contains("time limit")), "{reply:?}");
    assert_eq!(other.call(&["GET", "lost"]), Ok(Value::Null));
    cluster.assert_converged();
    assert_eq!(leader.status().unwrap()["term"], term);
}
