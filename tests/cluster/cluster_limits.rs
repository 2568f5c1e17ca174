//! CONFIG SET of the script and buffer limits, which changes all nodes.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{Cluster, FORWARD, Node, assert_says, wait_until};

/// Each limit with its smallest value, and two other parameters.
const TINY: [(&str, &str); 8] = [
    ("timeout", "3600"),
    ("slowlog-log-slower-than", "-1"),
    ("script-time-limit", "1"),
    ("script-memory-limit", "1048576"),
    ("lua-time-limit", "1"),
    ("proto-max-bulk-len", "1048576"),
    ("client-query-buffer-limit", "1048576"),
    ("client-output-buffer-limit", "normal 0 0 0 slave 0 0 0 pubsub 1 1 1"),
];
const ENDLESS: &[&str] = &["EVAL", "while true do end", "0"];

fn get(node: &Node, name: &str) -> Option<String> {
    let Value::Array(pair) = node.try_resp()?.call(&["CONFIG", "GET", name]).ok()? else {
        return None;
    };
    pair[1].text().map(str::to_owned)
}

fn set(node: &Node, limits: &[(&str, &str)]) {
    let pairs = limits.iter().flat_map(|(name, value)| [*name, *value]);
    let command = Vec::from_iter(["CONFIG", "SET"].into_iter().chain(pairs));
    assert_eq!(node.resp().call(&command).unwrap().to_string(), "OK");
}

fn wait_for_limits(cluster: &Cluster, limits: &[(&str, &str)]) {
    for node in &cluster.nodes {
        for (name, value) in limits {
            wait_until(name, || get(node, name).as_deref() == Some(value));
        }
    }
}

#[needs("slow-tests")]
#[test]
fn limits_survive_restarts_and_reach_new_members_until_they_are_reset() {
    let mut cluster = Cluster::ready(3, &["--script-time-limit-ms=200"]);
    let defaults = TINY.map(|(name, _)| get(&cluster.nodes[0], name));
    set(&cluster.nodes[cluster.follower()], &TINY);
    wait_for_limits(&cluster, &TINY);

    cluster.kill_all();
    cluster.start_all();
    cluster.join(cluster.leader(), &[]);
    wait_for_limits(&cluster, &TINY);
    assert_says(&cluster.call(ENDLESS).to_string(), "time limit of 1 ms");

    set(&cluster.nodes[cluster.follower()], &TINY.map(|(name, _)| (name, "default")));
    for node in &cluster.nodes {
        wait_until("the defaults", || TINY.map(|(name, _)| get(node, name)) == defaults);
    }
    assert_says(&cluster.call(ENDLESS).to_string(), "time limit of 200 ms");
}

#[needs("slow-tests")]
#[test]
fn limit_that_the_leader_cannot_log_is_not_acknowledged_and_reaches_the_others_later() {
    let mut cluster = Cluster::ready(3, &["--script-time-limit-ms=3600000"]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut runaway = cluster.nodes[leader].resp();
    runaway.send(&["EVAL", "redis.log(redis.LOG_WARNING, 'looping') while 1 do end", "0"]).unwrap();
    cluster.nodes[leader].wait_for_log("looping");
    let mut client = cluster.nodes[follower].resp();
    for line in ["MULTI", "CONFIG SET script-time-limit 777 slowlog-max-len 7"] {
        client.run(line);
    }
    assert_says(&client.say("EXEC"), "TIMEOUT the change is in force on this node");
    assert_eq!(get(&cluster.nodes[follower], "script-time-limit").unwrap(), "777");
    cluster.nodes[leader].kill();
    cluster.nodes[leader].start();
    wait_for_limits(&cluster, &[("script-time-limit", "777"), ("slowlog-max-len", "7")]);
}

#[test]
fn command_in_the_error_of_a_limit_works_through_a_follower() {
    let flags = [FORWARD, "--script-time-limit-ms=20", "--script-memory-limit=1mb"];
    let cluster = Cluster::ready(2, &flags);
    let mut client = cluster.nodes[cluster.follower()].resp();
    let slow = "local start = os.clock() repeat until os.clock() > start + 0.2";
    for script in [slow, "string.rep('x', 2e6)"] {
        let error = client.call(&["EVAL", script, "0"]).unwrap().to_string();
        assert_eq!(client.say(error.split('\'').nth(1).unwrap()), "OK");
        assert_eq!(client.call(&["EVAL", script, "0"]), Ok(Value::Null));
    }
}
