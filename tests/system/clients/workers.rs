//! Worker tests: a job worker that outlives a fault of Redis outlives that of its node.
//!
//! Each library has an idle and a busy worker, with default settings and the URL of one node in
//! forward mode. They go through a rolling restart, and then 30 s without a majority. After each
//! fault, the same process must run jobs again. [`ON_REDIS`] checks the table of expectations
//! against a real Redis, which is restarted and then stopped for 30 s.
//!
//! Through the proxy, every worker must outlive each fault of each node, run as many jobs as it was
//! given, and log no error.
//!
//! A program reads lines with a number of jobs to add, and prints `executed NANOSECONDS` for each
//! job that its worker has run. It exits when its worker does.

use std::path::Path;
use std::process::Command;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::redis::{self, Redis};
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, FORWARD, free_port, wait_until};

use super::failure_of;
use super::language::Language::{self, JavaScript, Python, PythonArq};
use super::program::{Log, Program, now};
use super::proxied::{self, Fault};

/// The name of the test that runs all workers on Redis.
const ON_REDIS: &str = "workers-on-redis";
const OUTAGE: Duration = Duration::from_secs(30);
/// Longer than the interval at which arq polls, so that no worker misses the restart.
const REDIS_RESTART: Duration = Duration::from_secs(2);
/// The jobs that a busy worker gets after each fault. At 0.2 s each, they last through the next.
const BACKLOG: usize = 300;
/// The jobs that a busy worker must run after a fault: more than it may have fetched before.
const BUSY_JOBS: usize = 10;
/// The jobs that a busy worker gets before each fault behind the proxy.
const PROXIED_BACKLOG: usize = 10;
/// In lower case, the words by which a log shows that a library has noticed a fault.
const COMPLAINTS: [&str; 5] = ["error", "exception", "traceback", "retry", "reconnect"];
/// Celery 5.7 exits with this error, on Redis too, if it loses its connection while it has
/// prefetched jobs and waits for the reply to BRPOP.
const CELERY_CRASH: &str =
    r#"Unrecoverable error: AttributeError("'NoneType' object has no attribute 'hostname'")"#;

struct Worker {
    /// The name of the test, which the workers of one library share.
    test: &'static str,
    name: &'static str,
    language: Language,
    program: &'static str,
    is_busy: bool,
    /// Whether it outlives the faults of Redis. If not, it must outlive only those of other nodes.
    outlives_redis: bool,
}

const RQ: Worker = idle("rq-workers", "idle-rq", Python, "workers_rq.py");
const BULL: Worker = idle("bull-workers", "idle-bull", JavaScript, "workers_bull.mjs");
const CELERY: Worker = idle("celery-workers", "idle-celery", Python, "workers_celery.py");
/// arq retries no command.
const ARQ: Worker = Worker {
    outlives_redis: false,
    ..idle("arq-workers", "idle-arq", PythonArq, "workers_arq.py")
};

const ALL: [Worker; 8] = [
    RQ,
    // RQ reconnects only while it waits for a job.
    Worker { name: "busy-rq", is_busy: true, outlives_redis: false, ..RQ },
    BULL,
    Worker { name: "busy-bull", is_busy: true, ..BULL },
    CELERY,
    Worker { name: "busy-celery", is_busy: true, ..CELERY },
    ARQ,
    Worker { name: "busy-arq", is_busy: true, ..ARQ },
];

const fn idle(
    test: &'static str,
    name: &'static str,
    language: Language,
    program: &'static str,
) -> Worker {
    Worker { test, name, language, program, is_busy: false, outlives_redis: true }
}

/// Returns the name of each test, with each language that it needs.
pub(super) fn tests() -> impl Iterator<Item = (&'static str, Language)> {
    let on_redis = ALL.iter().map(|worker| (ON_REDIS, worker.language));
    ALL.iter().map(|worker| (worker.test, worker.language)).chain(on_redis)
}

pub(super) fn can_use_proxy(test: &str) -> bool {
    ALL.iter().any(|worker| worker.test == test)
}

/// Runs the wanted tests at once, because they mostly wait. Returns their failures.
pub(super) fn test(is_wanted: impl Fn(&str) -> bool, uses_proxy: bool) -> Vec<String> {
    let wanted = Vec::from_iter(ALL.iter().filter(|worker| is_wanted(worker.test)));
    let run = if uses_proxy { through_proxy } else { on_raftkv };
    scope(|scope| {
        let on_redis = is_wanted(ON_REDIS).then(|| scope.spawn(|| failure_of(ON_REDIS, on_redis)));
        let failure = (!wanted.is_empty()).then(|| failure_of("workers", || run(&wanted)));
        [failure, on_redis.map(|it| it.join().unwrap())].into_iter().flatten().flatten().collect()
    })
}

fn on_raftkv(wanted: &[&'static Worker]) -> Result<(), String> {
    let mut cluster = Cluster::ready(3, &[FORWARD, DEFAULT_TIMEOUT]);
    let leader = cluster.settle();
    let (own, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut workers = Workers::start(wanted, cluster.nodes[own].resp, cluster.dir());
    let mut restart = |at: usize| {
        assert!(cluster.nodes[at].stop().success());
        cluster.nodes[at].start();
        cluster.nodes.iter().for_each(|node| node.wait_for_readiness(true));
    };
    restart(other);
    restart(leader);
    workers.check("the restart of the other nodes");

    workers.running.retain(|(worker, _)| worker.outlives_redis);
    restart(own);
    workers.check("the restart of its node");

    [leader, other].into_iter().for_each(|at| cluster.nodes[at].kill());
    sleep(OUTAGE);
    [leader, other].into_iter().for_each(|at| cluster.nodes[at].start());
    cluster.nodes[own].wait_for_readiness(true);
    workers.check("30 s without a majority");
    workers.finish()
}

fn through_proxy(wanted: &[&'static Worker]) -> Result<(), String> {
    let mut cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    let proxy = cluster.proxy(&[]);
    let mut workers = Workers::spawn(wanted, proxy.address.port(), cluster.dir());
    workers.add_jobs(1, 1);
    workers.wait_for_backlog(0)?;
    for fault in Fault::ALL {
        for at in 0..cluster.nodes.len() {
            proxied::move_to(&cluster, at, &proxy);
            workers.add_jobs(0, PROXIED_BACKLOG);
            workers.wait_for_backlog(PROXIED_BACKLOG - 1)?;
            fault.inject(&mut cluster.nodes[at]);
            workers.add_jobs(1, 1);
            workers.wait_for_backlog(0)?;
            fault.heal(&mut cluster, at);
        }
    }
    // A repeated job would be in the queue before these.
    workers.add_jobs(1, 1);
    workers.wait_for_backlog(0)?;
    for (worker, program) in &mut workers.running {
        let has_extra = |log: &Executions| log.times.len() > log.added;
        if program.read_until(Instant::now() + Duration::from_millis(500), has_extra)? {
            return Err(program.failure("has run a job twice"));
        }
        let output = format!("{}{}", program.log.other_lines, program.stderr()).to_lowercase();
        // Celery's warning about running as root quotes the name of this function.
        let output = output.replace("_warn_or_raise_security_error", "");
        if COMPLAINTS.iter().any(|word| output.contains(word)) {
            return Err(
                program.failure(&format!("has logged an error\n{}", program.log.other_lines))
            );
        }
        println!("{} has run {} jobs through the proxy", worker.name, program.log.added);
    }
    proxied::check(&proxy)
}

fn on_redis() -> Result<(), String> {
    let launch = |dir, port| {
        let command = Command::new(redis::program(redis::SYSTEM, "redis-server"));
        Redis::launch(command, dir, port, &["--appendonly", "yes"])
    };
    let mut server = launch(tempfile::tempdir().unwrap(), free_port());
    let (logs, mut failures) = (tempfile::tempdir().unwrap(), Vec::new());
    for (fault, time) in [("the restart of Redis", REDIS_RESTART), ("30 s without Redis", OUTAGE)] {
        let mut workers = Workers::start(&ALL.each_ref(), server.port, logs.path());
        assert!(server.connect().call(&["SHUTDOWN"]).is_err());
        server.process.0.wait().unwrap();
        sleep(time);
        server = launch(server.dir, server.port);
        for (worker, mut program) in workers.running.extract_if(.., |it| !it.0.outlives_redis) {
            if !program.wait_until(|_| false).is_err_and(|it| it.contains("exited early")) {
                failures.push(format!("{}: unexpectedly outlives {fault}", worker.name));
            }
        }
        workers.check(fault);
        failures.extend(workers.finish().err());
        server.connect().call(&["FLUSHALL"]).unwrap();
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}

#[derive(Default)]
struct Executions {
    /// The times at which a worker has run its jobs.
    times: Vec<u64>,
    /// The number of jobs from [`Workers::add_jobs`].
    added: usize,
    other_lines: String,
}

impl Log for Executions {
    fn record(&mut self, line: &str) {
        match line.strip_prefix("executed ") {
            Some(nanos) => self.times.push(nanos.parse().unwrap()),
            None => self.other_lines.extend([line, "\n"]),
        }
    }
}

/// The workers of one server. Each has a database of its own.
struct Workers {
    running: Vec<(&'static Worker, Program<Executions>)>,
    port: u16,
    failures: Vec<String>,
}

impl Workers {
    fn start(wanted: &[&'static Worker], port: u16, dir: &Path) -> Self {
        let mut workers = Self::spawn(wanted, port, dir);
        workers.check("its start");
        workers
    }

    fn spawn(wanted: &[&'static Worker], port: u16, dir: &Path) -> Self {
        let start = |&worker: &&'static Worker| {
            let mut command = worker.language.command(worker.program);
            command.env("REDIS_URL", format!("redis://127.0.0.1:{port}/{}", database(worker)));
            (worker, Program::start(worker.name, command, dir))
        };
        Self { running: wanted.iter().map(start).collect(), port, failures: vec![] }
    }

    /// Gives each idle and each busy worker so many jobs.
    fn add_jobs(&mut self, idle: usize, busy: usize) {
        for (worker, program) in &mut self.running {
            let jobs = if worker.is_busy { busy } else { idle };
            program.log.added += jobs;
            if jobs > 0 {
                program.send_line(&jobs.to_string());
            }
        }
    }

    /// Waits until no worker has more than so many jobs left.
    fn wait_for_backlog(&mut self, jobs: usize) -> Result<(), String> {
        let is_reached = |log: &Executions| log.times.len() + jobs >= log.added;
        self.running.iter_mut().try_for_each(|(_, program)| program.wait_until(is_reached))
    }

    /// Gives each worker new jobs, and removes those that do not run them.
    fn check(&mut self, after: &str) {
        let since = now();
        self.add_jobs(1, BACKLOG);
        self.running.retain_mut(|(worker, program)| {
            let jobs = if worker.is_busy { BUSY_JOBS } else { 1 };
            let has_run =
                |log: &Executions| log.times.iter().filter(|at| **at > since).count() >= jobs;
            let Err(failure) = program.wait_until(has_run) else {
                println!("{} runs jobs after {after}", worker.name);
                return true;
            };
            if failure.contains(CELERY_CRASH) {
                println!("{} has crashed after {after}, as it can on Redis", worker.name);
            } else {
                self.failures.push(format!("after {after}: {failure}"));
            }
            false
        });
        // Until an idle worker blocks again, it is as vulnerable as a busy one.
        for (worker, _) in self.running.iter().filter(|(it, _)| it.outlives_redis && !it.is_busy) {
            wait_until("an idle worker to block", || self.has_blocked_client(database(worker)));
        }
    }

    fn has_blocked_client(&self, database: usize) -> bool {
        let mut client = Resp::connect(self.port).unwrap();
        let is_blocked =
            |line: &str| line.contains(" flags=b ") && line.contains(&format!(" db={database} "));
        client.say("CLIENT LIST").lines().any(is_blocked)
    }

    fn finish(self) -> Result<(), String> {
        if self.failures.is_empty() { Ok(()) } else { Err(self.failures.join("\n")) }
    }
}

fn database(worker: &Worker) -> usize {
    ALL.iter().position(|other| other.name == worker.name).unwrap()
}
