//! Overload tests: floods one node of three while measuring the latency of other clients.
//!
//! ```text
//! cargo test --test system -- floods --full [--timed] [--only NAME]
//! ```
//!
//! A flood must reach its minimum volume, cause no election, and keep every node within a fixed
//! memory bound. Incomplete requests must approach the client buffer limit
//! (`docs/reference/limits.md`) and then be rejected.
//!
//! The other clients' p99 latency is always reported. With `--timed`, which needs an idle machine,
//! it must stay within three times its value before the flood, or 5 ms. Floods of ordinary
//! requests and of incomplete ones are exempt, because they cost as much as the measured load.
//!
//! The short form may share the machine, so it runs small, short floods and checks only that
//! traffic is sent, memory stays bounded and the other clients are answered.

mod attack;
mod cases;
mod foreground;
mod http2;

use std::process::ExitCode;
use std::time::Duration;

use raftkv_test_support::command_line::{self, Parser};
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, Host, wait_for};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use cases::{ALL, Flood, Scale};
use foreground::{Foreground, Measured};

/// A p99 latency up to this is always accepted. When the flood shares two cores with the nodes and
/// the scheduler's tick is 4 ms, p99 is this high even if the flood targets another process.
const FLOOR: Duration = Duration::from_millis(5);
/// The factor by which p99 latency may exceed its value before the flood.
const FACTOR: u32 = 3;
/// Memory bound for a flooded node, in MiB.
const MEMORY_MIB: u64 = 512;

const FULL: Scale = Scale { idle: 10_000, many: 500, few: 8 };
const SHORT: Scale = Scale { idle: 300, many: 50, few: 2 };

struct Arguments {
    is_full: bool,
    /// Whether excessive p99 latency fails the test. This needs an otherwise idle machine.
    is_timed: bool,
    only: Option<&'static str>,
}

const USAGE: &str = "\
usage: cargo test --test system -- floods [OPTIONS]

  --full                run the floods at full size
  --timed               fail if p99 latency rises too much (needs an idle machine)
  --only NAME           run one flood
";

fn arguments() -> Result<Option<Arguments>, String> {
    let mut arguments = Arguments { is_full: false, is_timed: false, only: None };
    let names = ALL.map(|flood| flood.name);
    let mut words = Parser::new("floods", format!("{USAGE}\nfloods: {}", names.join(", ")));
    while let Some(word) = words.next() {
        match word.as_str() {
            "--full" => arguments.is_full = true,
            "--timed" => arguments.is_timed = true,
            "--only" => arguments.only = Some(words.choice(&word, &names)?),
            word if !words.libtest_argument(word)? => return Ok(None),
            _ => {}
        }
    }
    Ok(Some(arguments))
}

pub(crate) fn main() -> ExitCode {
    command_line::run(arguments(), flood)
}

fn flood(arguments: Arguments) -> ExitCode {
    raise_open_files();
    let mut failures = Vec::new();
    println!("{HEAD}");
    for flood in &ALL {
        if arguments.only.is_none_or(|only| only == flood.name)
            && let Err(failure) = run(flood, &arguments)
        {
            failures.push(format!("FAILED {}: {failure}", flood.name));
        }
    }
    failures.iter().for_each(|failure| println!("{failure}"));
    if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

const HEAD: &str = "\
| flood | sent | p50 before | p99 before | p50 during | p99 during | worst | MiB |
|---|---|---|---|---|---|---|---|";

/// Raises the descriptor limit, because this process holds the client end of up to 10,000
/// connections.
fn raise_open_files() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
}

/// Runs one flood against a new cluster, so that it cannot affect the next one.
fn run(flood: &Flood, arguments: &Arguments) -> Result<(), String> {
    let is_full = arguments.is_full;
    let (scale, time) =
        if is_full { (FULL, Duration::from_secs(3)) } else { (SHORT, Duration::from_millis(500)) };
    let mut cluster = Cluster::on(vec![host(); 3], directory());
    cluster.connect_directly(&[DEFAULT_TIMEOUT]);
    cluster.start_all();
    let leader = cluster.leader();
    let foreground = Foreground::start(cluster.nodes[leader].resp);
    // Warm up first, because the first requests pay one-time setup costs.
    foreground.measure(Duration::from_millis(500))?;
    let before = foreground.measure(time)?;
    let term = term(&cluster, leader)?;
    let attack = (flood.start)(&cluster, leader, scale)?;
    let during = foreground.measure(time);
    attack.hurry();
    let least = if is_full { flood.least } else { 1 };
    let is_held = is_full && flood.held_mib > 0;
    wait_for("the flood to reach its minimum volume", || {
        (attack.sent() >= least && (!is_held || attack.refused() > 0)).then_some(())
    });
    let memory = (0..3).map(|at| memory_mib(&cluster, at)).max().unwrap_or(0);
    let (sent, refused) = (attack.sent(), attack.refused());
    drop(attack);
    let elections = self::term(&cluster, leader)? - term;
    for node in &cluster.nodes {
        if node.log().contains("panicked") {
            return Err(format!("{} panicked: {}", node.id, node.log()));
        }
    }
    if elections > 0 && is_full {
        return Err(format!("{elections} elections"));
    }
    // On a busy machine, a short run may have an election that the flood did not cause. Its
    // measurement is then ignored.
    let during = if elections > 0 { None } else { Some(during?) };
    if let Some(during) = &during {
        report(flood, sent, &before, during, memory);
    }
    if is_held {
        println!("{}: {refused} rejected at the client buffer limit", flood.name);
        if memory < flood.held_mib * 3 / 4 {
            return Err(format!("refused when a node held {memory} MiB, far below the limit"));
        }
    }
    let memory_max = MEMORY_MIB + flood.held_mib;
    if memory > memory_max {
        return Err(format!("a node held {memory} MiB, and may hold {memory_max}"));
    }
    let most = FLOOR.max(before.p99 * FACTOR);
    match during {
        Some(during) if arguments.is_timed && flood.is_cheap && during.p99 > most => {
            Err(format!("p99 {:?}, more than {most:?}", during.p99))
        }
        _ => Ok(()),
    }
}

/// Runs the nodes at a higher CPU priority. A real flood uses other machines' CPUs, but here it
/// shares a few cores with the nodes. Without the privilege, `nice` prints a warning and continues.
fn host() -> Host {
    let enter = ["nice", "-n", "-10"].map(ToOwned::to_owned).to_vec();
    Host { enter, ..Host::default() }
}

/// Returns a directory on tmpfs if possible, so that other programs' disk I/O does not affect the
/// measurement.
fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap_or_else(|_| tempfile::tempdir().unwrap())
}

fn report(flood: &Flood, sent: u64, before: &Measured, during: &Measured, mib: u64) {
    let ms = |time: Duration| format!("{:.1} ms", time.as_secs_f64() * 1e3);
    println!(
        "| {} | {sent} | {} | {} | {} | {} | {} | {mib} |",
        flood.name,
        ms(before.p50),
        ms(before.p99),
        ms(during.p50),
        ms(during.p99),
        ms(during.worst),
    );
}

fn term(cluster: &Cluster, at: usize) -> Result<u64, String> {
    let status = cluster.nodes[at].status().ok_or("the leader does not answer")?;
    status["term"].as_u64().ok_or_else(|| format!("{status}"))
}

/// Returns the peak resident memory of a node's process.
fn memory_mib(cluster: &Cluster, at: usize) -> u64 {
    let pid = cluster.nodes[at].pid();
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1024
}
