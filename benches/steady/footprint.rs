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
/// The most log that a node keeps in memory when all its followers have it.
const LOG_IN_MEMORY_MAX: u64 = 128 << 20;

/// Prints how much memory the keys take.
pub(crate) fn measure_memory() -> Fallible<()> {
    println!("\n### {KEYS} keys of 16 B with values of {VALUE_BYTES} B: MB of memory\n");
    println!("| system | written once | and {OVERWRITES} times more |");
    println!("|---|---|---|");
    for mut peer in Peer::start_all(&[System::Raftkv, System::RedisMemory])? {
        fill(&peer, VALUE_BYTES, 0, KEYS)?;
        let once = memory_beside_log(&mut peer)?;
        for _ in 0..OVERWRITES {
            fill(&peer, VALUE_BYTES, 0, KEYS)?;
        }
        let again = memory_beside_log(&mut peer)?;
        println!("| {} | {once} | {again} |", peer.system.name());
    }
    Ok(())
}

/// Returns the megabytes of memory of the process that serves, without files, and without the log
/// that it keeps, which is bounded: what is left when it has given back all that it does not need.
fn memory_beside_log(peer: &mut Peer) -> Fallible<u64> {
    const STEP: Duration = Duration::from_millis(100);
    const TIMEOUT: Duration = Duration::from_secs(3);
    settle_all(peer)?;
    let status = format!("/proc/{}/status", peer.server_pid());
    let (mut least, mut since) = (u64::MAX, Instant::now());
    while since.elapsed() < TIMEOUT {
        let bytes = kib_of(&status, "RssAnon")? * 1024;
        if bytes < least {
            (least, since) = (bytes, Instant::now());
        }
        std::thread::sleep(STEP);
    }
    let log = peer.status().and_then(|status| status["log_bytes"].as_u64()).unwrap_or_default();
    Ok(least.saturating_sub(log.min(LOG_IN_MEMORY_MAX)) / 1_000_000)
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
