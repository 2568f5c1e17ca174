//! The log archive: the speed and memory of a replay, and the writes that are lost with all disks.
//!
//! Clients overwrite the same keys, so the archive grows and the data does not.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, program};

use super::servers::status_of;
use crate::common::Fallible;
use crate::common::load::{Load, fill, measure};
use crate::common::machine::{files_below, memory_of};
use crate::common::peers::{Peer, Setup, System, THREE_NODES};
use crate::common::report::rounded;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
const LOSS_ROUNDS: u32 = 10;

/// Prints one row for each size of the written keys and values.
pub(crate) fn measure_replay(sizes: &[f64]) -> Fallible<()> {
    println!("\n| Written | Stored log | Accepted | Replayed | Ratio | Restore's peak RSS |");
    println!("|{}", "---:|".repeat(6));
    for gigabytes in sizes {
        let (dir, load) = (tempfile::tempdir()?, Load::plain(Duration::ZERO));
        let archive = dir.path().join("archive");
        let flag = format!("--archive={}", archive.display());
        let mut peer = Peer::start(System::Raftkv, Setup { flags: &[&flag], ..THREE_NODES })?;
        let passes = (gigabytes * 1e9 / (load.keys * (load.value_bytes as u64 + 16)) as f64).ceil();
        let started = Instant::now();
        (0..passes as u64).try_for_each(|_| fill(&peer, load))?;
        let (accepted_s, leader) = (started.elapsed().as_secs_f64(), peer.leader);
        let last = status_of(&peer.nodes()[leader], "commit_index");
        // A stopping node uploads its last entries.
        peer.cluster().nodes[leader].stop();
        drop(peer);

        let log_bytes = keep_first_base(&archive)?;
        let (replayed_s, memory) = restore(&archive, last, &dir.path().join("restored"))?;
        let rate = |seconds: f64| rounded(passes * load.keys as f64 / seconds);
        println!(
            "| {gigabytes} GB | {:.0} MB | {}/s | {}/s | {:.1} | {:.0} MB |",
            log_bytes as f64 / 1e6,
            rate(accepted_s),
            rate(replayed_s),
            accepted_s / replayed_s,
            memory / 1e6
        );
    }
    Ok(())
}

/// Kills all nodes under load, at moments spread over the upload interval, and restores.
pub(crate) fn measure_loss() -> Fallible<()> {
    let load_time = |round| Duration::from_secs(2) + Duration::from_secs(1) * round / LOSS_ROUNDS;
    let rounds = (0..LOSS_ROUNDS).map(|round| lost_seconds(load_time(round)));
    let mut lost = rounds.collect::<Fallible<Vec<_>>>()?;
    lost.sort_by(f64::total_cmp);
    let (median, worst) = (lost[lost.len() / 2], lost[lost.len() - 1]);
    println!("\nWrites lost with all disks: a median of {median:.2} s, and at most {worst:.2} s");
    Ok(())
}

/// Returns the time from the first acknowledged write that a restore lacks to the last one.
fn lost_seconds(load_time: Duration) -> Fallible<f64> {
    let dir = tempfile::tempdir()?;
    let flag = format!("--archive={}", dir.path().display());
    let mut peer = Peer::start(System::Raftkv, Setup { flags: &[&flag], ..THREE_NODES })?;
    let mut client = Resp::connect(peer.address())?;
    let counter = std::thread::spawn(move || {
        let increment = || client.call(&["INCR", "acknowledged"]).ok().filter(|it| !it.is_error());
        Vec::from_iter(std::iter::from_fn(increment).map(|_| Instant::now()))
    });
    measure(&peer, Load::plain(load_time))?;
    peer.cluster().kill_all();
    let acknowledged = counter.join().map_err(|_| "the counting client panicked")?;

    let mut restored = Cluster::stopped_on_disk(1, &[DEFAULT_TIMEOUT]);
    restored.nodes[0].restore(dir.path())?;
    restored.start_all();
    let kept: usize = restored.run("GET acknowledged").text().unwrap_or("0").parse()?;
    let lost = acknowledged.get(kept).zip(acknowledged.last());
    Ok(lost.map_or(0.0, |(first, last)| (*last - *first).as_secs_f64()))
}

/// Deletes the later bases, so that a restore replays the whole log. Returns the size of that log.
fn keep_first_base(archive: &Path) -> Fallible<u64> {
    let is_base = |file: &Path| file.parent().is_some_and(|dir| dir.ends_with("base"));
    let (mut bases, log): (Vec<_>, Vec<_>) =
        files_below(archive)?.into_iter().partition(|file| is_base(file));
    bases.sort();
    bases.iter().skip(1).try_for_each(std::fs::remove_file)?;
    log.iter().map(|file| Ok(file.metadata()?.len())).sum()
}

/// Returns the duration and the peak memory of a restore.
fn restore(archive: &Path, index: u64, dir: &Path) -> Fallible<(f64, f64)> {
    let (mut command, started, mut memory) = (Command::new(program()), Instant::now(), 0.0);
    command.arg("restore").arg(archive).args(["--node-id=A", &format!("--to-index={index}")]);
    let mut child = command.arg("--data-dir").arg(dir).stdout(Stdio::null()).spawn()?;
    loop {
        match child.try_wait()? {
            Some(status) if status.success() => {
                return Ok((started.elapsed().as_secs_f64(), memory));
            }
            Some(status) => return Err(format!("the restore failed: {status}").into()),
            None => memory = memory_of(child.id(), "VmHWM").unwrap_or(memory),
        }
        std::thread::sleep(SAMPLE_INTERVAL);
    }
}
