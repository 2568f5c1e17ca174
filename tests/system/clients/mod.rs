//! Client library tests: redis-py, redis-rs and ioredis under mixed traffic during failovers.
//!
//! ```text
//! cargo test --test system -- clients --all
//! cargo test --test system -- clients --only redis-py-cluster
//! ```
//!
//! Each library gets its own three-node cluster. A workload program creates its clients once, then
//! concurrently runs writes, counters, queues, blocking pops, streams, pipelines and transactions,
//! and logs every outcome. The leader is killed three times. All traffic must resume unaided, and
//! the final leader must hold every acknowledged write. Each run also tests the check itself, by
//! deleting data that it must then report as missing.
//!
//! Libraries are downloaded once. A plain `cargo test` runs one client with one kill, if it is
//! already installed.

mod check;
mod install;
mod ledger;
mod program;
mod self_test;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{Command, ExitCode};

use raftkv_test_support::command_line::{self, Parser};
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{Cluster, wait_for};

use check::Check;
use install::Language::{self, JavaScript, Python, Rust};
use ledger::Ledger;
use program::{Program, now};

const REDIS_PY: Language = Python("redis", "8.2.1");
const IOREDIS: Language = JavaScript("ioredis", "6.0.0");
const REDIS_RS: Language = Rust("1.8.1");

/// What programs do.
const KINDS: [&str; 10] =
    ["set", "incr", "pipeline", "transaction", "watch", "stream", "group", "push", "pop", "move"];

/// A client, and what it is known to do when its server dies.
struct Client {
    name: &'static str,
    language: Language,
    /// What it is called in its language, and how it was set up.
    told: &'static str,
    mode: Option<&'static str>,
    /// Whether it sends again what it has got no answer to.
    sends_again: bool,
    /// What it cannot do.
    without: &'static [&'static str],
    /// Whether it goes on asking the node that has died until that is back.
    waits_for_restart: bool,
}

const CLIENTS: [Client; 7] = [
    Client {
        name: "redis-py",
        language: REDIS_PY,
        told: "Redis",
        mode: Some("plain"),
        sends_again: false,
        without: &[],
        waits_for_restart: false,
    },
    Client {
        name: "redis-py-cluster",
        language: REDIS_PY,
        told: "RedisCluster",
        mode: Some("cluster"),
        sends_again: true,
        without: &[],
        waits_for_restart: false,
    },
    Client {
        name: "ioredis",
        language: IOREDIS,
        told: "Cluster",
        mode: None,
        sends_again: true,
        without: &[],
        waits_for_restart: false,
    },
    Client {
        name: "redis-rs",
        language: REDIS_RS,
        told: "Connection",
        mode: Some("plain"),
        sends_again: false,
        without: &[],
        waits_for_restart: false,
    },
    Client {
        name: "redis-rs-manager",
        language: REDIS_RS,
        told: "ConnectionManager",
        mode: Some("manager"),
        sends_again: false,
        without: &[],
        waits_for_restart: false,
    },
    Client {
        name: "redis-rs-cluster",
        language: REDIS_RS,
        told: "cluster::ClusterConnection",
        mode: Some("cluster"),
        sends_again: true,
        without: &["transaction", "watch"],
        waits_for_restart: true,
    },
    Client {
        name: "redis-rs-cluster-async",
        language: REDIS_RS,
        told: "cluster_async::ClusterConnection",
        mode: Some("cluster-async"),
        sends_again: true,
        without: &["watch"],
        waits_for_restart: false,
    },
];

/// The one that a plain `cargo test` plays.
const SHORT: &str = "redis-py-cluster";
/// So many operations of each kind must be done before a kill, and after it.
const OPERATIONS: usize = 50;

struct Arguments {
    all: bool,
    only: Vec<String>,
    kills: usize,
    /// Whether the clients are only to be installed.
    installs: bool,
    is_verbose: bool,
}

impl Arguments {
    /// Returns whether somebody relies on what they asked for, which a plain `cargo test` does not.
    fn is_explicit(&self) -> bool {
        self.all || !self.only.is_empty()
    }

    fn wants(&self, name: &str) -> bool {
        let is_short = !self.is_explicit() && name == SHORT;
        self.all || is_short || self.only.iter().any(|only| only == name)
    }
}

const USAGE: &str = "\
usage: cargo test --test system -- clients [OPTIONS]

  --all                 test every client library
  --only NAME           test this client (repeatable)
  --kills N             kill the leader N times (default 3; 1 in the short form)
  --install             only download and build the selected clients
  --verbose             print more detail
";

fn arguments() -> Result<Option<Arguments>, String> {
    let names = CLIENTS.each_ref().map(|client| client.name).join(", ");
    let mut words = Parser::new("clients", format!("{USAGE}\nclients: {names}"));
    let mut arguments =
        Arguments { all: false, only: Vec::new(), kills: 0, installs: false, is_verbose: false };
    while let Some(word) = words.next() {
        match word.as_str() {
            "--all" => arguments.all = true,
            "--only" => {
                let name = words.value(&word)?;
                if !CLIENTS.iter().any(|client| client.name == name) {
                    return Err(words.error(&format!("unknown client {name}")));
                }
                arguments.only.push(name);
            }
            "--kills" => arguments.kills = usize::try_from(words.number(&word)?).unwrap(),
            "--install" => arguments.installs = true,
            "--verbose" => arguments.is_verbose = true,
            word if !words.libtest_argument(word)? => return Ok(None),
            _ => {}
        }
    }
    if arguments.installs && !arguments.is_explicit() {
        return Err(words.error("--install needs --all or --only"));
    }
    if arguments.kills == 0 {
        arguments.kills = if arguments.is_explicit() { 3 } else { 1 };
    }
    Ok(Some(arguments))
}

pub(crate) fn main() -> ExitCode {
    command_line::run(arguments(), |arguments| {
        let mut failures = Vec::new();
        if !arguments.installs {
            println!("{HEAD}");
        }
        for client in CLIENTS.iter().filter(|client| arguments.wants(client.name)) {
            match client.language.command(arguments.is_explicit()) {
                Err(missing) if !arguments.is_explicit() => println!("skipped: {missing}"),
                Err(missing) => failures.push(missing),
                Ok(_) if arguments.installs => println!("installed: {}", client.name),
                Ok(mut command) => {
                    command.args(client.mode);
                    let run = || run(client, command, &arguments);
                    let result = catch_unwind(AssertUnwindSafe(run));
                    let stopped = || Err(vec!["the run did not finish".to_owned()]);
                    let wrong = result.unwrap_or_else(|_| stopped()).err().into_iter().flatten();
                    failures.extend(wrong.map(|what| format!("{}: {what}", client.name)));
                }
            }
        }
        failures.iter().for_each(|what| println!("FAILED {what}"));
        if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    })
}

const HEAD: &str = "\
| client | acknowledged | refused | unknown | kills | longest pause | twice | unheard | missing |
|---|---|---|---|---|---|---|---|---|";

/// Has a program use its client through some kills, and checks what it was told.
fn run(client: &Client, command: Command, arguments: &Arguments) -> Result<(), Vec<String>> {
    let mut cluster = Cluster::start(3, &[]);
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.resp).collect();
    make_group(&cluster);
    let mut program = Program::start(command, &ports, cluster.dir());
    let kinds: Vec<&str> =
        KINDS.into_iter().filter(|kind| !client.without.contains(kind)).collect();
    program.wait_for(&kinds, OPERATIONS, 0);
    for _ in 0..arguments.kills {
        let leader = cluster.leader();
        cluster.nodes[leader].kill();
        let killed = now();
        if !client.waits_for_restart {
            program.wait_for(&kinds, OPERATIONS, killed);
        }
        restart(&mut cluster, leader);
        program.wait_for(&kinds, OPERATIONS, killed);
    }
    let ledger = program.stop().map_err(|wrong| vec![wrong])?;
    let resent_max = if client.sends_again { arguments.kills } else { 0 };
    let check = Check { cluster: &cluster, ledger: &ledger, resent_max };
    let checked = check.run();
    report(client, &ledger, arguments, &checked);
    let mut wrong: Vec<String> =
        checked.findings.iter().map(|found| format!("{}: {}", found.about, found.what)).collect();
    let unnoticed = self_test::unnoticed(&check);
    wrong.extend(unnoticed.iter().map(|about| format!("the check missed deleted data: {about}")));
    cluster.assert_converged();
    if wrong.is_empty() { Ok(()) } else { Err(wrong) }
}

fn make_group(cluster: &Cluster) {
    let make = ["XGROUP", "CREATE", "stream", "g", "0", "MKSTREAM"];
    wait_for("a group", || {
        let mut leader = cluster.nodes[cluster.leader()].try_resp()?;
        (leader.call(&make) == Ok(Value::Simple("OK".into()))).then_some(())
    });
}

/// Brings a node back, and waits until it has caught up: another one is about to go.
fn restart(cluster: &mut Cluster, at: usize) {
    let last = |cluster: &Cluster, at: usize| cluster.nodes[at].status()?["applied_index"].as_u64();
    let reached = wait_for("the new leader", || last(cluster, cluster.leader()));
    cluster.nodes[at].start();
    wait_for("the node that was killed", || last(cluster, at).filter(|last| *last >= reached));
}

fn report(client: &Client, ledger: &Ledger, arguments: &Arguments, checked: &check::Checked) {
    let (pause, kind) = ledger.longest_pause();
    println!(
        "| {} {} | {} | {} | {} | {} | {:.2} s ({kind}) | {} | {} | {} |",
        client.language.package(),
        client.told,
        ledger.acknowledged(),
        ledger.refused,
        ledger.unknown,
        arguments.kills,
        pause.as_secs_f64(),
        checked.twice,
        checked.unheard,
        checked.missing(),
    );
    if arguments.is_verbose {
        ledger.reasons.iter().for_each(|(why, times)| println!("    {times} times {why}"));
    }
}
