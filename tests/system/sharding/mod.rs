//! Sharding test: two clusters behind nutcracker and HAProxy, as in `docs/reference/shards.md`.
//!
//! ```text
//! cargo test --test system -- sharding --all
//! ```
//!
//! A plain `cargo test` only checks the syntax of the two configuration files.

pub(crate) mod proxies;
mod writer;

use std::process::ExitCode;

use raftkv_test_support::command_line::{self, Parser};
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, FORWARD, Node, wait_for};

use proxies::Proxies;
use writer::Writer;

const USAGE: &str = "\
usage: cargo test --test system -- sharding [OPTIONS]

  --all                 also write through the proxies while leaders are killed
";

/// One command for each feature that nutcracker lacks.
const REFUSED: [&str; 12] = [
    "MULTI",
    "WATCH k",
    "BLPOP k 1",
    "SUBSCRIBE c",
    "XADD k * f v",
    "SCAN 0",
    "RENAME {k}1 {k}2",
    "SCRIPT LOAD return",
    "HTTL k FIELDS 1 f",
    "EXPIRE k 1 NX",
    "HELLO 3",
    "SELECT 1",
];

pub(crate) fn main() -> ExitCode {
    command_line::run(Parser::new("sharding", USAGE.into()).wants_all(), |all| {
        if let Some(program) = proxies::missing() {
            return command_line::cannot_run("sharding", all, &format!("needs {program}"));
        }
        proxies::check_files();
        println!("ok: nutcracker and HAProxy accept their configuration files");
        if all {
            run();
        }
        ExitCode::SUCCESS
    })
}

fn run() {
    let mut shards = [(); 2].map(|()| Cluster::start(3, &[FORWARD, DEFAULT_TIMEOUT]));
    shards.iter().for_each(await_failover_readiness);
    let proxies = Proxies::start(&shards);
    let tags = hash_tags_choose_the_shard(proxies.port, &shards);
    println!("ok: keys reach both shards, and a hash tag keeps keys together");
    for command in REFUSED {
        let words: Vec<&str> = command.split(' ').collect();
        let reply = Resp::connect(proxies.port).unwrap().call(&words);
        assert!(reply.is_err(), "nutcracker now supports {command}: {reply:?}");
    }
    println!("ok: an unsupported command closes the connection");

    let writers = tags.map(|tag| [false, true].map(|eval| Writer::start(proxies.port, &tag, eval)));
    for (at, shard) in shards.iter_mut().enumerate() {
        for is_connected in [false, true] {
            let errors = || writers.each_ref().map(|pair| pair[0].errors() + pair[1].errors());
            let mut allowed = errors();
            kill_leader(shard, is_connected, writers.as_flattened());
            if is_connected {
                allowed[at] = errors()[at];
            }
            assert_eq!(errors(), allowed, "errors per shard, through nodes that survived");
            let node = if is_connected { "the leader" } else { "a follower" };
            println!("ok: shard {} survives its leader, with the proxy on {node}", at + 1);
        }
    }
    let mut acknowledged = 0;
    for (shard, writers) in shards.iter().zip(writers) {
        let mut client = shard.nodes[0].resp();
        acknowledged += writers.map(|writer| writer.verify(&mut client)).iter().sum::<usize>();
    }
    shards.iter().for_each(Cluster::assert_converged);
    println!("ok: {acknowledged} acknowledged writes were each applied once");
}

/// Waits until all nodes are healthy voters, at the feature level that makes retries safe.
fn await_failover_readiness(shard: &Cluster) {
    for node in &shard.nodes {
        node.wait_until_joined();
        wait_for("feature level 3", || {
            (node.status()?["feature_level"].as_u64()? >= 3).then_some(())
        });
    }
}

/// Checks that the keys of each hash tag are on exactly one shard. Returns a tag for each shard.
fn hash_tags_choose_the_shard(port: u16, shards: &[Cluster; 2]) -> [String; 2] {
    let mut proxy = Resp::connect(port).unwrap();
    let mut nodes = shards.each_ref().map(|shard| shard.nodes[0].resp());
    let mut tags = [None, None];
    for tag in (0..16).map(|number| format!("user{number}")) {
        let [a, b] = ["a", "b"].map(|name| format!("{name}:{{{tag}}}"));
        for key in [&a, &b] {
            assert_eq!(proxy.call(&["SET", key, &tag]).unwrap().text(), Some("OK"));
            assert_eq!(proxy.call(&["GET", key]).unwrap().text(), Some(&*tag));
        }
        match nodes.each_mut().map(|node| node.call(&["EXISTS", &a, &b]).unwrap()) {
            [Value::Integer(2), Value::Integer(0)] => tags[0] = Some(tag),
            [Value::Integer(0), Value::Integer(2)] => tags[1] = Some(tag),
            counts => panic!("the shards have {counts:?} keys of the tag {tag}"),
        }
    }
    tags.map(|tag| tag.expect("each shard has keys"))
}

/// Kills the leader under load, waits for the writers to resume, and restarts it. `is_connected`
/// says whether the leader is the node that has nutcracker's connection.
fn kill_leader(shard: &mut Cluster, is_connected: bool, writers: &[Writer]) {
    let connected = wait_for("the proxy's connection", || shard.nodes.iter().position(has_writers));
    let victim = if is_connected { connected } else { (connected + 1) % shard.nodes.len() };
    let node = &mut shard.nodes[victim];
    wait_for("the leadership transfer", || {
        node.cli(&["cluster", "transfer-leader", &node.id]).ok().filter(|_| node.leads())
    });
    writers.iter().for_each(Writer::await_progress);
    node.kill();
    writers.iter().for_each(Writer::await_progress);
    node.start();
    await_failover_readiness(shard);
}

fn has_writers(node: &Node) -> bool {
    let clients = node.resp().call(&["CLIENT", "LIST"]).unwrap();
    clients.text().is_some_and(|list| list.contains("cmd=rpush") || list.contains("cmd=eval"))
}
