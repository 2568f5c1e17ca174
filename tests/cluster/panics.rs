//! Commands that panic in real processes: on all nodes, on followers only, and with a node down.

use std::time::Duration;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::http_get;
use raftkv_test_support::process::load::{Load, Mix};
use raftkv_test_support::process::{Cluster, Node, assert_says, cli, wait_for};

use crate::archiving::{Store, wait_until_archived};

const NOT_EXECUTED: &str = "the command was not executed";

fn planted(size: usize, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::stopped(size, flags);
    cluster.nodes.iter_mut().for_each(Node::plant_faults);
    cluster.start_all();
    cluster.nodes.iter().for_each(|node| node.wait_for_readiness(true));
    cluster
}

fn reloads(node: &Node) -> usize {
    node.log().matches("loaded the data again").count()
}

#[needs("slow-tests")]
#[test]
fn panic_costs_one_command_also_after_an_upgrade_and_in_the_archive() {
    let store = Store::new();
    let mut cluster = planted(3, &["--routing", "forward", "--archive", &store.url]);
    let (leader, away) = (cluster.leader(), cluster.follower());
    let (node, follower) = (&cluster.nodes[leader], &cluster.nodes[3 - leader - away]);
    wait_until_archived(node);
    assert_eq!(node.say("RPUSH big a b"), "2");
    cluster.nodes[away].pause();
    let mut client = follower.resp();
    for round in 0..20 {
        assert_says(&client.say(&format!("MSET secret {round} panic:changed 1")), NOT_EXECUTED);
    }
    assert_eq!(reloads(node), 1);
    assert_says(&client.say("GET panic:start"), NOT_EXECUTED);
    assert_says(
        &client.say("EVAL redis.call('MSET','secret',1,KEYS[1],1) 1 panic:changed"),
        NOT_EXECUTED,
    );
    // SORT always runs on a worker thread.
    assert_says(&client.say("SORT big ALPHA STORE panic:changed"), NOT_EXECUTED);
    ["MULTI", "SET secret 1", "INCR panic:start"].iter().for_each(|line| drop(client.say(line)));
    assert_says(&client.say("EXEC"), "EXECABORT");
    assert_eq!(client.say("APPEND kept panic:estimate"), "14");
    assert_eq!(client.say("EXISTS secret panic:changed kept"), "1");
    let (status, body) = http_get(follower.http, "/kv/panic:start").unwrap();
    assert_eq!(status, 500);
    assert_says(&String::from_utf8_lossy(&body), NOT_EXECUTED);

    node.wait_for_alarm("command_panicked", true);
    node.wait_for_log("command=mset place=tests/support/planted.rs:");
    let metrics = String::from_utf8(http_get(node.http, "/metrics").unwrap().1).unwrap();
    assert_says(&metrics, r#"raftkv_command_panics_total{command="mset",place="tests/support/pl"#);
    assert!(!node.log().contains("secret") && !metrics.contains("secret"));

    let (index, digest) = wait_for("a digest", || node.digest());
    wait_until_archived(node);
    cluster.kill_all();
    cluster.nodes.iter_mut().for_each(Node::remove_faults);
    cluster.start_all();
    cluster.assert_converged();
    assert_eq!(cluster.nodes[away].say("EXISTS secret panic:changed kept"), "1");
    assert_eq!(store.digest_at(index), Ok(digest));
    cli(&["archive", "verify", &store.url]).unwrap();
}

#[test]
fn panic_in_a_lua_library_undoes_the_script_and_is_reported() {
    let cluster = planted(1, &[]);
    let (node, mut client) = (&cluster.nodes[0], cluster.nodes[0].resp());
    let calls = [
        "struct.size(ARGV[1])",
        "pcall(cjson.decode, ARGV[1])",
        "xpcall(function() string.find(ARGV[1], 'a') end, function() end)",
        "coroutine.resume(coroutine.create(function() cmsgpack.unpack(ARGV[1]) end))",
        "string.gsub('a', 'a', function() pcall(struct.size, ARGV[1]) end)",
        "while not pcall(struct.size, ARGV[1]) do end",
    ];
    for call in calls {
        let script = format!("redis.call('SET', 'k', 'half') {call} return 1");
        let reply = client.call(&["EVAL", &script, "0", "panic:library"]).unwrap();
        assert_says(&format!("{reply:?}"), NOT_EXECUTED);
        assert_eq!(client.say("EXISTS k"), "0", "{call}");
    }
    assert_eq!(client.say("EVAL return(struct.size('i4')) 0"), "4");
    node.wait_for_alarm("command_panicked", true);
    node.wait_for_log("command=eval place=tests/support/planted.rs:");
    let metrics = String::from_utf8(http_get(node.http, "/metrics").unwrap().1).unwrap();
    let count = metrics.lines().find(|it| it.starts_with("raftkv_command_panics_total"));
    assert!(count.unwrap().ends_with(&format!(" {}", calls.len())), "{count:?}");
}

/// The restored state ends between a command and its skip entry, in a release that has no bug.
#[test]
fn restore_to_the_index_of_a_skipped_command_leaves_it_out() {
    let store = Store::new();
    let cluster = planted(1, &["--archive", &store.url]);
    let node = &cluster.nodes[0];
    wait_until_archived(node);
    assert_eq!(node.say("SET k 1"), "OK");
    let (before, _) = wait_for("a digest", || node.digest());
    assert_says(&node.say("SET k panic:changed"), NOT_EXECUTED);
    let (skip_entry, digest) = wait_for("a digest", || node.digest());
    wait_until_archived(node);
    for index in before + 1..skip_entry {
        assert_eq!(store.digest_at(index), Ok(digest.clone()), "at {index}");
    }
}

#[needs("slow-tests")]
#[test]
fn followers_that_panic_lose_no_acknowledged_write() {
    let mut cluster = planted(3, &["--routing", "forward"]);
    let sound = cluster.follower();
    cluster.nodes[sound].remove_faults();
    cluster.nodes[sound].restart();
    cluster.nodes[sound].wait_for_readiness(true);
    cluster.nodes[sound].admin("transfer-leader", &cluster.nodes[sound].id);
    let load = Load::start(&cluster, Mix { pause: Duration::from_millis(5), ..Mix::plain(2) });
    assert_eq!(cluster.nodes[sound].say("INCR panic:changed"), "1");
    for follower in (0..3).filter(|at| *at != sound) {
        cluster.nodes[follower].wait_for_log("loaded the data again");
    }
    load.wait_for_progress();
    let ledger = load.stop();
    cluster.assert_converged();
    ledger.check(&cluster);
    cluster.nodes[sound].kill();
    let survivor = &cluster.nodes[cluster.leader()];
    survivor.wait_for_write();
    assert_eq!(survivor.read("panic:changed"), "1");
}

#[needs("slow-tests")]
#[test]
fn operator_with_a_password_skips_an_entry_that_a_lost_leader_may_have_answered() {
    let mut cluster = planted(3, &["--routing", "forward"]);
    let sound = cluster.follower();
    cluster.nodes[sound].remove_faults();
    cluster.nodes[sound].restart();
    cluster.nodes[sound].wait_for_readiness(true);
    cluster.nodes[sound].admin("transfer-leader", &cluster.nodes[sound].id);
    let mut client = cluster.nodes[sound].resp();
    assert_eq!(client.say("SET kept 1"), "OK");
    assert_eq!(client.say("ACL SETUSER default >sesame"), "OK");
    assert_eq!(client.say("INCR panic:changed"), "1");
    cluster.nodes[sound].kill();

    let others = || cluster.nodes.iter().filter(|node| node.is_running());
    let index = wait_for("the advice", || {
        let log: String = others().map(Node::log).collect();
        Some(log.split_once("'raftkv cluster skip-entry ")?.1.split_once('\'')?.0.to_owned())
    });
    let node = others().next().unwrap();
    let skip =
        ["cluster", "skip-entry", &index, "--endpoint", &node.endpoint(), "--password", "sesame"];
    wait_for("the skip", || cli(&skip).ok());
    let mut client = node.resp();
    assert_eq!(client.say("AUTH sesame"), "OK");
    wait_for("a read", || (client.say("EXISTS kept panic:changed") == "1").then_some(()));
}

#[needs("slow-tests")]
#[test]
fn read_that_aborts_its_node_gets_an_error_when_the_proxy_repeats_it() {
    let mut cluster = planted(3, &[]);
    let (leader, proxy) = (cluster.leader(), cluster.proxy(&[]));
    let mut client = proxy.resp();
    assert_eq!(client.say("SET k v"), "OK");
    assert_says(&client.say("GET abort:start"), NOT_EXECUTED);
    assert_eq!(client.say("GET k"), "v");
    cluster.nodes[leader].kill();
    cluster.nodes[cluster.leader()].wait_for_alarm("command_panicked", true);
}
