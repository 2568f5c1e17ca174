//! User-space instructions per request, counted by callgrind: the leader of three nodes against one
//! Redis that syncs every write. Timers are counted too, so a busy machine raises the figures.

use std::fs;
use std::path::Path;
use std::process::Command;

use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::redis::Redis;
use raftkv_test_support::process::{Cluster, free_port, wait_until};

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

pub(crate) fn compare() -> Fallible<()> {
    let mut cluster = Cluster::stopped_on_disk(3, &["--election-timeout-ms=5000"]);
    cluster.nodes[0].host.enter = callgrind(cluster.dir()).into();
    cluster.nodes[0].add_flag("--priority=9");
    cluster.start_all();
    wait_until("the measured node to lead", || cluster.leader() == 0);
    let ours = count(cluster.nodes[0].resp, cluster.nodes[0].pid(), cluster.dir())?;
    drop(cluster);

    let dir = tempfile::tempdir()?;
    let [program, arguments @ ..] = callgrind(dir.path());
    let mut command = Command::new(program);
    command.args(arguments).arg(redis_server());
    let flags = ["--appendonly", "yes", "--appendfsync", "always"];
    let redis = Redis::launch(command, dir, free_port(), &flags);
    let theirs = count(redis.port, redis.process.0.id(), redis.dir.path())?;

    println!("\n### Instructions per request\n");
    println!("| Load | raftkv | Redis | ÷ Redis |\n|---|---:|---:|---:|");
    for (((label, ..), ours), theirs) in LOADS.iter().zip(ours).zip(theirs) {
        println!("| {label} | {} | {} | {:.2} |", rounded(ours), rounded(theirs), ours / theirs);
    }
    Ok(())
}

pub(crate) fn callgrind(dir: &Path) -> [String; 4] {
    let output = format!("--callgrind-out-file={}/profile", dir.display());
    ["valgrind", "--quiet", "--tool=callgrind", &output].map(str::to_owned)
}

/// Returns a server's instructions per request under each load.
fn count(port: u16, pid: u32, dir: &Path) -> Fallible<Vec<f64>> {
    LOADS.iter().map(|load| Ok(count_load(port, pid, dir, load.1, load.2)?.instructions)).collect()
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
    // Otherwise callgrind would put every request into the slow log.
    Resp::connect(port)?.call(&["CONFIG", "SET", "slowlog-log-slower-than", "60000000"])?;
    let mut dumps = (1..u32::MAX).map(|number| dir.join(format!("profile.{number}")));
    let dump = dumps.find(|path| !path.exists()).ok_or("too many profiles")?;
    let control = |action| run(Command::new("callgrind_control").arg(action).arg(pid.to_string()));
    control("--zero")?;
    let common = format!("-h 127.0.0.1 -p {port} -n {requests} -r 1000 -d 64");
    run(Command::new("redis-benchmark").args(common.split(' ')).args(arguments))?;
    control("--dump")?;
    let profile = fs::read_to_string(dump)?;
    let total = profile.lines().find_map(|line| line.strip_prefix("totals: "));
    let total: f64 = total.ok_or("the profile has no total")?.parse()?;
    let counts = [total, count_calls(&profile, "writev").unwrap_or(0.0)];
    let [instructions, peer_writes] = counts.map(|count| count / f64::from(requests));
    Ok(Work { instructions, peer_writes })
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
