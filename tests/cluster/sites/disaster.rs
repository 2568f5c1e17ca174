//! `promote-site` and `rejoin-site`.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::http;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, Node, assert_says, cli, wait_for, wait_until,
};
use serde_json::{Value as Json, json};

use super::two_sites;

fn confirmed(node: &Node, action: &str, site: &str) -> Json {
    node.cli(&["cluster", action, site, "--yes", "--json"]).unwrap().parse().unwrap()
}

/// Asks one node to accept a candidate, and returns its answer.
fn propose(node: &Node, candidate: &str) -> String {
    let cluster = wait_for("a loaded node", || node.cluster_status()).cluster;
    let body = json!({ "cluster": cluster, "id": candidate }).to_string();
    let answer = http(node.http, "POST", "/cluster/promote-site", body.as_bytes());
    String::from_utf8(answer.unwrap().1).unwrap()
}

#[test]
#[ignore = "long"]
fn site_is_promoted_from_its_longest_log_and_the_old_one_rejoins() {
    let mut cluster = two_sites(&[]);
    assert_says(&propose(&cluster.nodes[3], "D"), "switch-site");
    cluster.nodes[3].kill();
    cluster.run("RPUSH jobs a b");
    cluster.run("SET lock held EX 1000");
    cluster.assert_converged();
    cluster.nodes[4..].iter_mut().for_each(Node::kill);
    let lost_version = cluster.put("lost", "write");
    cluster.kill_all();

    cluster.nodes[3..5].iter_mut().for_each(Node::start);
    let trial = cluster.nodes[3].cli(&["cluster", "promote-site", "west"]);
    assert_says(&trial.unwrap_err(), "nothing was changed");
    let report = confirmed(&cluster.nodes[3], "promote-site", "west");
    assert_eq!(report["node"], "E");
    assert_says(&report["warnings"].to_string(), "node F is missing");
    let again = confirmed(&cluster.nodes[4], "promote-site", "west");
    assert_eq!((&again["changed"], &again["last_write"]), (&json!(false), &report["last_write"]));
    assert!(cluster.put("new", "write") > lost_version);
    let leader = &cluster.nodes[cluster.leader()];
    assert_eq!(
        ["LLEN jobs", "PERSIST lock", "EXISTS lost"].map(|it| leader.say(it)),
        ["2", "1", "0"]
    );

    // The only --join node of F is in the lost site.
    cluster.nodes[5].wipe();
    cluster.nodes[5].start();
    assert!(cluster.nodes[5].wait_until_joined().voter);
    cluster.start_all();
    for node in &cluster.nodes[..3] {
        wait_until("the fence", || {
            assert_ne!(node.say("SET lock stolen"), "OK");
            node.data_dir.join("SUPERSEDED").exists()
        });
    }
    assert_says(&propose(&cluster.nodes[0], "A"), "is fenced");
    assert_eq!(
        confirmed(&cluster.nodes[3], "rejoin-site", "east")["nodes"],
        json!(["A", "B", "C"])
    );
    cluster.assert_converged();
    let aside = format!("superseded-{}", report["old_cluster"].as_str().unwrap());
    let aside = cluster.nodes[0].data_dir.join(aside);
    cli(&["recover", "--yes", "--data-dir", aside.to_str().unwrap()]).unwrap();

    // Without their data, the founders must not found a second cluster.
    cluster.nodes[..3].iter_mut().for_each(Node::wipe);
    cluster.start_all();
    assert!(cluster.nodes[..3].iter().all(|node| !node.wait_until_joined().voter));
    cluster.assert_converged();

    for site in ["east", "west"] {
        cluster.nodes[3].admin("switch-site", site);
    }
    cluster.assert_converged();

    cluster.nodes[3..].iter_mut().for_each(Node::kill);
    confirmed(&cluster.nodes[1], "promote-site", "east");
    assert_eq!(cluster.nodes[1].read("new"), "write");
}

#[test]
#[ignore = "long"]
fn promoted_node_serves_only_with_a_majority_of_its_site() {
    let mut cluster = Cluster::ready(1, &["--site=east", DEFAULT_TIMEOUT]);
    for site in ["--site=west", "--site=west", "--site=north"] {
        let at = cluster.add_joiner(0, &["--learner"]);
        cluster.nodes[at].remove_flag("--site=east");
        cluster.nodes[at].add_flag(site);
        cluster.nodes[at].start();
        cluster.nodes[at].wait_until_joined();
    }
    cluster.put("key", "kept");
    cluster.assert_converged();
    let [east, first, second, north] = &mut cluster.nodes[..] else { unreachable!() };
    east.kill();
    second.kill();
    let refusal = |site| first.cli(&["cluster", "promote-site", site, "--yes"]).unwrap_err();
    std::thread::scope(|scope| {
        scope.spawn(|| assert_says(&refusal("south"), "it is unknown"));
        assert_says(&refusal("west"), "no majority");
    });
    assert_says(&propose(north, "B"), r#""changed":false"#);
    assert_says(&propose(north, "D"), "another promotion");

    // As after a command that was interrupted, and a node that failed meanwhile.
    assert_says(&propose(first, "B"), r#""changed":true"#);
    first.wait_for_alarm("awaiting_peers", true);
    assert_says(&first.say("SET key alone"), "CLUSTERDOWN");
    first.restart();
    first.wait_for_log("this node is a standby again");
    second.start();
    confirmed(second, "promote-site", "west");
    confirmed(second, "rejoin-site", "north");
    assert_eq!(north.read("key"), "kept");

    // A site of one node restarts, although its --join node leads the first cluster again.
    first.kill();
    second.kill();
    confirmed(north, "promote-site", "north");
    north.kill();
    east.start();
    east.wait_for_write();
    north.start();
    assert_eq!(north.read("key"), "kept");
    east.wait_for_alarm("superseded", true);
}

#[test]
#[ignore = "long"]
fn abandoned_promotion_gives_way_to_the_cluster_that_serves() {
    let mut cluster = two_sites(&[]);
    let abandon = |cluster: &mut Cluster| {
        cluster.assert_converged();
        cluster.nodes[..5].iter_mut().for_each(Node::kill);
        let node = &mut cluster.nodes[5];
        wait_until("consent", || propose(node, "F").contains(r#""changed":true"#));
        node.wait_for_alarm("awaiting_peers", true);
        node.kill();
    };
    // First the main site returns, and then the rest of the standby is promoted.
    for first in [0, 3] {
        abandon(&mut cluster);
        cluster.nodes[first..5].iter_mut().for_each(Node::start);
        if first == 3 {
            confirmed(&cluster.nodes[3], "promote-site", "west");
        }
        cluster.put("key", &first.to_string());
        let serving = wait_for("D", || cluster.nodes[3].cluster_status()).cluster;
        let late = &mut cluster.nodes[5];
        late.start();
        wait_until("F to rejoin", || late.cluster_status().is_some_and(|it| it.cluster == serving));
        late.wait_until_joined();
        assert_eq!(late.read("key"), first.to_string());
    }
}

#[needs("slow-tests")]
#[test]
fn tentative_promotion_polls_the_old_site_and_gives_way() {
    let mut cluster = two_sites(&[]);
    cluster.assert_converged();
    cluster.nodes[..5].iter_mut().for_each(Node::kill);
    wait_until("consent", || propose(&cluster.nodes[5], "F").contains(r#""changed":true"#));
    cluster.nodes[5].wait_for_alarm("awaiting_peers", true);
    // No other node of the standby runs, so only the old site shows that it serves.
    cluster.nodes[..3].iter_mut().for_each(Node::start);
    cluster.put("key", "later");
    let (serving, node) = (wait_for("A", || cluster.nodes[0].cluster_status()), &cluster.nodes[5]);
    wait_until("F to rejoin", || {
        node.cluster_status().is_some_and(|it| it.cluster == serving.cluster)
    });
    assert!(!node.wait_until_joined().voter);
    assert_eq!(node.read("key"), "later");
}
