//! Memory use for a million keys, and for each element of the common types, compared with Redis.

use std::time::Duration;

use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::codec::encode;

use super::servers::wait_until_idle;
use crate::common::Fallible;
use crate::common::load::{Load, fill};
use crate::common::machine::memory_of;
use crate::common::peers::{Peer, Setup, System, THREE_NODES};

/// Longer than a node takes to return freed memory to the OS.
const IDLE: Duration = Duration::from_secs(4);

/// The elements before the first measurement, and between the two.
const ELEMENTS: u64 = 700_000;
const PIPELINE: u64 = 1_000;

/// Returns the command that adds the element with this number.
type Add = fn(u64) -> String;

const SHAPES: [(&str, Add); 7] = [
    ("A counter", |n| format!("INCR rl:{n:012}")),
    ("A lock with a TTL", |n| format!("SET lock:{n:012} {n:032} EX 9000")),
    ("A session of 400 bytes with a TTL", |n| format!("SET sess:{n:032} {n:0400} EX 9000")),
    ("A job's hash of five fields", |n| {
        let options = r#"opts {"attempts":3} delay 0"#;
        format!("HSET bull:mail:{n} name send data {n:0120} {options} timestamp 17{n:011}")
    }),
    ("A list element of 200 bytes", |n| format!("RPUSH queue {n:0200}")),
    ("A sorted set's member", |n| format!("ZADD delayed {n} job:{n}")),
    ("A stream entry of two small fields", |n| format!("XADD events * event completed jobId {n}")),
];

/// Prints the anonymous memory that each further element takes on one node, and in Redis.
pub(crate) fn measure_elements() -> Fallible<()> {
    println!("\n| Element | raftkv | Redis | ÷ Redis |\n|---|--:|--:|--:|");
    for (label, add) in SHAPES {
        let ours = bytes_per_element(System::Raftkv, add)?;
        let theirs = bytes_per_element(System::RedisMemory, add)?;
        println!("| {label} | {ours:.0} B | {theirs:.0} B | {:.2} |", ours / theirs);
    }
    Ok(())
}

/// Only the second half of the elements counts, so that fixed costs such as buffers drop out.
fn bytes_per_element(system: System, add: Add) -> Fallible<f64> {
    let peer = Peer::start(system, Setup { nodes: 1, ..THREE_NODES })?;
    let mut client = Resp::connect(peer.address())?;
    let mut fill_from = |start| {
        for first in (start..start + ELEMENTS).step_by(PIPELINE as usize) {
            let mut requests = Vec::new();
            for command in (first..first + PIPELINE).map(add) {
                encode(&Vec::from_iter(command.split(' ')), &mut requests);
            }
            client.send_raw(&requests)?;
            for _ in 0..PIPELINE {
                if let Value::Error(error) = client.receive()? {
                    return Err(error.into());
                }
            }
        }
        wait_until_idle(&peer)?;
        std::thread::sleep(if system == System::Raftkv { 2 * IDLE } else { Duration::ZERO });
        memory_of(peer.pids()[0], "RssAnon")
    };
    let before = fill_from(0)?;
    Ok((fill_from(ELEMENTS)? - before) / ELEMENTS as f64)
}

/// Prints the anonymous memory of three nodes, log included, and Redis' resident set.
pub(crate) fn measure_memory() -> Fallible<()> {
    let load = Load { keys: 1_000_000, ..Load::plain(Duration::ZERO) };
    println!("\n### A million keys of 16 B with values of 64 B\n");
    println!(
        "| system | writes of each key | MB of each server, the leader first |\n|---|--:|---|"
    );
    for (system, field) in [(System::Raftkv, "RssAnon"), (System::RedisMemory, "VmRSS")] {
        let peer = Peer::start(system, THREE_NODES)?;
        for (writes, total) in [(1, 1), (3, 4)] {
            (0..writes).try_for_each(|_| fill(&peer, load))?;
            wait_until_idle(&peer)?;
            std::thread::sleep(IDLE);
            let megabytes = |pid| Ok(format!("{:.0}", memory_of(pid, field)? / 1e6));
            let cells = peer.pids().into_iter().map(megabytes).collect::<Fallible<Vec<_>>>()?;
            println!("| {} | {total} | {} |", peer.name, cells.join(", "));
        }
        peer.check_leader()?;
    }
    Ok(())
}
