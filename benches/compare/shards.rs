//! Three shards against one group: each node's data, the idle traffic between groups, and a
//! leader's instructions per request.

use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::Duration;

use raftkv_test_support::process::client::encode;
use raftkv_test_support::process::relay::{Relay, intercept};
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, Node, Port, wait_until};

use super::instructions::{Work, count_load, profiled_host};
use super::options::Options;
use crate::common::Fallible;
use crate::common::report::{median, rounded};

const SHARDS: u16 = 3;
const NODES: usize = 3;
const VALUE_BYTES: usize = 64;
/// The command, the length of a pipeline, and the number of requests.
const LOADS: [(&str, &str, u32); 4] =
    [("SET", "16", 48_000), ("SET", "1", 10_000), ("GET", "16", 48_000), ("GET", "1", 10_000)];

pub(crate) fn compare(options: &Options) -> Fallible<()> {
    options.keys.iter().try_for_each(|keys| data(*keys))?;
    idle_traffic(Duration::from_secs(if options.smoke { 2 } else { 10 }));
    instructions(options)
}

fn data(keys: u64) -> Fallible<()> {
    let (whole, sharded) = (filled(1, keys)?, filled(SHARDS, keys)?);
    let size = |node: &Node| {
        let keys: f64 = node.say("DBSIZE").parse()?;
        Fallible::Ok((keys, node.resp().info("used_memory_dataset") as f64))
    };
    let (all_keys, all_bytes) = size(&whole.all.nodes[0])?;
    println!("\n### Data per node\n");
    println!("| Node | Keys | Share | Dataset bytes | Share |\n|---|---:|---:|---:|---:|");
    println!("| Unsharded | {all_keys} | | {all_bytes} | |");
    for (at, node) in sharded.all.nodes.iter().enumerate() {
        let (name, (keys, bytes)) = (format!("{} in shard {}", node.id, at / NODES), size(node)?);
        println!(
            "| {name} | {keys} | {:.3} | {bytes} | {:.3} |",
            keys / all_keys,
            bytes / all_bytes
        );
    }
    Ok(())
}

fn filled(shards: u16, keys: u64) -> Fallible<Sharded> {
    let sharded = Sharded::ready(shards, NODES, &[]);
    let value = "x".repeat(VALUE_BYTES);
    for shard in 0..shards {
        let all = (0..keys).map(|number| format!("key:{number:012}"));
        let mut client = sharded.resp(shard);
        for batch in Vec::from_iter(all.filter(|key| sharded.owner(key) == shard)).chunks(500) {
            let mut pipeline = Vec::new();
            batch.iter().for_each(|key| encode(&["SET", key, &value], &mut pipeline));
            client.send_raw(&pipeline)?;
            for key in batch {
                assert_eq!(client.receive()?.to_string(), "OK", "SET {key}");
            }
        }
    }
    sharded.assert_converged();
    Ok(sharded)
}

/// Counts TCP payload in relays, which recognise a connection's shard by its source address.
fn idle_traffic(time: Duration) {
    let mut sharded = Sharded::stopped(SHARDS, NODES, &[DEFAULT_TIMEOUT]);
    let _shim = sharded.all.add_shim();
    let (relays, mut routes) = ([Relay::default(), Relay::default()], Vec::new());
    for (at, node) in sharded.all.nodes.iter_mut().enumerate() {
        let (own, relays) = (Ipv4Addr::new(127, 0, 1, 1 + (at / NODES) as u8), relays.clone());
        node.host.variables.push(("NEMESIS_SOURCE".into(), own.to_string()));
        routes.push(intercept(node.address(Port::Grpc), move |source| {
            [&relays[usize::from(source != own)]; 2].map(Relay::clone)
        }));
    }
    sharded.connect_through(&[], |at| routes[at]);
    sharded.start_all();
    // Leaves out the traffic of start-up.
    sleep(time / 2);
    relays.iter().for_each(|relay| relay.link().bytes = 0);
    sleep(time);
    let node_seconds = routes.len() as f64 * time.as_secs_f64();
    let [within, between] = relays.map(|relay| relay.link().bytes as f64 / node_seconds);
    println!("\n### Idle traffic\n\n| An average node sends | Bytes per second |\n|---|---:|");
    println!("| Within its group | {} |", rounded(within));
    println!("| To each other shard | {} |", rounded(between / f64::from(SHARDS - 1)));
}

/// Starts a deployment whose first node runs under callgrind, and will lead shard 0.
fn profiled(count: u16, program: Option<String>) -> Sharded {
    let all = Cluster::stopped_on_disk(usize::from(count) * NODES, &[]);
    let mut sharded = Sharded { all, count, size: NODES };
    sharded.connect(&["--election-timeout-ms=5000"]);
    if let Some(program) = program {
        sharded.all.nodes.iter_mut().for_each(|node| node.program.clone_from(&program));
    }
    sharded.all.nodes[0].host = profiled_host(sharded.all.dir());
    sharded.all.nodes[0].add_flag("--priority=9");
    sharded.start_all();
    wait_until("the measured node to lead", || sharded.leader(0) == 0);
    sharded
}

fn instructions(options: &Options) -> Fallible<()> {
    let mut systems =
        vec![("Three shards", profiled(SHARDS, None)), ("Unsharded", profiled(1, None))];
    if let Ok(program) = std::env::var("RAFTKV_OTHER_PROGRAM") {
        systems.push(("Unsharded, other build", profiled(1, Some(program))));
    }
    // The hash tag is as long as redis-benchmark's usual key, so that as many bytes are hashed.
    let mut keys = (0..u16::MAX).map(|tag| format!("{{{tag:016}}}__rand_int__"));
    let key = keys.find(|key| systems[0].1.owner(key) == 0).ok_or("no key is in shard 0")?;
    let value = "x".repeat(VALUE_BYTES);
    println!("\n### A leader's instructions per request\n");
    println!("| Load | System | Median | Range | With equal batches | ÷ next row |");
    println!("|---|---|---:|---:|---:|---:|");
    for (command, pipeline, requests) in LOADS {
        let requests = if options.smoke { requests / 50 } else { requests };
        let mut arguments = vec!["-P", pipeline, command, &key];
        arguments.extend((command == "SET").then_some(value.as_str()));
        let mut counts = vec![Vec::new(); systems.len()];
        for _ in 0..options.rounds {
            for ((_, system), counts) in systems.iter().zip(&mut counts) {
                let (leader, dir) = (&system.all.nodes[0], system.all.dir());
                counts.push(count_load(leader.resp, leader.pid(), dir, requests, &arguments)?);
            }
        }
        let adjusted = with_equal_batches(&counts);
        for (at, ((name, _), runs)) in systems.iter().zip(&counts).enumerate() {
            let runs = Vec::from_iter(runs.iter().map(|run| run.instructions));
            let middle = median(runs.clone());
            let [least, most] =
                [f64::min, f64::max].map(|pick| runs.iter().copied().fold(middle, pick));
            let ratio = adjusted.get(at + 1).map(|next| adjusted[at] / next);
            let ratio = ratio.map(|ratio| format!("{ratio:.3}")).unwrap_or_default();
            let load = format!("{command}, pipeline of {pipeline}");
            let (range, own) = (format!("{least:.0} to {most:.0}"), adjusted[at]);
            println!("| {load} | {name} | {middle:.0} | {range} | {own:.0} | {ratio} |");
        }
    }
    Ok(())
}

/// Returns each system's mean instructions at the mean number of batches, which depends on timing.
/// The cost of a batch is the least-squares slope among the rounds of one system.
fn with_equal_batches(systems: &[Vec<Work>]) -> Vec<f64> {
    let mean = |runs: &[Work]| Work {
        instructions: runs.iter().map(|run| run.instructions).sum::<f64>() / runs.len() as f64,
        peer_writes: runs.iter().map(|run| run.peer_writes).sum::<f64>() / runs.len() as f64,
    };
    let means = Vec::from_iter(systems.iter().map(|runs| mean(runs)));
    let (mut covariance, mut variance) = (0.0, f64::MIN_POSITIVE);
    for (runs, centre) in systems.iter().zip(&means) {
        for run in runs {
            let writes = run.peer_writes - centre.peer_writes;
            covariance += writes * (run.instructions - centre.instructions);
            variance += writes * writes;
        }
    }
    let (slope, common) = (covariance / variance, mean(&means).peer_writes);
    means.iter().map(|it| it.instructions - slope * (it.peer_writes - common)).collect()
}
