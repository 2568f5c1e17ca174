//! The serial cost of a request: the CPU time of the leader's Raft thread, by I/O thread count.
//!
//! That time bounds a group's throughput on any number of cores, and a small machine can measure
//! it. The baseline is `RAFTKV_OTHER_PROGRAM` if it is set, or else this build on a single thread.

use raftkv_test_support::process::Host;

use super::options::Options;
use super::tables::{KEYS, KINDS, VALUE_BYTES, plain};
use crate::common::Fallible;
use crate::common::load::{Load, fill, measure};
use crate::common::peers::{Peer, System, settle};
use crate::common::report::{Figures, Ratio, Row, Table};

const TARGET: Ratio = Ratio::CpuAtMost { raft_thread: 0.35, total: 1.25 };

pub(crate) fn table(options: &Options) -> Fallible<Table> {
    let mut counts = options.io_threads.clone();
    let (base, baseline) = if System::RaftkvOther.version()?.is_some() {
        (System::RaftkvOther.name(), start(System::RaftkvOther, 1)?)
    } else {
        counts.retain(|count| *count > 1);
        ("raftkv, single thread", start(System::Raftkv, 1)?)
    };
    let mut peers = vec![baseline];
    for count in &counts {
        peers.push(start(System::Raftkv, *count)?);
    }
    let mut rows = Vec::new();
    for (kind, reads_percent) in KINDS {
        for pipeline in [1, 16] {
            eprintln!("io-threads: {kind} -P {pipeline}");
            let load = Load { reads_percent, pipeline, ..plain(options.seconds) };
            let runs = measure_rounds(&peers, &load, options.rounds())?;
            for (count, own) in counts.iter().zip(&runs[1..]) {
                let mut row = Row::new(format!("{kind} -P {pipeline}, --io-threads {count}"));
                (row.base, row.target) = (Some(base), (*count > 1).then_some(TARGET));
                row.shows_raft_thread = true;
                for (baseline, own) in runs[0].iter().zip(own) {
                    row.add(base, *baseline);
                    row.add(System::Raftkv.name(), *own);
                }
                rows.push(row);
            }
        }
    }
    let title = format!(
        "I/O threads: 50 connections, values of {VALUE_BYTES} B; CPU time of all three nodes, and \
         of the leader's Raft thread"
    );
    Ok(Table { name: "io-threads", title, axis: None, rows })
}

/// Starts and fills a cluster. Unlike the flag, the variable is harmless to an older build.
fn start(system: System, io_threads: u16) -> Fallible<Peer> {
    let variables = vec![("RAFTKV_IO_THREADS".to_owned(), io_threads.to_string())];
    let peer = Peer::start_on(&Host { variables, ..Host::default() }, system, 3)?;
    let peer = peer.ok_or("the program is not installed")?;
    fill(&peer, VALUE_BYTES, 0, KEYS)?;
    Ok(peer)
}

/// Returns each peer's figures for each round. The order of the peers rotates between rounds.
fn measure_rounds(peers: &[Peer], load: &Load, rounds: usize) -> Fallible<Vec<Vec<Figures>>> {
    let mut runs = vec![Vec::new(); peers.len()];
    for round in 0..rounds {
        for at in (0..peers.len()).map(|at| (at + round) % peers.len()) {
            settle(peers)?;
            runs[at].push(measure(&peers[at], load)?);
            peers[at].check_leader()?;
        }
    }
    Ok(runs)
}
