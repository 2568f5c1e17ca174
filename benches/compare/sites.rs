//! A standby site: its cost in write latency, its lag, and the pause of a switch.
//!
//! A real standby has its own disks and cores. Here its data is on tmpfs, and it and the relay run
//! only on otherwise idle cores.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use raftkv_test_support::process::client::http_get;
use raftkv_test_support::process::sites::{NAMES, SITE_SIZE, Sites};
use raftkv_test_support::process::{DEFAULT_TIMEOUT, FORWARD, Node, Port};
use serde_json::Value as Json;

use super::options::Options;
use crate::common::Fallible;
use crate::common::load::{Load, measure, measure_during};
use crate::common::machine::output_of;
use crate::common::peers::{Peer, settle};
use crate::common::report::{Row, print_head, rounded};

const ROUND_TRIP: Duration = Duration::from_millis(80);
const MODERATE_RATE: f64 = 2_000.0;
/// Each round of latency is split into this many, so that both systems see the same noise.
const SLICES: u16 = 4;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(25);

pub(crate) fn compare(options: &Options) -> Fallible<()> {
    let tmpfs = tempfile::tempdir_in("/dev/shm")?;
    let peers = [start("with a standby", Some(tmpfs.path()))?, start("without", None)?];
    latency(&peers, options)?;
    lag(&peers, options.load())?;
    drop(peers);
    switches(options)
}

/// Starts the main site, and a standby if there is a directory for it.
fn start(name: &str, standby_dir: Option<&Path>) -> Fallible<Peer> {
    let dir = tempfile::tempdir()?;
    let with_idle_relay = spawn(|| {
        let thread = rustix::thread::gettid().as_raw_nonzero().to_string();
        output_of(Command::new("chrt").args(["--idle", "--pid", "0", &thread])).unwrap();
        Sites::stopped_in(dir, &[DEFAULT_TIMEOUT])
    });
    let mut sites = with_idle_relay.join().map_err(|_| "cannot start the relay")?;
    if let Some(dir) = standby_dir {
        for node in &mut sites.cluster.nodes[SITE_SIZE..] {
            std::fs::create_dir(dir.join(&node.id))?;
            symlink(dir.join(&node.id), &node.data_dir)?;
            node.host.enter = ["chrt", "--idle", "0"].map(String::from).into();
        }
    } else {
        sites.cluster.nodes.truncate(SITE_SIZE);
    }
    sites.start(ROUND_TRIP);
    Peer::of_cluster(name, sites.cluster)
}

fn latency(peers: &[Peer], options: &Options) -> Fallible<()> {
    let slices = if options.smoke { 1 } else { SLICES };
    let load = Load::plain(options.load().time / slices.into());
    let loads = [
        ("SET, 1 client".to_owned(), Load { connections: 1, ..load }),
        (format!("SET, {}/s", rounded(MODERATE_RATE)), Load { rate: Some(MODERATE_RATE), ..load }),
    ];
    print_head("Write latency, with the standby on tmpfs and at idle priority");
    let (rounds, mut rows) = (options.rounds.saturating_mul(slices), Vec::new());
    for (label, load) in loads {
        rows.push(Row::measure(&label, peers, rounds, |peer| measure(peer, load))?);
    }
    println!("\n| With a standby ÷ without | p50 | p99 |\n|---|--:|--:|");
    for row in rows {
        let (p50, p99) = (row.ratio(1, |it| it.p50_ms), row.ratio(1, |it| it.p99_ms));
        println!("| {} | {p50:.3} | {p99:.3} |", row.label);
    }
    Ok(())
}

fn lag(peers: &[Peer; 2], load: Load) -> Fallible<()> {
    let [with, without] = peers;
    let full = measure(without, Load { time: load.time * 2, ..load })?.per_second;
    settle(peers)?;
    let (leader, mut lags) = (&with.nodes()[with.leader], None);
    let half = Load { rate: Some(full / 2.0), ..load };
    let (figures, _) = measure_during(with, half, || lags = sample_lag(leader, load.time * 6))?;
    with.check_leader()?;
    let (measured, reported) = lags.ok_or("the leader did not report its standby")?;
    println!("\n### The standby's maximum lag\n");
    println!("| Full rate | Rate reached | From indexes | `lag_seconds` |\n|--:|--:|--:|--:|");
    let (full, reached) = (rounded(full), rounded(figures.per_second));
    println!("| {full}/s | {reached}/s | {measured:.3} s | {reported:.3} s |");
    Ok(())
}

/// Returns the slowest learner's maximum lag in seconds: an upper bound on the age of the oldest
/// commit that it has not acknowledged, and the figure in `/cluster/status`.
fn sample_lag(leader: &Node, time: Duration) -> Option<(f64, f64)> {
    let (started, mut commits) = (Instant::now(), Vec::new());
    let (mut measured, mut reported) = (Duration::ZERO, f64::NAN);
    while started.elapsed() < time {
        let (asked, status) = (Instant::now(), leader.status()?);
        commits.push((asked, status["commit_index"].as_u64()?));
        let (_, body) = http_get(leader.address(Port::Http), "/cluster/status").ok()?;
        let cluster: Json = serde_json::from_slice(&body).ok()?;
        for member in cluster["members"].as_array()?.iter().filter(|it| it["standby"] == true) {
            let peer = status["peers"].as_array()?.iter().find(|it| it["id"] == member["id"])?;
            let matched = peer["match_index"].as_u64()?;
            let covered = commits.iter().rfind(|(_, commit)| *commit <= matched);
            measured = measured.max(covered.map_or(started, |(at, _)| *at).elapsed());
            reported = reported.max(member["lag_seconds"].as_f64()?);
        }
        sleep(SAMPLE_INTERVAL);
    }
    Some((measured.as_secs_f64(), reported))
}

/// Both sites lead in turn, so both have the disk and the normal priority.
fn switches(options: &Options) -> Fallible<()> {
    let mut sites = Sites::stopped_in(tempfile::tempdir()?, &[FORWARD, DEFAULT_TIMEOUT]);
    sites.start(ROUND_TRIP);
    let peer = Peer::of_cluster("raftkv", sites.cluster)?;
    let (node, load) = (&peer.nodes()[peer.entry], Load { connections: 4, ..options.load() });
    println!("\n### Switches, with clients of a forwarding node in east\n");
    println!("| To | Command | Longest request | Errors |\n|---|--:|--:|--:|");
    for site in NAMES.iter().rev().cycle().take(usize::from(options.rounds) + 1) {
        let (figures, seconds) = measure_during(&peer, load, || node.admin("switch-site", site))?;
        println!("| {site} | {seconds:.2} s | {:.0} ms | {} |", figures.max_ms, figures.refused);
    }
    Ok(())
}
