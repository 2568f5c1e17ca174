//! Soak test: raftkv repeats the phases with connection churn, and its resources must level off.
//!
//! A restart would hide a leak, so the first node runs throughout. A step that does not finish is
//! reported and the run continues, so that it can share a machine with other work.

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use raftkv_test_support::process::Node;
use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::generator::{Generator, Pace};
use raftkv_test_support::random::Random;

use super::client::Route;
use super::machines::{Machines, SERVERS};
use super::phases::{Operator, Phase, Servers};
use super::raftkv::Raftkv;
use super::record::COLUMNS;
use super::workload::{Settings, Workload};
use crate::Options;
use crate::common::Fallible;
use crate::common::machine::{field, files_below, memory_of};
use crate::common::report::median;

/// The node that is never restarted.
const SPARED: usize = 0;
/// Large sessions fill the log, so that snapshots and compaction are frequent even at a low rate.
const SESSION_BYTES: usize = 32 << 10;
const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);
const CHURN_INTERVAL: Duration = Duration::from_millis(200);
/// A shorter run cannot tell growth from warm-up.
const JUDGED_CYCLES_MIN: usize = 6;
/// A resource may grow by this factor, plus its allowance in [`RESOURCES`].
const GROWTH_MAX: f64 = 1.05;
/// Each resource with its allowance. The log is mapped, and grows by segments of 67 MB.
const RESOURCES: [(&str, f64); 6] = [
    ("RSS MB", 34.0),
    ("anonymous RSS MB", 2.0),
    ("descriptors", 3.0),
    ("threads", 2.0),
    ("files", 1.0),
    ("file MB", 68.0),
];

/// A node's use of each of the [`RESOURCES`].
type Usage = [f64; RESOURCES.len()];

/// Observations at the end of each phase.
#[derive(Default)]
struct History {
    usage: [Vec<Usage>; SERVERS],
    cycles: usize,
    unfinished_steps: usize,
    /// The phases at whose end the spared node was the leader.
    phases_led: usize,
    /// The phases in which the spared node's snapshot changed, and its latest snapshot.
    phases_with_snapshot: usize,
    snapshot_index: u64,
}

pub(crate) fn run(options: &Options, time: Duration) -> Fallible<()> {
    let machines = Machines::new()?;
    let mut raftkv = Raftkv::launch(&machines)?;
    println!("Data and logs are in {}", raftkv.cluster.dir().display());
    let result = soak(&mut raftkv, &machines, options, time);
    raftkv.keep_on_error(result)
}

fn soak(
    raftkv: &mut Raftkv,
    machines: &Machines,
    options: &Options,
    time: Duration,
) -> Fallible<()> {
    raftkv.await_health()?;
    let (servers, network_delays) = (raftkv.addresses().servers, machines.network_delays.clone());
    let route =
        Route { servers, proxy: None, discovery: None, network_delays, timeout: CLIENT_TIMEOUT };
    let (rate, keys) = (options.rate(), options.keys());
    let settings = Settings { rate, keys, session_bytes: SESSION_BYTES, reconnects: Some(20) };
    settings.preload(&route)?;
    let (mut workload, churn) = (Workload::start(&route, settings), start_churn(servers));
    println!("{rate} requests a second. For each node: {}", RESOURCES.map(|it| it.0).join(", "));

    let time_scale = options.time_scale();
    let mut operator = Operator { servers: raftkv, machines, time_scale, spared: Some(SPARED) };
    let (started, mut history) = (Instant::now(), History::default());
    for phase in Phase::ALL.into_iter().cycle().take_while(|_| started.elapsed() < time) {
        let ends_leader = matches!(phase, Phase::RollingRestart | Phase::Kill);
        let leader = if ends_leader { 1 + history.cycles % 2 } else { SPARED };
        workload.record().begin(phase);
        let transfer = operator.servers.transfer_leadership(leader);
        let steps = [transfer, operator.run(phase).map(drop), workload.audit_jobs()];
        for error in steps.into_iter().filter_map(Result::err) {
            history.unfinished_steps += 1;
            println!("{:.0?}, {}: unfinished step: {error}", started.elapsed(), phase.name());
        }
        operator.servers.check_processes()?;
        check_invariants(&workload)?;
        history.observe(&operator.servers.cluster.nodes);
        if phase == Phase::Kill {
            history.cycles += 1;
            let recent = std::mem::take(&mut workload.record().recent).summary();
            let (cycle, minutes) = (history.cycles, started.elapsed().as_secs_f64() / 60.0);
            println!("cycle {cycle}, {minutes:.1} min: {recent}; {}", history.latest_usage());
        }
    }
    churn.stop();
    let audit = workload.finish();
    println!("\n| Phase | {COLUMNS} |\n|---|{}", "--:|".repeat(7));
    for (phase, tally) in &workload.record().phases {
        println!("| {} | {} |", phase.name(), tally.cells());
    }
    println!("\n{}", workload.record().summary());
    let growth = history.judge();
    operator.servers.check_processes().and(check_invariants(&workload)).and(audit).and(growth)
}

fn check_invariants(workload: &Workload) -> Fallible<()> {
    match workload.record().violations {
        0 => Ok(()),
        count => Err(format!("{count} violations of an invariant").into()),
    }
}

/// Opens connections that leave state in a node, and closes each without ending that state.
fn start_churn(servers: [SocketAddr; SERVERS]) -> Generator {
    Generator::start(1, Pace::Closed(CHURN_INTERVAL), |_| {
        let (mut random, mut open) = (Random::for_part(0, "churn"), None);
        move |_| {
            let name = format!("churn:{}", random.next());
            let requests = [
                format!("BLPOP {name} 0\r\n"),
                format!("SUBSCRIBE {name}\r\n"),
                format!("WATCH {name}\r\nMULTI\r\nSET {name} 1\r\n"),
                format!("*3\r\n$3\r\nSET\r\n${}\r\n{name}\r\n$1000\r\nhalf", name.len()),
            ];
            if let Ok(resp) = Resp::connect_within(random.pick(&servers), CLIENT_TIMEOUT) {
                // The node may be down.
                let _ = open.insert(resp).send_raw(requests[random.below(4)].as_bytes());
            }
            0
        }
    })
}

fn usage_of(node: &Node) -> Fallible<Usage> {
    let (pid, files) = (node.pid(), files_below(&node.data_dir)?);
    // The node may delete a file meanwhile.
    let bytes: u64 = files.iter().flat_map(|file| file.metadata()).map(|it| it.len()).sum();
    Ok([
        memory_of(pid, "VmRSS")? / 1e6,
        memory_of(pid, "RssAnon")? / 1e6,
        fs::read_dir(format!("/proc/{pid}/fd"))?.count() as f64,
        field(&format!("/proc/{pid}/status"), "Threads")?.parse()?,
        files.len() as f64,
        bytes as f64 / 1e6,
    ])
}

impl History {
    fn observe(&mut self, nodes: &[Node]) {
        for (samples, node) in self.usage.iter_mut().zip(nodes) {
            samples.extend(usage_of(node).ok());
        }
        if let Some(status) = nodes[SPARED].status() {
            let index = status["snapshot_index"].as_u64().unwrap_or_default();
            self.phases_led += usize::from(status["role"] == "leader");
            self.phases_with_snapshot += usize::from(index != self.snapshot_index);
            self.snapshot_index = index;
        }
    }

    /// Returns each node's medians over the last cycle.
    fn latest_usage(&self) -> String {
        let nodes = ('A'..).zip(&self.usage).map(|(id, samples)| {
            let cycle = &samples[samples.len().saturating_sub(Phase::ALL.len())..];
            let medians = (0..RESOURCES.len()).map(|at| median(cycle.iter().map(|it| it[at])));
            format!("{id} {}", medians.map(|it| format!("{it:.0}")).collect::<Vec<_>>().join(" "))
        });
        nodes.collect::<Vec<_>>().join("; ")
    }

    /// Prints each resource's medians in the thirds of the run. Fails if the last third is clearly
    /// above the second. The first is the warm-up.
    fn judge(&self) -> Fallible<()> {
        let Self { cycles, unfinished_steps, phases_led, phases_with_snapshot, .. } = self;
        println!(
            "{cycles} cycles, {unfinished_steps} unfinished steps. Node A was never restarted. Of {} \
             phases, it led at the end of {phases_led}, and took a snapshot in {phases_with_snapshot}.",
            self.usage[SPARED].len()
        );
        println!("\n| Node | Resource | First third | Second | Last | Maximum | Levels off |");
        println!("|---|---|--:|--:|--:|--:|---|");
        let mut growing = Vec::new();
        for (id, samples) in ('A'..).zip(&self.usage) {
            for (at, (name, allowance)) in RESOURCES.into_iter().enumerate() {
                let values: Vec<_> = samples.iter().map(|usage| usage[at]).collect();
                let third =
                    |part: usize| &values[values.len() * part / 3..values.len() * (part + 1) / 3];
                let [first, second, last] = [0, 1, 2].map(|it| median(third(it).iter().copied()));
                let max = values.iter().copied().fold(0.0, f64::max);
                let verdict = if *cycles < JUDGED_CYCLES_MIN {
                    "too short to tell"
                } else if last <= second * GROWTH_MAX + allowance {
                    "yes"
                } else {
                    growing.push(format!("{name} of node {id}"));
                    "no"
                };
                println!(
                    "| {id} | {name} | {first:.0} | {second:.0} | {last:.0} | {max:.0} | {verdict} |"
                );
            }
        }
        if growing.is_empty() {
            Ok(())
        } else {
            Err(format!("still growing: {}", growing.join(", ")).into())
        }
    }
}
