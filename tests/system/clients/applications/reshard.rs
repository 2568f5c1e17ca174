//! Online resharding from one shard to three and then two, under clients that never restart.
//!
//! The cluster clients of redis-py and ioredis share counters, whose history must be linearizable.
//! BullMQ must run every job once. Leaders of both deployments are killed during the copy and at
//! the switch. The clients are given only one address, and must outlive both old deployments.

use std::fs::{self, File};
use std::ops::Range;
use std::process::{Command, Stdio};

use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{
    DEFAULT_TIMEOUT, Node, Process, cli, program, wait_for, wait_until,
};
use rustix::process::{Pid, Signal, kill_process};

use super::counters::{self, Operations};
use super::journal::Journal;
use super::{check_jobs, wait_for_jobs};
use crate::clients::failover::restart_in_shard;
use crate::clients::language::Language::{self, JavaScript, Python};
use crate::clients::program::{Program, now};

pub(crate) const NAME: &str = "reshard";
pub(crate) const LANGUAGES: [Language; 2] = [Python, JavaScript];

/// Keys of 100 kB, which make the copy long enough to interrupt.
const FILLER_KEYS: usize = 200;
/// Operations that each counter client must complete between two steps of the test.
const OPERATIONS: usize = 300;

pub(crate) fn run() -> Result<(), String> {
    let [mut one, mut three, mut two] = [1, 3, 2].map(|shards| {
        let deployment = Sharded::ready(shards, 3, &[DEFAULT_TIMEOUT, "--strict-slots"]);
        deployment.assert_converged();
        deployment
    });
    for key in 0..FILLER_KEYS {
        one.all.run(&format!("SETRANGE filler:{key} 100000 x"));
    }
    let mut clients = Clients::start(&one, (0..three.count).map(|shard| three.key(shard)));
    let mut kills = Vec::new();
    clients.wait_for_progress()?;
    reshard(&mut one, &mut three, &mut kills)?;
    clients.wait_for_progress()?;
    reshard(&mut three, &mut two, &mut kills)?;
    clients.wait_for_progress()?;
    one.all.kill_all();
    three.all.kill_all();
    clients.wait_for_progress()?;
    clients.check(&kills)?;
    two.assert_converged();
    Ok(())
}

struct Clients {
    counters: [Program<Operations>; 2],
    bullmq: Program<Journal>,
}

impl Clients {
    fn start(deployment: &Sharded, queues: impl Iterator<Item = String>) -> Self {
        let (port, dir) = (deployment.all.nodes[0].resp.to_string(), deployment.all.dir());
        let start = |name, mut command: Command| {
            command.arg(&port);
            Program::start(name, command, dir)
        };
        let counters = [
            start("redis-py-reshard", Python.command("counters.py")),
            start("ioredis-reshard", JavaScript.command("counters.mjs")),
        ];
        let mut command = JavaScript.command("bullmq_shards.mjs");
        command.args(["--once", &port]).args(queues);
        Self { counters, bullmq: Program::start("bullmq-reshard", command, dir) }
    }

    fn wait_for_progress(&mut self) -> Result<(), String> {
        let start = now();
        for program in &mut self.counters {
            program.wait_until(|log| log.consecutive_successes_since(start) >= OPERATIONS)?;
        }
        wait_for_jobs(std::slice::from_mut(&mut self.bullmq))
    }

    fn check(mut self, kills: &[Range<u64>]) -> Result<(), String> {
        self.counters.iter_mut().try_for_each(Program::stop)?;
        let kill_times = Vec::from_iter(kills.iter().map(|kill| kill.end));
        check_jobs(&mut self.bullmq, true, "redirect", &kill_times)?;
        counters::check(self.counters.iter().map(|program| &program.log), kills)
            .map_err(|failure| format!("{NAME}: {failure}"))
    }
}

/// Runs `raftkv cluster reshard` through two rounds of leader kills, and records their times.
fn reshard(
    old: &mut Sharded,
    new: &mut Sharded,
    kills: &mut Vec<Range<u64>>,
) -> Result<(), String> {
    let [from, to] = [&old, &new]
        .map(|side| Vec::from_iter(side.all.nodes.iter().map(Node::endpoint)).join(","));
    let args = ["cluster", "reshard", "--endpoint", &from, "--to", &to, "--yes"];
    let path = old.all.dir().join("reshard.log");
    let output = || fs::read_to_string(&path).unwrap();
    let mut command = Command::new(program());
    command.args(args).stdout(Stdio::null()).stderr(File::create(&path).unwrap());
    let mut process = Process::spawn(&mut command);
    let pid = Pid::from_child(&process.0);
    let mut has_exited = || process.0.try_wait().unwrap().is_some();

    let mut target = new.resp(0);
    let empty_bytes = target.info("used_memory_dataset");
    wait_until("the copy", || target.info("used_memory_dataset") > empty_bytes || has_exited());
    if has_exited() {
        return Err(format!("{NAME}: the command exited early:\n{}", output()));
    }
    // Suspends the command, so that the killed nodes are back before the next kills.
    kill_process(pid, Signal::STOP).unwrap();
    kills.push(fail_over([(old.count - 1, old), (0, new)], || {}));
    // The first old shard commits the switch.
    kills.push(fail_over([(0, old), (new.count - 1, new)], || {
        kill_process(pid, Signal::CONT).unwrap();
        wait_until("the switch", || output().contains("pausing to switch") || has_exited());
    }));

    if wait_for("the command to exit", || process.0.try_wait().unwrap()).success() {
        return Ok(());
    }
    if !output().contains("pausing to switch") {
        return Err(format!("{NAME}: the copy failed:\n{}", output()));
    }
    // Slow elections can outlast --max-pause, which cancels the switch.
    eprintln!("{NAME}: repeating the command after this output:\n{}", output());
    cli(&args).map(drop).map_err(|error| format!("{NAME}: {error}"))
}

/// Kills the leaders of two shards as soon as `wait` returns, and restarts them after the
/// elections. Returns the interval in which they died.
fn fail_over(shards: [(u16, &mut Sharded); 2], wait: impl FnOnce()) -> Range<u64> {
    let mut leaders = shards.map(|(shard, side)| (shard, side.leader(shard), side));
    wait();
    let start = now();
    for (_, leader, side) in &mut leaders {
        side.all.nodes[*leader].kill();
    }
    let interval = start..now();
    for (shard, leader, side) in leaders {
        restart_in_shard(side, shard, leader);
    }
    interval
}
