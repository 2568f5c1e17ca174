//! Work that grows with the data, at several sizes: sustained overwrites, a snapshot and a new node
//! under writes, and a restart against Redis' load time.
//!
//! Values have 1,000 bytes, and clients overwrite them at random.

use std::fs::File;
use std::io;
use std::time::{Duration, Instant};

use super::servers::{
    disk_bytes, save, save_and_load_redis, status_of, wait_until, wait_until_applied,
    wait_until_idle,
};
use crate::common::Fallible;
use crate::common::load::{Figures, Load, fill, measure, measure_during};
use crate::common::machine::{describe, files_below};
use crate::common::peers::{Peer, Setup, System, THREE_NODES};
use crate::common::report::rounded;

const VALUE_BYTES: usize = 1_000;
/// Two passes write more than the longest log between two snapshots.
const OVERWRITES: u32 = 2;

/// Returns a Markdown table with a column for each size.
pub(crate) fn measure_scale(sizes: &[f64], nodes: usize) -> Fallible<String> {
    let columns = sizes.iter().map(|it| column(*it, nodes)).collect::<Fallible<Vec<_>>>()?;
    let mut table = String::new();
    for (at, (label, _)) in columns[0].iter().enumerate() {
        let cells: Vec<&str> = columns.iter().map(|column| &*column[at].1).collect();
        table += &format!("| {label} | {} |\n", cells.join(" | "));
        if at == 0 {
            table += &format!("|---|{}\n", "---:|".repeat(sizes.len()));
        }
    }
    Ok(format!(
        "{table}\nMeasured on {} The figures are from one run with `--nodes {nodes}`.\n",
        describe()?
    ))
}

/// Measures one size. Returns the label and the text of each cell, and prints them as they come.
fn column(gigabytes: f64, nodes: usize) -> Fallible<Vec<(&'static str, String)>> {
    let mut cells = Vec::new();
    let mut add = |label, text| {
        println!("{label}: {text}");
        cells.push((label, text));
    };
    add("Data", format!("{gigabytes} GB"));
    let keys = (gigabytes * 1e9) as u64 / VALUE_BYTES as u64;
    let load = Load { keys, value_bytes: VALUE_BYTES, ..Load::plain(Duration::from_secs(3)) };
    let setup = Setup { nodes, flags: &["--maxmemory=0"], ..THREE_NODES };
    let mut peer = Peer::start(System::Raftkv, setup)?;
    fill(&peer, load)?;

    let (bytes_per_second, amplification) = overwrite(&peer, load)?;
    add("Overwriting all keys twice", format!("{} MB/s", rounded(bytes_per_second / 1e6)));
    add("Disk bytes per byte of those values", format!("{amplification:.1}"));
    // This empties the log, so that no snapshot is due in the next measurement.
    peer.addresses.iter().for_each(|address| save(*address));
    wait_until_idle(&peer)?;
    let peak = measure(&peer, load)?;
    add("SET, 50 clients", writes(peak));
    let (figures, seconds) = snapshot(&peer, load)?;
    add("SET during a snapshot (`SAVE`)", writes(figures));
    add("Duration of that snapshot", format!("{seconds:.1} s"));
    let restart_s = restart(&mut peer)?;
    let (figures, seconds) = add_node(&mut peer, load.at_rate(peak.per_second / 2.0))?;
    add("Adding a node, at half the SET rate", format!("{seconds:.1} s"));
    add("SET meanwhile", writes(figures));
    add("Restart after `kill -9`", format!("{restart_s:.1} s"));
    drop(peer);

    let redis = Peer::start(System::RedisMemory, setup)?;
    fill(&redis, load)?;
    let (_, load_s) = save_and_load_redis(&redis, keys)?;
    add("Redis loads the same keys from an RDB file", format!("{load_s:.1} s"));
    Ok(cells)
}

fn writes(Figures { per_second, p99_ms, refused, .. }: Figures) -> String {
    let refused = if refused > 0 { format!(", {refused} refused") } else { String::new() };
    format!("{}/s, p99 {p99_ms:.1} ms{refused}", rounded(per_second))
}

/// Returns the bytes of values written per second, and the leader's disk bytes for each of them.
fn overwrite(peer: &Peer, load: Load) -> Fallible<(f64, f64)> {
    let (before, started) = (disk_bytes(peer)?, Instant::now());
    (0..OVERWRITES).try_for_each(|_| fill(peer, load))?;
    let bytes = load.keys as f64 * VALUE_BYTES as f64 * f64::from(OVERWRITES);
    Ok((bytes / started.elapsed().as_secs_f64(), (disk_bytes(peer)? - before) / bytes))
}

/// Measures writes while all nodes write a snapshot.
fn snapshot(peer: &Peer, load: Load) -> Fallible<(Figures, f64)> {
    wait_until_idle(peer)?;
    let addresses = &peer.addresses;
    measure_during(peer, load, || {
        std::thread::scope(|scope| {
            for address in addresses {
                scope.spawn(|| save(*address));
            }
        });
    })
}

/// Kills a node, and returns the seconds from its start until it has applied all that it had. Its
/// files are in the page cache.
fn restart(peer: &mut Peer) -> Fallible<f64> {
    wait_until_idle(peer)?;
    let at = (peer.leader + 1) % peer.addresses.len();
    let node = &mut peer.cluster().nodes[at];
    let applied = status_of(node, "applied_index");
    node.kill();
    for file in files_below(&node.data_dir)? {
        io::copy(&mut File::open(file)?, &mut io::sink())?;
    }
    let started = Instant::now();
    node.start();
    wait_until_applied(node, applied);
    Ok(started.elapsed().as_secs_f64())
}

/// Measures writes from the start of a new node until it is a healthy voter.
fn add_node(peer: &mut Peer, load: Load) -> Fallible<(Figures, f64)> {
    peer.check_leader()?;
    wait_until_idle(peer)?;
    let (leader, cluster) = (peer.leader, peer.cluster());
    let at = cluster.add_joiner(leader, &[]);
    let mut joiner = cluster.nodes.remove(at);
    measure_during(peer, load, || {
        joiner.start();
        wait_until("the new node to become a voter", || {
            let members = joiner.cluster_status()?.members;
            let own = members.into_iter().find(|member| member.id == joiner.id)?;
            Some(own.health == "healthy" && !own.awaits_promotion)
        });
    })
}
