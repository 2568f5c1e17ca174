//! Sites in a sharded deployment: two shards, each with one node in either site.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::Http;
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{DEFAULT_TIMEOUT, Node, Port, wait_for, wait_until};
use serde_json::Value;

const PASSWORD: &str = "--requirepass=secret";
const EAST_LEADS: &str = "A@east C@west:standby B@east D@west:standby";
const WEST_LEADS: &str = "A@east:standby C@west B@east:standby D@west";

/// Starts A and B in `east`, and their standbys C and D in `west`. The flags name only A and B.
fn deployment() -> Sharded {
    let mut sharded = Sharded::ready(2, 1, &[PASSWORD, "--site=east", DEFAULT_TIMEOUT]);
    let peers = sharded.peers_flag();
    for (via, shard) in ["--shard=0", "--shard=1"].into_iter().enumerate() {
        let flags = [PASSWORD, "--site=west", "--learner", "--shards=2", shard, &peers];
        sharded.all.add_joiner(via, &flags);
    }
    sharded.start_all();
    wait_for_members(&sharded.all.nodes, EAST_LEADS);
    sharded
}

/// Returns the members in `GET /shards`.
fn members(node: &Node) -> Option<String> {
    let login = format!("Authorization: Basic {}", STANDARD.encode("default:secret"));
    let timeout = std::time::Duration::from_secs(10);
    let mut client = Http::connect_within(node.address(Port::Http), timeout).ok()?;
    let (_, body) = client.call("GET", "/shards", &[&login], b"").ok()?;
    let map: Value = serde_json::from_slice(&body).unwrap();
    let members = map["shards"].as_array()?.iter().flat_map(|it| it["members"].as_array().unwrap());
    let describe = |it: &Value| {
        let role = if it["standby"] == true { ":standby" } else { "" };
        Some(format!("{}@{}{role}", it["id"].as_str()?, it["site"].as_str()?))
    };
    Some(members.map(describe).collect::<Option<Vec<_>>>()?.join(" "))
}

fn wait_for_members(nodes: &[Node], expected: &str) {
    for node in nodes {
        let what = format!("{} to list {expected}", node.id);
        wait_until(&what, || members(node).is_some_and(|listed| listed == expected));
    }
}

/// Repeats a command until its reply contains `expected`, and returns that reply.
fn wait_for_reply(node: &Node, line: &str, expected: &str) -> String {
    wait_for(&format!("{} to answer {line} with {expected}", node.id), || {
        let mut client = node.try_resp()?;
        client.say("AUTH secret");
        Some(client.say(line)).filter(|reply| reply.contains(expected))
    })
}

/// Repeats `raftkv cluster`, which a busy machine can make fail, until it succeeds.
fn run(node: &Node, words: &str) {
    let args = Vec::from_iter(["cluster", "--password=secret"].into_iter().chain(words.split(' ')));
    wait_for(words, || node.cli(&args).inspect_err(|error| eprintln!("{error}")).ok());
}

/// Checks that the nodes from `first` on serve their shards, and know each other.
fn assert_serves(sharded: &Sharded, first: usize) {
    for (shard, own, other) in [(0, first, first + 1), (1, first + 1, first)] {
        let [own, other] = [own, other].map(|at| &sharded.all.nodes[at]);
        let write = format!("SET {} v", sharded.key(shard));
        wait_for_reply(own, &write, "OK");
        wait_for_reply(other, &write, &own.address(Port::Resp).to_string());
        wait_for_reply(own, "ACL SETUSER app on", "OK");
    }
}

#[needs("slow-tests")]
#[test]
fn standby_is_hidden_and_takes_over_after_an_incomplete_switch() {
    let mut sharded = deployment();
    let nodes = &sharded.all.nodes;
    let listed = wait_for_reply(&nodes[0], "CLUSTER NODES", "master");
    assert_eq!(listed.trim().lines().count(), 2, "{listed}");
    run(&nodes[0], "switch-site west");
    wait_for_members(nodes, WEST_LEADS);
    run(&nodes[0], "switch-site east --shard=1");
    wait_for_members(nodes, "A@east:standby C@west B@east D@west:standby");

    sharded.all.nodes[..2].iter_mut().for_each(Node::kill);
    run(&sharded.all.nodes[2], "promote-site west --yes");
    assert_serves(&sharded, 2);
}

#[needs("slow-tests")]
#[test]
fn restarted_standby_is_promoted_and_the_old_site_rejoins() {
    let mut sharded = deployment();
    let nodes = &mut sharded.all.nodes;
    wait_for_reply(&nodes[1], "ACL SETUSER app on >pw", "OK");
    for node in &nodes[2..] {
        wait_for_reply(node, "AUTH app pw", "OK");
        // The file is written in the background, in hexadecimal. Its own group appears twice.
        let file = || std::fs::read_to_string(node.data_dir.join("SHARDS")).unwrap_or_default();
        wait_until("the stored sites", || file().matches("77657374").count() == 3);
    }
    nodes.iter_mut().for_each(Node::kill);
    nodes[2..].iter_mut().for_each(Node::start);
    run(&nodes[3], "promote-site west --yes");
    assert_serves(&sharded, 2);

    sharded.all.start_all();
    run(&sharded.all.nodes[2], "rejoin-site east --yes");
    wait_for_members(&sharded.all.nodes, WEST_LEADS);
    run(&sharded.all.nodes[2], "switch-site east");
    assert_serves(&sharded, 0);
    wait_for_reply(&sharded.all.nodes[1], "AUTH app pw", "OK");
}
