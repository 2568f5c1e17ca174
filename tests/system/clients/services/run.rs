//! Takes one service through the faults. The planned ones come first, because they may cost least.

use std::time::{Duration, Instant};

use raftkv_test_support::process::proxy::Proxy;
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, FORWARD, Node};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};

use super::balancer::Balancer;
use super::check::{Checker, Effect, Period};
use super::history::{History, Kind};
use super::{Connection, Service};
use crate::clients::failover::{node_behind, restart, transfer_leadership};
use crate::clients::program::{Program, now};
use crate::clients::proxied::{self, Fault};

/// Operations that each workload must complete after each step of a fault.
const OPERATIONS: usize = 3;
/// A pause ends when the service works through another node, or else after this time. The load
/// balancer needs about 10 s to give up a node.
const PAUSE_MAX: Duration = Duration::from_secs(17);
/// The time in which a resumed node would run the requests that it has kept.
const AFTER_PAUSE: Duration = Duration::from_secs(1);
/// The time without progress after which a lock counts as stuck.
const ROUND_MIN: Duration = Duration::from_secs(3);
/// The time without progress that fails the test. Lettuce can wait 60 s for a dead Sentinel.
const STALL_MAX: Duration = Duration::from_secs(90);
/// Spring needs more than a minute to start while other jobs of `.ci/run` load the machine.
const START_MAX: Duration = Duration::from_secs(300);
/// The number of violations that a failure lists.
const VIOLATIONS_SHOWN: usize = 20;

pub(super) const TABLE_HEAD: &str = "\
| service | fault | operations | errors | longest stall |
|---|---|---|---|---|";

struct Run {
    connection: Connection,
    program: Program<History>,
    balancer: Option<Balancer>,
    proxy: Option<Proxy>,
    cluster: Cluster,
    periods: Vec<Period>,
    /// When the service was last moved to new locks.
    round_start: u64,
}

pub(super) fn run(service: &Service, is_verbose: bool) -> Result<(), String> {
    let mut run = Run::start(service);
    let outcome = run.inject_faults().and_then(|()| run.program.stop());
    let Run { program, periods, cluster, .. } = &run;
    let rows: Vec<String> = periods[1..].iter().map(|period| row(program, period)).collect();
    println!("{}", rows.join("\n"));
    if is_verbose {
        let file = format!("{}/clients/{}.history", env!("CARGO_TARGET_TMPDIR"), service.name);
        let mut lines: Vec<String> = periods.iter().map(|it| format!("{it:?}")).collect();
        lines.extend(program.log.operations.iter().map(|it| format!("{it:?}")));
        std::fs::write(&file, lines.join("\n")).unwrap();
        println!("the operations are in {file}");
    }

    let connection = service.connection;
    let violations = Checker { history: &program.log, periods, connection }.violations();
    let shown = violations[..violations.len().min(VIOLATIONS_SHOWN)].join("\n");
    match outcome {
        Ok(()) if shown.is_empty() => {
            cluster.assert_converged();
            Ok(())
        }
        Ok(()) => Err(program.failure(&shown)),
        Err(failure) => Err(format!("{failure}\n{shown}")),
    }
}

fn row(program: &Program<History>, period: &Period) -> String {
    let operations =
        program.log.operations.iter().filter(|it| period.nanos.contains(&it.nanos.end));
    let errors = operations.clone().filter(|it| it.result.is_err()).count();
    let (stall, workload) = program.log.longest_stall(&period.nanos);
    let (name, fault, count) = (program.name, period.fault, operations.count());
    format!("| {name} | {fault} | {count} | {errors} | {:.1} s, {workload} |", stall.as_secs_f64())
}

impl Run {
    fn start(service: &Service) -> Self {
        let connection = service.connection;
        // In redirect mode, an election that the test did not plan would leave writes unknown.
        let flags: &[&str] = match connection {
            Connection::Proxy => &[DEFAULT_TIMEOUT],
            _ if connection.forwards() => &[FORWARD, DEFAULT_TIMEOUT],
            _ => &[],
        };
        let mut cluster = Cluster::stopped(3, flags);
        let (kind, mut ports): (_, Vec<u16>) = match connection {
            Connection::Balancer | Connection::Proxy => ("address", Vec::new()),
            Connection::Cluster => ("cluster", cluster.nodes.iter().map(|it| it.resp).collect()),
            Connection::Sentinel | Connection::SentinelRedirect => {
                ("sentinel", cluster.nodes.iter_mut().map(Node::add_sentinel).collect())
            }
        };
        cluster.start_all();
        cluster.settle();
        cluster.nodes.iter().for_each(|node| node.wait_for_readiness(true));
        let balancer = (connection == Connection::Balancer).then(|| Balancer::start(&cluster));
        ports.extend(balancer.as_ref().map(|balancer| balancer.port));
        let proxy = service.uses_proxy().then(|| cluster.proxy(&[]));
        ports.extend(proxy.as_ref().map(|proxy| proxy.address.port()));
        let addresses: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let mut command = service.language.command(service.program);
        command.env("CONNECTION", kind).env("ADDRESSES", addresses.join(","));
        let program = Program::start(service.name, command, cluster.dir());
        let periods = vec![Period { fault: "start", nanos: 0..u64::MAX, effect: Effect::None }];
        Self { connection, program, balancer, proxy, cluster, periods, round_start: 0 }
    }

    fn inject_faults(&mut self) -> Result<(), String> {
        // The first operation follows the last declaration of a workload.
        let has_started = |history: &History| !history.operations.is_empty();
        if !self.program.read_until(Instant::now() + START_MAX, has_started)? {
            return Err(self.program.failure("timed out while starting"));
        }
        self.wait_for_progress()?;
        if let Some(proxy) = self.proxy.take() {
            let result = self.fail_each_leader(&proxy);
            self.proxy = Some(proxy);
            return result;
        }
        self.hand_over()?;
        if self.connection == Connection::Balancer {
            self.kill_other_leader()?;
        }
        self.restart_each_node()?;
        self.kill_own_node()?;
        self.pause_own_node()
    }

    /// No fault may have an effect on a service behind the proxy.
    fn fail_each_leader(&mut self, proxy: &Proxy) -> Result<(), String> {
        for fault in Fault::ALL {
            self.begin(fault.name(), now(), Effect::None);
            for at in 0..3 {
                proxied::move_to(&self.cluster, at, proxy);
                self.wait_for_progress()?;
                fault.inject(&mut self.cluster.nodes[at]);
                self.wait_for_progress()?;
                fault.heal(&mut self.cluster, at);
                self.wait_for_progress()?;
            }
        }
        proxied::check(proxy).map_err(|reason| self.program.failure(&reason))
    }

    /// Makes each node the leader once.
    fn hand_over(&mut self) -> Result<(), String> {
        let stays = self.connection == Connection::Balancer;
        self.begin("hand-over", now(), if stays { Effect::None } else { Effect::Reconnect });
        for _ in 0..3 {
            self.transfer_leadership(self.cluster.follower());
            self.wait_for_progress()?;
        }
        Ok(())
    }

    fn kill_other_leader(&mut self) -> Result<(), String> {
        let leader = (self.own_node() + 1) % 3;
        self.transfer_leadership(leader);
        self.begin("kill of another node, the leader", now(), Effect::None);
        self.cluster.nodes[leader].kill();
        self.wait_for_progress()?;
        self.start_again(leader);
        Ok(())
    }

    fn restart_each_node(&mut self) -> Result<(), String> {
        self.begin("rolling restart", now(), Effect::Reconnect);
        let first = self.own_node();
        for at in (first..first + 3).map(|at| at % 3) {
            assert!(self.cluster.nodes[at].stop().success());
            self.wait_for_progress()?;
            self.start_again(at);
            self.wait_for_progress()?;
        }
        Ok(())
    }

    fn kill_own_node(&mut self) -> Result<(), String> {
        let own = self.own_node();
        self.transfer_leadership(own);
        self.wait_for_progress()?;
        let start = now();
        self.cluster.nodes[own].kill();
        self.begin("kill", start, Effect::Failure(start..now()));
        self.wait_for_progress()?;
        self.start_again(own);
        self.begin_round();
        Ok(())
    }

    /// Behind the load balancer, pauses a follower, which could forward old writes when it resumes.
    fn pause_own_node(&mut self) -> Result<(), String> {
        let own = self.own_node();
        if self.connection == Connection::Balancer {
            self.transfer_leadership((own + 1) % 3);
        }
        self.wait_for_progress()?;
        // `Node::pause` polls, which would let too many writes count as started before the pause.
        let (node, start) = (&self.cluster.nodes[own], now());
        let pid = Pid::from_raw(node.pid().cast_signed()).unwrap();
        node.signal(Signal::STOP);
        waitid(
            WaitId::Pid(pid),
            WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT,
        )
        .unwrap();
        let paused = now();
        self.begin("pause", start, Effect::Failure(start..paused));
        let has_moved = |history: &History| {
            history.stalled_since(paused, OPERATIONS).iter().all(|(kind, _)| *kind == Kind::Hold)
        };
        self.program.read_until(Instant::now() + PAUSE_MAX, has_moved)?;
        self.cluster.nodes[own].resume();
        self.cluster.nodes[own].wait_for_readiness(true);
        self.program.read_until(Instant::now() + AFTER_PAUSE, |_| false)?;
        self.wait_for_progress()
    }

    fn begin(&mut self, fault: &'static str, start: u64, effect: Effect) {
        self.periods.last_mut().unwrap().nanos.end = start;
        self.periods.push(Period { fault, nanos: start..u64::MAX, effect });
    }

    /// Returns the node that gets the service's writes.
    fn own_node(&self) -> usize {
        match &self.balancer {
            Some(balancer) => node_behind(balancer.port, &self.cluster),
            None => self.cluster.leader(),
        }
    }

    fn transfer_leadership(&self, to: usize) {
        transfer_leadership(&self.cluster.nodes[to]);
    }

    fn start_again(&mut self, at: usize) {
        restart(&mut self.cluster, at);
        self.cluster.nodes[at].wait_for_readiness(true);
    }

    /// Waits until every workload has made progress, in a new round if a lock is rightly stuck.
    fn wait_for_progress(&mut self) -> Result<(), String> {
        let (start, deadline) = (now(), Instant::now() + STALL_MAX);
        let is_done = |history: &History| history.stalled_since(start, OPERATIONS).is_empty();
        while !self.program.read_until(Instant::now() + ROUND_MIN, is_done)? {
            if Instant::now() > deadline {
                let (history, fault) = (&self.program.log, self.periods.last().unwrap().fault);
                let stalled = history.stalled_since(start, OPERATIONS);
                let error = history.operations.iter().rev().find_map(|it| it.result.as_ref().err());
                let reason = format!("{fault}: no progress in {stalled:?}; last error: {error:?}");
                return Err(self.program.failure(&reason));
            }
            if self.lock_may_be_stuck() {
                self.begin_round();
            }
        }
        Ok(())
    }

    /// After a failed or repeated write, a lock may stay taken until it expires, and a semaphore
    /// may have lost its permit.
    fn lock_may_be_stuck(&self) -> bool {
        let operations = self.program.log.operations.iter();
        let mut errors =
            operations.filter(|it| it.nanos.end > self.round_start && it.result.is_err());
        matches!(self.periods.last().unwrap().effect, Effect::Failure(_))
            || errors.any(|it| matches!(it.kind, Kind::Acquire | Kind::Release))
    }

    /// Moves the service to new locks.
    fn begin_round(&mut self) {
        self.program.send_line("next round");
        self.round_start = now();
    }
}
