//! Backup and restore time compared with Redis' SAVE and load, and the memory that a backup adds.
//!
//! Both systems hold the same keys, and read their file from the page cache.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, Node, cli, program};

use super::servers::{save_and_load_redis, wait_for_keys, wait_until_idle};
use crate::common::Fallible;
use crate::common::load::{Load, fill};
use crate::common::machine::{memory_of, output_of};
use crate::common::peers::{Peer, Setup, System, THREE_NODES};
use crate::common::report::median;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

/// Prints one row for large values and one for small ones.
pub(crate) fn measure_backup(gigabytes: f64, rounds: u16) -> Fallible<()> {
    println!("\n### Backup and restore of {gigabytes} GB: medians of {rounds} rounds\n");
    println!(
        "| keys | value B | backup s | SAVE s | × | restore s | until serving s | load s | × | \
         most added memory MB |"
    );
    println!("|{}", "---:|".repeat(10));
    for value_bytes in [1_000, 64] {
        let keys = (gigabytes * 1e9) as u64 / (value_bytes as u64 + 16);
        let systems = [System::Raftkv, System::RedisMemory];
        let peers = Peer::start_all(&systems, Setup { nodes: 1, ..THREE_NODES })?;
        let load = Load { keys, value_bytes, ..Load::plain(Duration::ZERO) };
        peers.iter().try_for_each(|peer| fill(peer, load))?;
        let rounds: Vec<Round> =
            (0..rounds).map(|_| round(&peers[0], &peers[1], keys)).collect::<Fallible<_>>()?;
        let of = |figure: fn(&Round) -> f64| median(rounds.iter().map(figure));
        println!(
            "| {keys} | {value_bytes} | {:.2} | {:.2} | {:.2} | {:.2} | {:.2} | {:.2} | {:.2} | {:.0} |",
            of(|round| round.backup_s),
            of(|round| round.save_s),
            of(|round| round.backup_s / round.save_s),
            of(|round| round.restore_s),
            of(|round| round.serving_s),
            of(|round| round.load_s),
            of(|round| round.serving_s / round.load_s),
            rounds.iter().map(|round| round.added_bytes).fold(0.0, f64::max) / 1e6,
        );
    }
    Ok(())
}

struct Round {
    backup_s: f64,
    added_bytes: f64,
    restore_s: f64,
    /// The restore, plus the start of the restored node.
    serving_s: f64,
    save_s: f64,
    load_s: f64,
}

fn round(ours: &Peer, redis: &Peer, keys: u64) -> Fallible<Round> {
    wait_until_idle(ours)?;
    let mut restored = Cluster::stopped_on_disk(1, &[DEFAULT_TIMEOUT]);
    let file = restored.dir().join("backup");
    let (backup_s, added_bytes) = back_up(&ours.nodes()[0], &file)?;

    let node = &mut restored.nodes[0];
    let (file, dir) = (file.to_string_lossy(), node.data_dir.to_string_lossy());
    let started = Instant::now();
    cli(&["restore", &file, "--node-id", "A", "--data-dir", &dir])?;
    let restore_s = started.elapsed().as_secs_f64();
    node.start();
    wait_for_keys(node.resp, keys);
    let serving_s = started.elapsed().as_secs_f64();
    node.kill();

    let (save_s, load_s) = save_and_load_redis(redis, keys)?;
    Ok(Round { backup_s, added_bytes, restore_s, serving_s, save_s, load_s })
}

/// Returns the duration of a backup, and the largest growth of the node's anonymous memory.
fn back_up(node: &Node, file: &Path) -> Fallible<(f64, f64)> {
    let memory = || memory_of(node.pid(), "RssAnon");
    let (mut least, mut added, started) = (memory()?, 0.0_f64, Instant::now());
    let mut command = Command::new(program());
    command.arg("backup").arg(file).args(["--endpoint", &node.endpoint()]);
    let backup = std::thread::spawn(move || {
        output_of(&mut command).map(|_| started.elapsed()).map_err(|error| error.to_string())
    });
    while !backup.is_finished() {
        let bytes = memory()?;
        least = least.min(bytes);
        added = added.max(bytes - least);
        std::thread::sleep(SAMPLE_INTERVAL);
    }
    Ok((backup.join().unwrap()?.as_secs_f64(), added))
}
