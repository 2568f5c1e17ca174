//! Write amplification: the bytes that the leader writes to its disk for each byte of large values,
//! compared with a Redis that syncs each write and rewrites its log as it does by default.

use std::time::{Duration, Instant};

use super::servers::disk_bytes;
use crate::common::Fallible;
use crate::common::load::{Load, fill};
use crate::common::peers::{Peer, Setup, System, THREE_NODES};

const VALUE_BYTES: usize = 16 << 10;
const WRITES_OF_EACH_KEY: u32 = 10;

pub(crate) fn measure_disk(gigabytes: f64) -> Fallible<()> {
    let keys = (gigabytes * 1e9) as u64 / VALUE_BYTES as u64;
    let load = Load { keys, value_bytes: VALUE_BYTES, ..Load::plain(Duration::ZERO) };
    let bytes = (keys * VALUE_BYTES as u64) as f64 * f64::from(WRITES_OF_EACH_KEY);
    println!("\n### {gigabytes} GB of 16 KiB values, written {WRITES_OF_EACH_KEY} times\n");
    println!("| system | disk bytes per byte | MB/s of values |\n|---|--:|--:|");
    for system in [System::Raftkv, System::RedisReplicated] {
        let peer = Peer::start(system, Setup { flags: &["--maxmemory=0"], ..THREE_NODES })?;
        let (before, started) = (disk_bytes(&peer)?, Instant::now());
        (0..WRITES_OF_EACH_KEY).try_for_each(|_| fill(&peer, load))?;
        let rate = bytes / 1e6 / started.elapsed().as_secs_f64();
        println!("| {} | {:.2} | {rate:.0} |", peer.name, (disk_bytes(&peer)? - before) / bytes);
        peer.check_leader()?;
    }
    Ok(())
}
