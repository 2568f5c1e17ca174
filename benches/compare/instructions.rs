//! User-space instructions and estimated cycles per request, from callgrind: the leader of three
//! nodes against one synced Redis. Timers are counted too, so a busy machine raises the figures.

use std::collections::HashMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::redis::Redis;
use raftkv_test_support::process::{Cluster, Host, free_port, wait_until};

use crate::common::Fallible;
use crate::common::machine::redis_server;
use crate::common::report::rounded;

const SCRIPT: &str = "local count = redis.call('INCR', KEYS[1]) \
    if count == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end return count";

/// The label, the number of requests, and the arguments of `redis-benchmark`.
const LOADS: [(&str, u32, &[&str]); 7] = [
    ("SET, pipeline of 16", 48_000, &["-t", "set", "-P", "16"]),
    ("SET, 50 clients", 10_000, &["-t", "set"]),
    ("SET, one client", 1_000, &["-t", "set", "-c", "1"]),
    ("GET, pipeline of 16", 48_000, &["-t", "get", "-P", "16"]),
    ("GET, 50 clients", 10_000, &["-t", "get"]),
    ("GET, one client", 1_000, &["-t", "get", "-c", "1"]),
    ("A rate limiter script", 5_000, &["EVAL", SCRIPT, "1", "limit:__rand_int__"]),
];

/// The first-level caches are small, to stand for the lines that each system call evicts.
const CACHES: &str =
    "--cache-sim=yes --branch-sim=yes --I1=8192,8,64 --D1=16384,8,64 --LL=1048576,16,64";
/// Cycles per event, in a profile's order: Ir Dr Dw I1mr D1mr D1mw ILmr DLmr DLmw Bc Bcm Bi Bim.
const WEIGHTS: [u8; 13] = [1, 0, 0, 10, 10, 10, 100, 100, 100, 0, 15, 0, 15];

pub(crate) fn compare() -> Fallible<()> {
    let mut cluster = Cluster::stopped_on_disk(3, &["--election-timeout-ms=5000"]);
    cluster.nodes[0].host = profiled_host(cluster.dir());
    cluster.nodes[0].host.enter.extend(CACHES.split(' ').map(str::to_owned));
    cluster.nodes[0].add_flag("--priority=9");
    cluster.start_all();
    wait_until("the measured node to lead", || cluster.leader() == 0);
    let ours = profiles(cluster.nodes[0].resp, cluster.nodes[0].pid(), cluster.dir())?;
    drop(cluster);

    let dir = tempfile::tempdir()?;
    let [program, arguments @ ..] = callgrind(dir.path());
    let mut command = Command::new(program);
    command.args(arguments).args(CACHES.split(' ')).arg(redis_server());
    let flags = ["--appendonly", "yes", "--appendfsync", "always"];
    let redis = Redis::launch(command, dir, free_port(), &flags);
    let theirs = profiles(redis.port, redis.process.0.id(), redis.dir.path())?;

    println!("\n| Load | Instructions | Redis | ÷ Redis | Estimated cycles | Redis | ÷ Redis |");
    println!("|---|{}", "---:|".repeat(6));
    let mut layers = String::new();
    for (((label, requests, _), ours), theirs) in LOADS.into_iter().zip(ours).zip(theirs) {
        let (requests, both) = (f64::from(requests), [totals(&ours)?, totals(&theirs)?]);
        let cells = |weights: &[u8]| {
            let [ours, theirs] = both.map(|counts| weighted_sum(counts, weights) / requests);
            format!("{} | {} | {:.2}", rounded(ours), rounded(theirs), ours / theirs)
        };
        println!("| {label} | {} | {} |", cells(&[1]), cells(&WEIGHTS));
        let crates = cycles_by_crate(&ours).into_iter().take(12);
        let crates = crates.map(|(name, cycles)| format!("{name} {:.0}", cycles / requests));
        layers += &format!("- {label}: {}\n", Vec::from_iter(crates).join(", "));
    }
    println!("\nThe leader's estimated cycles per request in its costliest crates:\n\n{layers}");
    Ok(())
}

fn totals(profile: &str) -> Fallible<&str> {
    Ok(profile.rsplit_once("\ntotals: ").ok_or("the profile has no total")?.1)
}

fn weighted_sum(counts: &str, weights: &[u8]) -> f64 {
    let counts = counts.split_whitespace().map(|count| count.parse::<f64>().unwrap());
    counts.zip(weights).map(|(count, weight)| count * f64::from(*weight)).sum()
}

/// Sums each function's own cycles under the first crate in its name, in descending order.
fn cycles_by_crate(profile: &str) -> Vec<(&str, f64)> {
    let (mut crates, mut cycles) = (HashMap::new(), HashMap::<&str, f64>::new());
    let (mut lines, mut current) = (profile.lines(), "");
    while let Some(line) = lines.next() {
        let (head, rest) = line.split_once(' ').unwrap_or((line, ""));
        if let Some((kind @ ("fn" | "cfn"), number)) = head.split_once('=') {
            let name = rest.split_once("::").and_then(|it| it.0.rsplit(['<', '&', ' ']).next());
            let name = *crates.entry(number).or_insert(name.unwrap_or("C code"));
            current = if kind == "fn" { name } else { current };
        } else if head.starts_with("calls=") {
            lines.next(); // The callee's cost.
        } else if head.starts_with(|c: char| c.is_ascii_digit() || "+-*".contains(c)) {
            *cycles.entry(current).or_default() += weighted_sum(rest, &WEIGHTS);
        }
    }
    let mut cycles = Vec::from_iter(cycles);
    cycles.sort_by(|a, b| b.1.total_cmp(&a.1));
    cycles
}

/// Runs a node under callgrind. That makes it a slow leader, which must not hand over. The setting
/// is a variable, because older programs would refuse the flag.
pub(crate) fn profiled_host(dir: &Path) -> Host {
    let variables = vec![("RAFTKV_KEEP_SLOW_LEADER".to_owned(), "true".to_owned())];
    Host { enter: callgrind(dir).into(), variables, ..Host::default() }
}

fn callgrind(dir: &Path) -> [String; 4] {
    let output = format!("--callgrind-out-file={}/profile", dir.display());
    ["valgrind", "--quiet", "--tool=callgrind", &output].map(str::to_owned)
}

fn profiles(port: u16, pid: u32, dir: &Path) -> Fallible<Vec<String>> {
    LOADS.iter().map(|load| profile(port, pid, dir, load.1, load.2)).collect()
}

/// A server's work per request.
#[derive(Clone, Copy)]
pub(crate) struct Work {
    pub(crate) instructions: f64,
    /// The calls of `writev`, with which a node sends a batch to a peer.
    pub(crate) peer_writes: f64,
}

/// Counts a server's work in one run of `redis-benchmark`.
pub(crate) fn count_load(
    port: u16,
    pid: u32,
    dir: &Path,
    requests: u32,
    arguments: &[&str],
) -> Fallible<Work> {
    let profile = profile(port, pid, dir, requests, arguments)?;
    let instructions = weighted_sum(totals(&profile)?, &[1]) / f64::from(requests);
    let peer_writes = count_calls(&profile, "writev").unwrap_or(0.0) / f64::from(requests);
    Ok(Work { instructions, peer_writes })
}

fn profile(port: u16, pid: u32, dir: &Path, requests: u32, arguments: &[&str]) -> Fallible<String> {
    // Otherwise callgrind would put every request into the slow log.
    Resp::connect(port)?.call(&["CONFIG", "SET", "slowlog-log-slower-than", "60000000"])?;
    let mut dumps = (1..u32::MAX).map(|number| dir.join(format!("profile.{number}")));
    let dump = dumps.find(|path| !path.exists()).ok_or("too many profiles")?;
    let control = |action| run(Command::new("callgrind_control").arg(action).arg(pid.to_string()));
    control("--zero")?;
    let common = format!("-h 127.0.0.1 -p {port} -n {requests} -r 1000 -d 64");
    run(Command::new("redis-benchmark").args(common.split(' ')).args(arguments))?;
    control("--dump")?;
    Ok(fs::read_to_string(dump)?)
}

fn count_calls(profile: &str, function: &str) -> Option<f64> {
    // A profile names a function once, and then refers to it as `(NUMBER)`.
    let (_, number) = profile.split_once(&format!(" {function}\n"))?.0.rsplit_once("fn=")?;
    let calls = |site: &str| site.split_once("calls=")?.1.split_once(' ')?.0.parse::<f64>().ok();
    profile.split(&format!("cfn={number}")).skip(1).map(calls).sum()
}

fn run(command: &mut Command) -> Fallible<()> {
    let output = command.output()?;
    if output.status.success() { Ok(()) } else { Err(format!("{command:?}: {output:?}").into()) }
}
