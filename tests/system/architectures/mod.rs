//! The arm64 release binary under emulation, in clusters with x86-64 nodes.
//!
//! ```text
//! cargo test --test system -- architectures --arm64 FILE
//! ```
//!
//! Node A is the arm64 binary. Nodes B and C are the binary under test, which must also come from
//! `.ci/build-portable`: all three run on glibc 2.28, which `.ci/install-emulation` provides. After
//! the tour, node C runs on an emulated x86-64 processor that has no wide vector instructions.

mod numbers;
mod tour;

use std::path::Path;
use std::process::ExitCode;

use raftkv_test_support::command_line::{self, Parser};
use raftkv_test_support::generators;
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::{Cluster, FORWARD, Node, program, wait_until};
use raftkv_test_support::random::{Random, seed};

const USAGE: &str = "\
usage: cargo test --test system -- architectures --arm64 FILE

  --arm64 FILE          the arm64 binary; RAFTKV_PROGRAM names the one for x86-64
";
const COMMANDS_PER_TYPE: usize = 1500;
/// An emulated leader is slow, and would hand over to another node.
const FLAGS: [&str; 2] = ["--keep-slow-leader", "--election-timeout-ms=4000"];

fn arguments() -> Result<Option<String>, String> {
    let (mut words, mut arm64) = (Parser::new("architectures", USAGE.into()), None);
    while let Some(word) = words.next() {
        match word.as_str() {
            "--arm64" => arm64 = Some(words.value(&word)?),
            word if !words.libtest_argument(word)? => return Ok(None),
            _ => {}
        }
    }
    arm64.map(Some).ok_or_else(|| words.error("--arm64 is required"))
}

pub(crate) fn main() -> ExitCode {
    command_line::run(arguments(), |arm64| {
        tour::run(mixed_cluster(&arm64, &FLAGS));
        println!("ok: the README's tour, over TLS and with an arm64 leader");

        let mut cluster = mixed_cluster(&arm64, &[&FLAGS[..], &[FORWARD]].concat());
        use_baseline_processor(&mut cluster.nodes[2]);
        cluster.start_all();
        cluster.settle();
        let count = compare_replies(&cluster);
        println!("ok: {count} commands on numbers, bits and vectors have equal replies");
        let count = send_generated_commands(&cluster);
        println!("ok: the digests agree after {count} generated commands of all types");
        exchange_architectures(&mut cluster, &arm64);
        println!("ok: each architecture opens the other's snapshot and log, with the same digest");
        ExitCode::SUCCESS
    })
}

/// Returns three stopped nodes.
fn mixed_cluster(arm64: &str, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::stopped(3, flags);
    for (at, node) in cluster.nodes.iter_mut().enumerate() {
        set_program(node, (at == 0).then_some(arm64));
    }
    cluster
}

/// Makes a node run this arm64 binary, or else the x86-64 one.
fn set_program(node: &mut Node, arm64: Option<&str>) {
    let default = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/servers");
    let servers = std::env::var_os("RAFTKV_SERVERS").map_or(default, Into::into);
    let root = |name| format!("{}/glibc-2.28/{name}-conda-linux-gnu/sysroot", servers.display());
    let (foreign, native) = (root("aarch64"), root("x86_64") + "/lib64");
    node.host.enter = match arm64 {
        Some(_) => ["qemu-aarch64".into(), "-L".into(), foreign],
        None => [format!("{native}/ld-linux-x86-64.so.2"), "--library-path".into(), native],
    }
    .into();
    node.program = arm64.map_or_else(program, Into::into);
}

/// Makes an x86-64 node take the code paths for a processor without AVX2 and POPCNT.
fn use_baseline_processor(node: &mut Node) {
    node.host.enter.splice(..0, ["qemu-x86_64", "-cpu", "qemu64"].map(String::from));
}

/// Makes this node the leader, and connects to it.
fn lead(node: &Node) -> Resp {
    wait_until("a leadership transfer", || {
        node.leads() || node.cli(&["cluster", "transfer-leader", &node.id]).is_ok() && node.leads()
    });
    node.wait_for_write();
    node.resp()
}

/// Only a leader computes the replies to its own clients, and runs scripts. So the same commands
/// run once under a leader on each processor. Returns their number.
fn compare_replies(cluster: &Cluster) -> usize {
    let commands = numbers::commands(&mut Random::for_part(seed(), "numbers"));
    let [arm64, x86_64, baseline] = [0, 1, 2].map(|at| {
        let mut client = lead(&cluster.nodes[at]);
        assert_eq!(client.say("FLUSHALL"), "OK");
        let replies = Vec::from_iter(commands.iter().map(|command| client.call(command).unwrap()));
        assert!(cluster.nodes[at].leads(), "the leader has changed");
        cluster.assert_converged();
        replies
    });
    for (at, command) in commands.iter().enumerate() {
        let (arm64, x86_64, baseline) = (&arm64[at], &x86_64[at], &baseline[at]);
        let words = Vec::from_iter(command.iter().map(|word| String::from_utf8_lossy(word)));
        assert!(!arm64.is_error(), "{words:?}: {arm64:?}");
        assert_eq!([arm64, baseline], [x86_64; 2], "{words:?}");
    }
    // Every replica executes a forwarded transaction, and keeps its replies for a retry. The digest
    // therefore covers the results of these reads too.
    let mut client = cluster.nodes[0].resp();
    for command in commands.iter().filter(|it| numbers::is_query(it)) {
        assert_eq!([client.say("MULTI"), client.say("INCR queries")], ["OK", "QUEUED"]);
        client.call(command).unwrap();
        assert!(matches!(client.run("EXEC"), Value::Array(_)));
    }
    cluster.assert_converged();
    commands.len()
}

/// Sends each type's commands through the arm64 follower, and compares the digests after each type.
fn send_generated_commands(cluster: &Cluster) -> usize {
    let mut client = cluster.nodes[0].resp();
    let (seed, mut count) = (seed(), 0);
    for (database, mut generator) in generators::all().into_iter().enumerate() {
        // The generators use the same keys.
        assert_eq!(client.say(&format!("SELECT {}", database + 1)), "OK");
        let mut random = Random::for_part(seed, generator.name);
        let mut commands = std::mem::take(&mut generator.setup);
        commands.extend((0..COMMANDS_PER_TYPE).map(|_| generator.draw(&mut random)));
        for command in &commands {
            // A blocking command does not wait inside a transaction.
            assert_eq!(client.say("MULTI"), "OK");
            client.call(command).unwrap();
            assert!(!client.run("EXEC").is_unavailable());
        }
        cluster.assert_converged();
        count += commands.len();
    }
    count
}

/// Restarts A on x86-64 and B on arm64, each from its own snapshot and the log after it.
fn exchange_architectures(cluster: &mut Cluster, arm64: &str) {
    for node in &cluster.nodes[..2] {
        assert_eq!(node.say("SAVE"), "OK");
    }
    assert_eq!(cluster.run("INCRBYFLOAT after-snapshot 0.1").text(), Some("0.1"));
    cluster.assert_converged();
    for (at, program) in [(0, None), (1, Some(arm64))] {
        assert!(cluster.nodes[at].stop().success());
        set_program(&mut cluster.nodes[at], program);
        cluster.nodes[at].start();
        cluster.settle();
    }
}
