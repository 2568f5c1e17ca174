//! Wake-up latency: the time from sending a push until a worker that waits in BRPOP has the job.
//!
//! The producer is connected to the leader, and the worker to the leader or a forwarding follower.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use raftkv_test_support::process::FORWARD;
use raftkv_test_support::process::client::Resp;

use super::options::Options;
use crate::common::Fallible;
use crate::common::load::{Figures, Meter};
use crate::common::peers::{Peer, Setup, System, THREE_NODES};
use crate::common::report::{Row, print_head};

pub(crate) fn compare(options: &Options) -> Fallible<()> {
    let mut systems = vec![System::Raftkv, System::Redis];
    systems.extend(std::env::var_os("RAFTKV_OTHER_PROGRAM").map(|_| System::OtherBuild));
    let peers = Peer::start_all(&systems, Setup { flags: &[FORWARD], ..THREE_NODES })?;
    print_head("From LPUSH to the reply of a waiting BRPOP");
    for (label, offset) in [("worker on the leader", 0), ("worker on a follower", 1)] {
        let measure = |peer: &Peer| measure(peer, offset, options.load().time);
        Row::measure(label, &peers, options.rounds, measure)?;
    }
    Ok(())
}

/// Measures with the worker on the node that is `offset` places after the leader.
fn measure(peer: &Peer, offset: usize, time: Duration) -> Fallible<Figures> {
    let address = peer.addresses[(peer.leader + offset) % peer.addresses.len()];
    let (mut worker, mut observer) = (Resp::connect(address)?, Resp::connect(address)?);
    let mut producer = Resp::connect(peer.address())?;
    let mut latencies_us = Histogram::<u64>::new(3)?;
    let (meter, started) = (Meter::start(peer)?, Instant::now());
    while started.elapsed() < time {
        worker.send(&["BRPOP", "jobs", "0"])?;
        while !observer.say("INFO clients").contains("blocked_clients:1") {}
        let sent = Instant::now();
        producer.send(&["LPUSH", "jobs", "job"])?;
        let reply = worker.receive()?.to_string();
        latencies_us.record(sent.elapsed().as_micros().try_into()?)?;
        if reply != "[jobs job]" {
            return Err(format!("the worker received {reply}").into());
        }
        producer.receive()?;
    }
    let [p50_ms, p99_ms] = [0.5, 0.99].map(|at| latencies_us.value_at_quantile(at) as f64 / 1e3);
    Ok(Figures { p50_ms, p99_ms, ..meter.figures(peer, latencies_us.len() as f64)? })
}
