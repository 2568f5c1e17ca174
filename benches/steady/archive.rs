//! Replay of the log archive: its speed against the writes', and its memory at several sizes.
//!
//! Pipelined clients overwrite the same keys, so the archive grows and the data does not.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use raftkv_test_support::process::program;

use super::servers::status_of;
use crate::common::Fallible;
use crate::common::load::{Load, fill};
use crate::common::machine::{files_below, memory_of};
use crate::common::peers::{Peer, Setup, System, THREE_NODES};
use crate::common::report::rounded;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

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
