//! Failover benchmark: write downtime after kill -9 or SIGTERM of the leader.
//!
//! `cargo bench --bench failover [-- --rounds N]` (default 50). Three nodes with default settings
//! take writes. Each round stops and restarts the leader, and measures the longest gap between
//! acknowledged writes until that node has caught up. All acknowledged writes are verified at the
//! end.
//!
//! A second set of figures omits the rounds in which the noise probe saw a disk or CPU stall. The
//! nodes may have caused those stalls, so that set is only a best case.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod common;

use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use raftkv_test_support::process::load::{Load, Mix};
use raftkv_test_support::process::{Cluster, Node, wait_for};

use crate::common::noise_probe::{NoiseProbe, Span};

/// A way for a node to end.
type End = fn(&mut Node);

/// How often it is looked whether anything was acknowledged.
const SAMPLE: Duration = Duration::from_micros(200);
/// Writes are done again sooner.
const GAP_MAX: Duration = Duration::from_secs(30);

fn main() -> Result<(), Box<dyn Error>> {
    let rounds = rounds()?;
    let stop: End = |node| assert!(node.stop().success());
    let ways: [(&str, End); 2] = [("kill -9", Node::kill), ("SIGTERM", stop)];
    for (name, end) in ways {
        // Tests have smaller segments.
        let mut cluster = Cluster::start(3, &["--wal-segment-bytes", "67108864"]);
        let load = Load::start(&cluster, Mix::plain(8));
        load.wait_for_progress();
        let noise_probe = NoiseProbe::start()?;
        let gaps: Vec<Span> = (0..rounds).map(|_| round(&mut cluster, &load, end)).collect();
        let seen = noise_probe.stop()?;
        let ledger = load.stop();
        ledger.check(&cluster);
        cluster.assert_converged();
        let acknowledged = ledger.acknowledged();
        println!("{name:<8} {}; {acknowledged} acknowledged, none missing", sum_up(&gaps));
        let is_calm = |gap: &Span| !seen.standstills().any(|span| span.meets(gap));
        let calm: Vec<Span> = gaps.into_iter().filter(is_calm).collect();
        if !calm.is_empty() {
            println!("{:<8} {} while disk and CPU were there", "", sum_up(&calm));
        }
    }
    Ok(())
}

fn sum_up(gaps: &[Span]) -> String {
    let mut gaps: Vec<Duration> = gaps.iter().map(Span::length).collect();
    gaps.sort();
    let at = |share: usize| gaps[(gaps.len() * share / 100).min(gaps.len() - 1)].as_secs_f64();
    let [p50, p90, p99, max] = [50, 90, 99, 100].map(|share| at(share) * 1e3);
    format!(
        "{} times: p50 {p50:.0} ms, p90 {p90:.0} ms, p99 {p99:.0} ms, max {max:.0} ms without a write",
        gaps.len()
    )
}

/// Ends the leader, waits until writes have been done again, and brings it back.
fn round(cluster: &mut Cluster, load: &Load, end: End) -> Span {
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
fn longest_gap(load: &Load, is_over: &AtomicBool) -> Span {
    let (mut known, mut last) = (load.acknowledged(), Instant::now());
    let mut longest = Span { from: last, until: last };
    while !is_over.load(Ordering::Acquire) {
        std::thread::sleep(SAMPLE);
        let now = load.acknowledged();
        if now > known {
            let gap = Span { from: last, until: Instant::now() };
            if gap.length() > longest.length() {
                longest = gap;
            }
            (known, last) = (now, gap.until);
        }
        assert!(last.elapsed() < GAP_MAX, "no writes are done any more");
    }
    longest
}

fn rounds() -> Result<usize, Box<dyn Error>> {
    let mut rounds = 50;
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--rounds" => rounds = args.next().ok_or("--rounds needs a value")?.parse()?,
            "--bench" => {} // What cargo adds.
            _ => return Err(format!("unknown option {arg}; known: --rounds N").into()),
        }
    }
    Ok(rounds)
}
