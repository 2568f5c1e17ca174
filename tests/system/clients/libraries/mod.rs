//! Client library tests: redis-py, redis-rs and ioredis under mixed traffic during failovers.
//!
//! Each library gets its own three-node cluster. A workload program creates its clients once, then
//! concurrently runs writes, counters, queues, blocking pops, streams, pipelines and transactions,
//! and logs every outcome. The leader is killed three times. All traffic must resume unaided, and
//! the final leader must hold every acknowledged write. Each run also tests the check itself, by
//! deleting data that it must then report as missing.
//!
//! The cluster clients also run on three shards of three nodes, whose leaders are killed in turn.

mod check;
mod ledger;
mod self_test;

use raftkv_test_support::process::DEFAULT_TIMEOUT;
use raftkv_test_support::process::sharded::Sharded;

use super::failover::restart_in_shard;
use super::language::Language::{self, JavaScript, Python, Rust};
use super::program::{Program, now};
use check::Check;
use ledger::Ledger;

/// A client library and its workload program.
pub(super) struct Library {
    name: &'static str,
    pub(super) language: Language,
    program: &'static str,
}

const REDIS_PY: Library = Library { name: "redis-py", language: Python, program: "redis_py.py" };
const IOREDIS: Library = Library { name: "ioredis", language: JavaScript, program: "ioredis.mjs" };
const REDIS_RS: Library = Library { name: "redis-rs", language: Rust, program: "raftkv-redis-rs" };

/// The kinds of operation in a workload.
const KINDS: [&str; 10] =
    ["set", "incr", "pipeline", "transaction", "watch", "stream", "group", "push", "pop", "move"];

/// One client type of a library, and its behaviour in a failover.
pub(super) struct Client {
    pub(super) name: &'static str,
    pub(super) library: Library,
    type_name: &'static str,
    /// The program argument that selects this client.
    mode: Option<&'static str>,
    /// Whether it resends a request that got no reply.
    sends_again: bool,
    /// The kinds of operation that it does not support.
    without: &'static [&'static str],
    /// Whether it keeps trying the killed node until that restarts.
    waits_for_restart: bool,
    shards: u16,
}

/// Returns a client of one server, which supports every operation and resends nothing.
const fn plain(
    name: &'static str,
    library: Library,
    type_name: &'static str,
    mode: Option<&'static str>,
) -> Client {
    Client {
        name,
        library,
        type_name,
        mode,
        sends_again: false,
        without: &[],
        waits_for_restart: false,
        shards: 1,
    }
}

const REDIS_PY_CLUSTER: Client = Client {
    sends_again: true,
    ..plain("redis-py-cluster", REDIS_PY, "RedisCluster", Some("cluster"))
};
const IOREDIS_CLUSTER: Client =
    Client { sends_again: true, ..plain("ioredis", IOREDIS, "Cluster", None) };
const REDIS_RS_CLUSTER: Client = Client {
    sends_again: true,
    without: &["transaction", "watch"],
    waits_for_restart: true,
    ..plain("redis-rs-cluster", REDIS_RS, "cluster::ClusterConnection", Some("cluster"))
};
const REDIS_RS_ASYNC: Client = Client {
    sends_again: true,
    without: &["watch"],
    ..plain(
        "redis-rs-cluster-async",
        REDIS_RS,
        "cluster_async::ClusterConnection",
        Some("cluster-async"),
    )
};

pub(super) const ALL: [Client; 10] = [
    plain("redis-py", REDIS_PY, "Redis", Some("plain")),
    REDIS_PY_CLUSTER,
    IOREDIS_CLUSTER,
    plain("redis-rs", REDIS_RS, "Connection", Some("plain")),
    plain("redis-rs-manager", REDIS_RS, "ConnectionManager", Some("manager")),
    REDIS_RS_CLUSTER,
    REDIS_RS_ASYNC,
    Client { name: "redis-py-shards", shards: 3, ..REDIS_PY_CLUSTER },
    Client { name: "ioredis-shards", shards: 3, ..IOREDIS_CLUSTER },
    // The blocking client's slot refresh fails at a broken connection to another shard, and never
    // replaces it. So that client is not run on shards.
    Client { name: "redis-rs-shards", shards: 3, ..REDIS_RS_ASYNC },
];

/// Operations of each kind that must complete before and after each kill.
const OPERATIONS: usize = 50;

pub(super) const TABLE_HEAD: &str = "\
| client | shards | acknowledged | refused | unknown | kills | pause | twice | unheard | missing |
|---|---|---|---|---|---|---|---|---|---|";

/// Runs a client's workload through leader kills, checks it, and prints a table row.
pub(super) fn run(client: &Client, kills: usize, is_verbose: bool) -> Result<(), String> {
    let mut cluster = Sharded::ready(client.shards, 3, &[DEFAULT_TIMEOUT]);
    cluster.assert_converged();
    check::send(&cluster, &[["XGROUP", "CREATE", "stream", "g", "0", "MKSTREAM"]]);
    let mut command = client.library.language.command(client.library.program);
    command.args(client.mode).args(cluster.all.nodes.iter().map(|node| node.resp.to_string()));
    let mut program = Program::start(client.name, command, cluster.all.dir());
    wait_for_operations(&mut program, client, 0)?;
    for shard in (0..client.shards).cycle().take(kills) {
        let leader = cluster.leader(shard);
        cluster.all.nodes[leader].kill();
        let killed = now();
        if !client.waits_for_restart {
            wait_for_operations(&mut program, client, killed)?;
        }
        restart_in_shard(&mut cluster, shard, leader);
        wait_for_operations(&mut program, client, killed)?;
    }
    program.stop()?;
    let ledger = &program.log;
    let resent_max = if client.sends_again { kills } else { 0 };
    let check = Check { cluster: &cluster, ledger, resent_max };
    let checked = check.run();
    report(client, ledger, kills, &checked);
    if is_verbose {
        ledger.reasons.iter().for_each(|(why, times)| println!("    {times} times {why}"));
    }
    let mut wrong: Vec<String> =
        checked.findings.iter().map(|found| format!("{}: {}", found.about, found.what)).collect();
    let unnoticed = self_test::unnoticed(&check);
    wrong.extend(unnoticed.iter().map(|about| format!("the check missed deleted data: {about}")));
    cluster.assert_converged();
    if wrong.is_empty() { Ok(()) } else { Err(program.failure(&wrong.join("\n"))) }
}

/// Waits until [`OPERATIONS`] of each kind have completed after a time.
fn wait_for_operations(
    program: &mut Program<Ledger>,
    client: &Client,
    after_nanos: u64,
) -> Result<(), String> {
    KINDS.iter().filter(|kind| !client.without.contains(kind)).try_for_each(|kind| {
        program
            .wait_until(|ledger| ledger.done_after(kind, after_nanos) >= OPERATIONS)
            .map_err(|failure| format!("{failure}\nwaiting for {kind}: {:?}", program.log.reasons))
    })
}

fn report(client: &Client, ledger: &Ledger, kills: usize, checked: &check::Checked) {
    let (pause, kind) = ledger.longest_pause();
    println!(
        "| {} {} | {} | {} | {} | {} | {} | {:.2} s ({kind}) | {} | {} | {} |",
        client.library.name,
        client.type_name,
        client.shards,
        ledger.acknowledged(),
        ledger.refused,
        ledger.unknown,
        kills,
        pause.as_secs_f64(),
        checked.twice,
        checked.unheard,
        checked.missing(),
    );
}
