//! Memory use for a million keys, compared with Redis, and restart time.

use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use raftkv_test_support::process::wait_for;

use super::group::{Group, settle_all};
use crate::common::Fallible;
use crate::common::load::fill;
use crate::common::machine::kib_of;
use crate::common::peers::{Peer, System};

/// Keys of 16 bytes, and the size of their values.
const KEYS: u64 = 1_000_000;
const VALUE_BYTES: usize = 64;
/// How often each key is written again.
const OVERWRITES: usize = 3;

/// Prints the anonymous memory of the leader of three nodes, log included, and Redis' resident set.
pub(crate) fn measure_memory() -> Fallible<()> {
    println!("\n### {KEYS} keys of 16 B with values of {VALUE_BYTES} B: MB of memory\n");
    println!("| process | written once | and {OVERWRITES} times more |");
    println!("|---|---|---|");
    let mut figures = Vec::new();
    for mut peer in Peer::start_all(&[System::Raftkv, System::RedisMemory])? {
        fill(&peer, VALUE_BYTES, 0, KEYS)?;
        let once = settled_megabytes(&mut peer)?;
        for _ in 0..OVERWRITES {
            fill(&peer, VALUE_BYTES, 0, KEYS)?;
        }
        let again = settled_megabytes(&mut peer)?;
        peer.check_leader()?;
        let roles = if once.len() > 1 { &[", leader", ", follower"][..] } else { &[""] };
        for (role, (once, again)) in roles.iter().zip(once.iter().zip(&again)) {
            println!("| {}{role} | {once:.0} | {again:.0} |", peer.system.name());
        }
        figures.push((once[0], again[0]));
    }
    if let [leader, redis] = figures[..] {
        let (once, again) = (leader.0 / redis.0, leader.1 / redis.1);
        println!("| leader ÷ redis; target ≤ 1.00 when written once | {once:.2} | {again:.2} |");
    }
    Ok(())
}

/// Returns the megabytes of each process, the leader's first, once the followers have caught up and
/// free memory is returned to the OS.
fn settled_megabytes(peer: &mut Peer) -> Fallible<Vec<f64>> {
    /// Longer than a node takes to return freed memory.
    const IDLE: Duration = Duration::from_secs(4);
    let (applied, mut pids) = (peer.log_length(), vec![peer.server_pid()]);
    for node in peer.nodes().map(|(nodes, _)| &*nodes).unwrap_or_default() {
        wait_for("a follower to catch up", || {
            (node.status()?["applied_index"].as_u64() >= applied).then_some(())
        });
        pids.extend(Some(node.pid()).filter(|pid| *pid != pids[0]));
    }
    settle_all(peer)?;
    std::thread::sleep(IDLE);
    let field = if peer.system == System::Raftkv { "RssAnon" } else { "VmRSS" };
    let kib = |pid| kib_of(&format!("/proc/{pid}/status"), field);
    pids.into_iter().map(|pid| Ok(kib(pid)? as f64 * 1024.0 / 1e6)).collect()
}

/// Prints how long a node takes to start again with what it has, when the system still has its
/// files in memory.
pub(crate) fn measure_restart(gigabytes: f64, rounds: usize) -> Fallible<()> {
    let mut group = Group::start(gigabytes)?;
    println!("\n### A node is killed and started again\n");
    println!("| round | snapshot MB | log MB | until it has all it had | MB/s |");
    println!("|---|---|---|---|---|");
    for round in 1..=rounds {
        group.settle()?;
        let (snapshot, log) = (group.snapshot_bytes()?, group.log_bytes());
        let applied = group.number("applied_index");
        let follower = group.follower()?;
        follower.kill();
        read_all(&follower.data_dir)?;
        let started = Instant::now();
        follower.start();
        wait_for("the node to have all it had", || {
            let status = follower.status()?;
            (status["applied_index"].as_u64()? >= applied).then_some(())
        });
        let took = started.elapsed();
        println!(
            "| {round} | {:>11} | {:>6} | {:>21.2} s | {:>4.0} |",
            snapshot / 1_000_000,
            log / 1_000_000,
            took.as_secs_f64(),
            (snapshot + log) as f64 / 1e6 / took.as_secs_f64(),
        );
    }
    Ok(())
}

/// Has the system read all files below a directory.
fn read_all(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            read_all(&path)?;
        } else {
            io::copy(&mut fs::File::open(&path)?, &mut io::sink())?;
        }
    }
    Ok(())
}
