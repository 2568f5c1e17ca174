//! The standby's lag, and its visibility to clients.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::{Cluster, Node, assert_says, wait_until};

use crate::metrics::scrape;

fn sentinel_count(port: u16, list: &str) -> Option<usize> {
    match Resp::connect(port).ok()?.call(&["SENTINEL", list, "mymaster"]) {
        Ok(Value::Array(items)) => Some(items.len()),
        _ => None,
    }
}

fn assert_standby(main: &Node, standby: &Node, sentinels: [u16; 2], site: &str) {
    let series = format!("standby_lag_seconds{{member={},site={site}}}", standby.id);
    wait_until("the lag", || [main, standby].iter().all(|it| scrape(it).contains_key(&series)));
    wait_until("the leader", || main.leads());
    for command in ["CLUSTER SLOTS", "CLUSTER SHARDS"] {
        assert!(!main.run(command).mentions(standby.resp), "{command}");
        // The standby learns of the leader, and of its own readiness, a moment later.
        wait_until(command, || {
            let own = standby.run(command);
            own.mentions(main.resp) && own.mentions(standby.resp)
        });
    }
    assert_says(&main.say("CLUSTER INFO"), "cluster_known_nodes:1");
    assert_says(&main.say("INFO replication"), "connected_slaves:0");
    assert!(matches!(main.run("ROLE"), Value::Array(it) if it[2] == Value::Array(Vec::new())));
    for list in ["REPLICAS", "SENTINELS"] {
        wait_until(list, || sentinel_count(sentinels[1], list) == Some(1));
        assert_eq!(sentinel_count(sentinels[0], list), Some(0));
    }
    wait_until("WAIT to count the standby", || main.run("WAIT 1 0") == Value::Integer(1));
    let table = main.cli(&["cluster", "status"]).unwrap();
    let row = table.lines().find(|line| line.contains(" standby ")).expect(&table);
    let cells: Vec<_> = row.split_whitespace().collect();
    assert!(cells[10] == site && cells[11].parse::<f64>().is_ok(), "{table}");
}

#[needs("slow-tests")]
#[test]
fn standby_is_shown_to_operators_and_only_to_its_own_clients() {
    let mut cluster = Cluster::stopped(1, &[]);
    cluster.nodes[0].add_flag("--site=east");
    let east_sentinel = cluster.nodes[0].add_sentinel();
    cluster.start_all();
    cluster.settle();
    cluster.add_joiner(0, &["--site=west", "--learner"]);
    let west_sentinel = cluster.nodes[1].add_sentinel();
    cluster.nodes[1].start();
    let (east, west) = (&cluster.nodes[0], &cluster.nodes[1]);
    west.wait_until_joined();
    assert_standby(east, west, [east_sentinel, west_sentinel], "west");
    east.admin("switch-site", "west");
    assert_standby(west, east, [west_sentinel, east_sentinel], "east");
}
