//! Failover benchmark: write downtime after kill -9 or SIGTERM of the leader.
//!
//! `cargo bench --bench failover [-- --rounds N]` (default 50). Three nodes with default settings
//! take writes. Each round stops and restarts the leader, and measures the longest gap between
//! acknowledged writes until that node has caught up. All acknowledged writes are verified at the
//! end.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use raftkv_test_support::process::load::{Load, Mix};
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, Node, wait_for};

/// A way to stop a node.
type End = fn(&mut Node);

/// The interval at which acknowledgements are counted.
const SAMPLE: Duration = Duration::from_micros(200);
/// A longer gap fails the benchmark.
const GAP_MAX: Duration = Duration::from_secs(30);

/// Measures how long writes pause when the leader is stopped.
#[derive(Parser)]
struct Options {
    /// Number of failovers for each signal
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Passed by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() {
    let rounds = usize::from(Options::parse().rounds);
    let stop: End = |node| assert!(node.stop().success());
    for (name, end) in [("kill -9", Node::kill as End), ("SIGTERM", stop)] {
        // The harness would choose smaller segments than the default.
        let mut cluster =
            Cluster::stopped_on_disk(3, &["--wal-segment-bytes", "67108864", DEFAULT_TIMEOUT]);
        cluster.start_all();
        let load = Load::start(&cluster, Mix::plain(8));
        load.wait_for_progress();
        let mut gaps: Vec<_> = (0..rounds).map(|_| round(&mut cluster, &load, end)).collect();
        let ledger = load.stop();
        ledger.check(&cluster);
        cluster.assert_converged();
        gaps.sort();
        let [p50, p90, max] = [50, 90, 100].map(|at| gaps[(rounds * at / 100).min(rounds - 1)]);
        println!(
            "{name}, {rounds} times: writes paused for {p50:.0?} at p50, {p90:.0?} at p90 and at \
             most {max:.0?}; {} acknowledged, none missing",
            ledger.acknowledged()
        );
    }
}

/// Ends the leader, waits until writes have been done again, and brings it back.
fn round(cluster: &mut Cluster, load: &Load, end: End) -> Duration {
    let (leader, is_over) = (cluster.leader(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let watching = scope.spawn(|| longest_gap(load, &is_over));
        end(&mut cluster.nodes[leader]);
        load.wait_for_progress();
        cluster.nodes[leader].start();
        let last = |at: usize| cluster.nodes[at].status()?["applied_index"].as_u64();
        let reached = wait_for("the new leader", || last(cluster.leader()));
        wait_for("the node that was ended", || last(leader).filter(|last| *last >= reached));
        load.wait_for_progress();
        is_over.store(true, Ordering::Release);
        watching.join().unwrap()
    })
}

/// Returns the longest time without an acknowledged write until the round is over.
fn longest_gap(load: &Load, is_over: &AtomicBool) -> Duration {
    let (mut known, mut last) = (load.acknowledged(), Instant::now());
    let mut longest = Duration::ZERO;
    while !is_over.load(Ordering::Acquire) {
        std::thread::sleep(SAMPLE);
        let now = load.acknowledged();
        if now > known {
            longest = longest.max(last.elapsed());
            (known, last) = (now, Instant::now());
        }
        assert!(last.elapsed() < GAP_MAX, "writes have not resumed");
    }
    longest
}
