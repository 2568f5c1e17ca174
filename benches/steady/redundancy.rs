//! Time without redundancy: a follower restarts, and is replaced by an empty one, under writes.
//!
//! The peer is a Redis with two replicas, in which all three servers sync each write.

use std::time::Duration;

use raftkv_test_support::process::client::http_get;

use super::servers::{status_of, wait_until, wait_until_applied, wait_until_idle};
use crate::common::Fallible;
use crate::common::delays::Delays;
use crate::common::load::{Figures, Load, fill, measure, measure_during};
use crate::common::machine::describe;
use crate::common::peers::{Follower, Peer, Setup, System, THREE_NODES};
use crate::common::report::rounded;

const VALUE_BYTES: usize = 200;
const WRITES_PER_SECOND: f64 = 500.0;
const ROUND_TRIP: Duration = Duration::from_millis(1);

/// Returns a Markdown table, for data of this size.
pub(crate) fn measure_redundancy(gigabytes: f64) -> Fallible<String> {
    let keys = (gigabytes * 1e9) as u64 / VALUE_BYTES as u64;
    let [ours, theirs] = [System::Raftkv, System::RedisReplicated].map(|it| phases(it, keys));
    let mut table = format!(
        "| Phase | raftkv | Redis | ÷ Redis | p99 ms | Redis | Maximum ms | Redis |\n|---|{}\n",
        "--:|".repeat(7)
    );
    let labels =
        ["Baseline", "A follower restarts", "A follower is down", "A follower is replaced"];
    for ((label, (ours, our_s)), (theirs, their_s)) in labels.into_iter().zip(ours?).zip(theirs?) {
        let times = match our_s.zip(their_s) {
            Some((ours, theirs)) => format!(" {ours:.1} s | {theirs:.1} s | {:.2} ", ours / theirs),
            None => " | | ".to_owned(),
        };
        let waits = [ours.p99_ms, theirs.p99_ms, ours.max_ms, theirs.max_ms];
        table +=
            &format!("| {label} |{times}| {} |\n", waits.map(|it| format!("{it:.1}")).join(" | "));
    }
    let (machine, keys) = (describe()?, rounded(keys as f64));
    Ok(format!("{table}\nMeasured on {machine} The figures are from one run with {keys} keys.\n"))
}

/// Returns the clients' figures in each phase, and its seconds if it waits for the follower.
fn phases(system: System, keys: u64) -> Fallible<Vec<(Figures, Option<f64>)>> {
    let delays = Delays { round_trip: ROUND_TRIP, ..Delays::NONE };
    let mut peer = Peer::start(system, Setup { flags: &["--maxmemory=0"], delays, ..THREE_NODES })?;
    let load = Load { keys, value_bytes: VALUE_BYTES, ..Load::plain(Duration::from_secs(10)) };
    fill(&peer, load)?;
    wait_until_idle(&peer)?;
    let load = load.at_rate(WRITES_PER_SECOND);
    let mut phases = vec![(measure(&peer, load)?, None)];
    let (mut follower, set_aside) = (peer.take_follower()?, tempfile::tempdir()?);
    for is_empty in [false, true] {
        wait_until_idle(&peer)?;
        let index = peer.nodes().get(peer.leader).map(|leader| status_of(leader, "commit_index"));
        // Deleting the files would load the disk that the other servers share.
        follower.kill(is_empty.then(|| set_aside.path()))?;
        if is_empty {
            phases.push((measure(&peer, load)?, None));
        }
        let (figures, seconds) = measure_during(&peer, load, || match &mut follower {
            Follower::Raftkv(node) => {
                node.start();
                wait_until_applied(node, index.unwrap());
                wait_until("the follower to be ready", || {
                    Some(http_get(node.http, "/readyz").ok()?.0 == 200)
                });
            }
            Follower::Redis(replica) => {
                replica.start();
                // A restarted replica counts as done before it copies the primary again.
                let done = if is_empty { "master_link_status:up" } else { "\nloading:0" };
                wait_until("the replica to load", || Some(replica.info()?.contains(done)));
            }
        })?;
        phases.push((figures, Some(seconds)));
        if let Follower::Redis(replica) = &follower {
            wait_until("the replica to connect", || {
                Some(replica.info()?.contains("link_status:up"))
            });
        }
    }
    // Work that is left over from the fill must not raise the baseline.
    wait_until_idle(&peer)?;
    let again = measure(&peer, load)?;
    if again.p99_ms < phases[0].0.p99_ms {
        phases[0].0 = again;
    }
    Ok(phases)
}
