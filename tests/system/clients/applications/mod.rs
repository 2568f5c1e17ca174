//! Application tests: job queues, a cache, socket.io, document stores, Sentinel and REST clients
//! during failovers.
//!
//! The applications of one routing mode share a three-node cluster and its leader kills. They use
//! default settings, and either a URL of one follower or the nodes' Sentinel ports.
//!
//! Each keeps a window of acknowledged jobs whose results it has not collected, so every kill falls
//! within some jobs. Every job must run exactly once and return its result. No library may raise or
//! log an error, except that Sentinel clients lose their connection to the killed node.
//!
//! Those that take a URL also run through the proxy, while each node is stopped, killed and paused.

mod counters;
pub(super) mod full_queue;
mod journal;
pub(super) mod limited_user;
pub(super) mod reshard;
pub(super) mod shards;
pub(super) mod tls;

use raftkv_test_support::process::proxy::Proxy;
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, FORWARD, Node};

use super::failover::{leader_other_than, restart};
use super::language::Language::{self, JavaScript, Python, PythonSearch, Ruby};
use super::program::{Program, now};
use super::proxied::{self, Fault};
use journal::Journal;

/// Jobs that each application must complete before each kill, and again before the restart.
const JOBS: usize = 10;

pub(super) struct Application {
    pub(super) name: &'static str,
    pub(super) language: Language,
    program: &'static str,
    /// Whether a worker executes the jobs. Otherwise a job is a write that is read back.
    has_worker: bool,
    /// The values of `--routing` in which it follows a failover, and [`PROXY`] if it can use that.
    pub(super) routings: &'static [&'static str],
    /// Whether it is a REST client. Its node must survive in redirect mode too, so it needs a
    /// cluster of its own.
    pub(super) is_rest: bool,
    /// Further flags for the nodes. Only applications with equal flags share a cluster.
    pub(super) flags: &'static [&'static str],
}

impl Application {
    pub(super) fn takes_url(&self) -> bool {
        self.routings.contains(&PROXY)
    }
}

pub(super) const ROUTINGS: &[&str] = &["forward", "redirect"];
/// In place of a routing mode: the proxy, in front of nodes in redirect mode.
pub(super) const PROXY: &str = "proxy";

pub(super) const ALL: [Application; 18] = [
    by_url("bullmq", JavaScript, "bullmq.mjs"),
    by_url("celery", Python, "celery_jobs.py"),
    by_url("rq", Python, "rq_jobs.py"),
    Application {
        flags: &["--maxmemory=1mb", "--cache-prefixes=cache:"],
        ..by_url("rq-beside-cache", Python, "rq_beside_cache.py")
    },
    by_url("sidekiq", Ruby, "sidekiq_jobs.rb"),
    by_url("socket-io", JavaScript, "socket_io.mjs"),
    store("django-cache", Python, "django_cache.py"),
    store("langgraph", PythonSearch, "langgraph_agent.py"),
    store("langchain-redis", PythonSearch, "langchain_stores.py"),
    store("redisvl", PythonSearch, "redisvl_index.py"),
    store("redisvl-ranking", PythonSearch, "redisvl_ranking.py"),
    store("mem0", PythonSearch, "mem0_memory.py"),
    store("redis-om-python", PythonSearch, "redis_om_models.py"),
    store("redis-om-node", JavaScript, "redis_om.mjs"),
    by_sentinel("redis-py-sentinel", Python, "sentinel.py"),
    by_sentinel("ioredis-sentinel", JavaScript, "sentinel.mjs"),
    by_rest("upstash-redis", JavaScript, "upstash_redis.mjs"),
    by_rest("upstash-ratelimit", JavaScript, "upstash_ratelimit.mjs"),
];

const fn by_url(name: &'static str, language: Language, program: &'static str) -> Application {
    Application {
        name,
        language,
        program,
        has_worker: true,
        routings: &["forward", PROXY],
        is_rest: false,
        flags: &[],
    }
}

const fn store(name: &'static str, language: Language, program: &'static str) -> Application {
    Application { has_worker: false, ..by_url(name, language, program) }
}

const fn by_sentinel(name: &'static str, language: Language, program: &'static str) -> Application {
    Application { routings: ROUTINGS, ..store(name, language, program) }
}

const fn by_rest(name: &'static str, language: Language, program: &'static str) -> Application {
    Application { is_rest: true, ..by_sentinel(name, language, program) }
}

pub(super) const TABLE_HEAD: &str = "\
| application | routing | jobs | in flight at each kill | longest pause |
|---|---|---|---|---|";

/// Runs applications with equal flags through leader kills, and prints a table row for each.
pub(super) fn run(
    applications: &[&Application],
    routing: &str,
    kills: usize,
) -> Result<(), String> {
    // In redirect mode, a leader that is deposed rather than killed answers its pending writes with
    // TIMEOUT, except those of REST clients. That cluster must therefore have no other elections.
    let forwards = routing != "redirect" || applications.iter().all(|it| it.is_rest);
    let flags: &[&str] = match routing {
        "forward" => &[FORWARD, DEFAULT_TIMEOUT],
        _ if forwards => &[DEFAULT_TIMEOUT],
        _ => &[],
    };
    let mut cluster = Cluster::stopped(3, &[flags, applications[0].flags].concat());
    let sentinel_ports: Vec<String> =
        cluster.nodes.iter_mut().map(Node::add_sentinel).map(|port| port.to_string()).collect();
    cluster.start_all();
    let follower = (cluster.settle() + 1) % 3;
    let proxy = (routing == PROXY).then(|| cluster.proxy(&[]));
    let port = proxy.as_ref().map_or(cluster.nodes[follower].resp, |proxy| proxy.address.port());
    let start = |application: &&Application| {
        let mut command = application.language.command(application.program);
        let url = format!("redis://127.0.0.1:{port}");
        command.env("REDIS_URL", &url).env("REDIS_OM_URL", &url);
        let http = cluster.nodes[follower].http;
        command.env("UPSTASH_REDIS_REST_URL", format!("http://127.0.0.1:{http}/upstash"));
        command.env("UPSTASH_REDIS_REST_TOKEN", "unused");
        command.env("SENTINEL_PORTS", sentinel_ports.join(","));
        // LangChain and mem0 would otherwise follow the caller's settings, and upload usage data.
        command.env("LANGSMITH_TRACING_V2", "false");
        command.env("MEM0_TELEMETRY", "false").env("MEM0_DIR", cluster.dir().join("mem0"));
        Program::start(application.name, command, cluster.dir())
    };
    let mut programs: Vec<Program<Journal>> = applications.iter().map(start).collect();

    let kill_times = match &proxy {
        Some(proxy) => fail_each_leader(&mut cluster, proxy, &mut programs)?,
        None => kill_leaders(&mut cluster, kills, forwards.then_some(follower), &mut programs)?,
    };

    programs.iter_mut().for_each(Program::request_stop);
    for (application, program) in applications.iter().zip(&mut programs) {
        finish(program, application.has_worker, routing, &kill_times)?;
    }
    cluster.assert_converged();
    Ok(())
}

/// Kills leaders other than the node that is `spared`, and returns the times of the kills.
fn kill_leaders(
    cluster: &mut Cluster,
    kills: usize,
    spared: Option<usize>,
    programs: &mut [Program<Journal>],
) -> Result<Vec<u64>, String> {
    let mut times = Vec::new();
    for _ in 0..kills {
        wait_for_jobs(programs)?;
        let leader = spared.map_or_else(|| cluster.leader(), |it| leader_other_than(cluster, it));
        cluster.nodes[leader].kill();
        times.push(now());
        wait_for_jobs(programs)?;
        restart(cluster, leader);
    }
    Ok(times)
}

/// Gives each node each fault while it serves the proxy, and returns the times of the faults.
fn fail_each_leader(
    cluster: &mut Cluster,
    proxy: &Proxy,
    programs: &mut [Program<Journal>],
) -> Result<Vec<u64>, String> {
    let mut times = Vec::new();
    for fault in Fault::ALL {
        for at in 0..cluster.nodes.len() {
            proxied::move_to(cluster, at, proxy);
            wait_for_jobs(programs)?;
            fault.inject(&mut cluster.nodes[at]);
            times.push(now());
            wait_for_jobs(programs)?;
            fault.heal(cluster, at);
        }
    }
    wait_for_jobs(programs)?;
    proxied::check(proxy).map(|()| times)
}

/// Waits until every application has submitted and completed [`JOBS`] new jobs.
fn wait_for_jobs(programs: &mut [Program<Journal>]) -> Result<(), String> {
    let start = now();
    let is_done = |journal: &Journal| journal.completed_since(start) >= JOBS;
    programs.iter_mut().try_for_each(|program| program.wait_until(is_done))
}

/// Like [`check_jobs`], for a program that must log nothing.
fn finish(
    program: &mut Program<Journal>,
    has_worker: bool,
    routing: &str,
    kill_times: &[u64],
) -> Result<(), String> {
    check_jobs(program, has_worker, routing, kill_times)?;
    if program.stderr().is_empty() {
        Ok(())
    } else {
        Err(program.failure("logged a warning or an error"))
    }
}

/// Stops a program, prints its table row, and checks its output.
fn check_jobs(
    program: &mut Program<Journal>,
    has_worker: bool,
    routing: &str,
    kill_times: &[u64],
) -> Result<(), String> {
    program.stop()?;
    let journal = &program.log;
    let in_flight: Vec<String> =
        kill_times.iter().map(|time| journal.in_flight_at(*time).to_string()).collect();
    println!(
        "| {} | {routing} | {} | {} | {:.2} s |",
        program.name,
        journal.completed_since(0),
        in_flight.join(", "),
        journal.longest_pause().as_secs_f64(),
    );
    journal.check(has_worker, kill_times).map_err(|reason| program.failure(&reason))
}
