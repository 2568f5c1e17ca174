//! The way back from a log entry that aborts every node: `raftkv recover --drop-from`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use raftkv_test_support::needs;
use raftkv_test_support::process::{
    Cluster, Node, PLANT_FAULTS, assert_says, cli, planted_program, run_to_end, wait_until,
};
use serde_json::{Value as Json, json};

use crate::archiving::{Store, wait_until_archived};
use crate::shell::{Bash, blocks};

const PAGE: &str = include_str!("../../docs/operate/command-bugs.md");

/// Runs `raftkv recover` with the faults. Returns its output, or its error if it fails.
fn recover(node: &Node, flags: &[&str]) -> Result<String, String> {
    let mut command = Command::new(planted_program());
    command.args(["recover", "--replace", "--data-dir"]).arg(&node.data_dir).args(flags);
    let output = run_to_end(command.env(PLANT_FAULTS, "1"));
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn find_abort(node: &Node) -> Result<Json, String> {
    recover(node, &["--find-abort", "--json"]).map(|text| serde_json::from_str(&text).unwrap())
}

/// Returns the checksum of each file below a directory.
fn files(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let describe = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => [(path.clone(), crc32fast::hash(&std::fs::read(path).unwrap()))].into(),
    };
    dir.read_dir().unwrap().flat_map(|entry| describe(entry.unwrap().path())).collect()
}

/// Runs a shell block of the page on a node's directory.
fn follow_step(bash: &mut Bash, step: usize, node: &Node) -> String {
    let section = PAGE.split_once("## A command aborts the process").unwrap().1;
    let (commands, _) = blocks(section).nth(step - 1).unwrap();
    let dir = node.data_dir.to_str().unwrap();
    let commands = commands.replace("/var/lib/raftkv/data", dir).replace("/var/lib/raftkv", ".");
    bash.run(&commands.replace("--config /etc/raftkv/raftkv.toml", &format!("--data-dir {dir}")))
}

#[test]
#[ignore = "long"]
fn runbook_keeps_every_write_before_the_entry_that_aborts() {
    let store = Store::new();
    let mut cluster = Cluster::stopped(3, &["--archive", &store.url, "--auto-join"]);
    cluster.nodes.iter_mut().for_each(Node::plant_faults);
    cluster.start_all();
    let leader = cluster.settle();
    let [behind, follower] = [1, 2].map(|offset| (leader + offset) % 3);
    cluster.nodes[behind].kill();
    assert_eq!(cluster.nodes[leader].say("SET kept yes"), "OK");
    wait_until_archived(&cluster.nodes[leader]);
    assert!(cluster.nodes[leader].resp().call(&["APPEND", "secret", "abort:changed"]).is_err());
    assert!(!cluster.nodes[leader].end().success());
    cluster.nodes[leader].start();
    wait_until("another abort", || {
        [leader, follower].iter().any(|at| cluster.nodes[*at].ended().is_some())
    });
    cluster.kill_all();

    let mut bash = Bash::start(&[(PLANT_FAULTS, "1".to_owned())]);
    bash.run(&format!("systemctl() {{ :; }}; raftkv() {{ {} \"$@\"; }}", planted_program()));
    let found = follow_step(&mut bash, 1, &cluster.nodes[leader]);
    assert_says(&found, "its commands: append\n");
    assert!(!found.contains("secret"), "{found}");
    let plans = [leader, follower].map(|at| (at, find_abort(&cluster.nodes[at]).unwrap()));
    let end = |plan: &Json| (plan["last_term"].as_u64(), plan["last_index"].as_u64());
    let (best, plan) = plans.iter().max_by_key(|(_, plan)| end(plan)).unwrap();
    let index = plan["dropped"]["first_index"].as_u64().unwrap();
    assert_says(&found, &format!("entry {index} aborts the process"));
    // This node lacks the entry, and also the write before it.
    let refused = recover(&cluster.nodes[behind], &["--yes", &format!("--drop-from={index}")]);
    assert_says(&refused.unwrap_err(), "no entry in this node's log aborts");

    bash.run(&format!("INDEX={index}"));
    let recovered = follow_step(&mut bash, 2, &cluster.nodes[*best]);
    assert_says(&recovered, &format!("{index}\t0\tAPPEND secret abort:changed"));
    (0..3).filter(|at| at != best).for_each(|at| cluster.nodes[at].wipe());
    cluster.start_all();
    cluster.nodes.iter().for_each(|node| drop(node.wait_until_joined()));
    let node = &cluster.nodes[cluster.settle()];
    assert_eq!([node.say("GET kept"), node.say("EXISTS secret")], ["yes", "0"]);

    assert_eq!(node.say("SET later yes"), "OK");
    wait_until_archived(node);
    for (flags, keys) in [(vec![], "2"), (vec![format!("--to-index={}", index - 1)], "1")] {
        let mut copy = Cluster::stopped(1, &[]);
        let dir = copy.nodes[0].data_dir.to_str().unwrap();
        let mut restore = vec!["restore", &store.url, "--copy", "--node-id=A", "--data-dir", dir];
        restore.extend(flags.iter().map(String::as_str));
        cli(&restore).unwrap();
        copy.start_all();
        assert_eq!(copy.nodes[copy.leader()].say("EXISTS kept secret later"), keys);
    }
}

#[needs("slow-tests")]
#[test]
fn recovery_drops_entries_only_from_the_one_that_aborts() {
    // The node has no faults, so it can write a log that goes on after the entry.
    let mut cluster = Cluster::ready(1, &["--snapshot-log-bytes=1073741824"]);
    let node = &mut cluster.nodes[0];
    assert_eq!(node.say("SET covered abort:start"), "OK");
    assert_eq!(node.say("SAVE"), "OK");
    node.kill();
    assert_says(&find_abort(node).unwrap_err(), "no entry in this node's log aborts");

    node.start();
    node.wait_for_write();
    assert_eq!([node.say("SET kept yes"), node.say("SET first abort:start")], ["OK", "OK"]);
    let index: u64 = node.say("KEYVERSION first").parse().unwrap();
    // So much follows that the replay reads the entry from the disk, and not from memory.
    let (mut client, value) = (node.resp(), "x".repeat(1 << 20));
    (0..20).for_each(|_| assert!(!client.call(&["SET", "ballast", &value]).unwrap().is_error()));
    assert_eq!(node.say("SET second abort:start"), "OK");
    node.kill();

    let before = files(&node.data_dir);
    let plan = find_abort(node).unwrap();
    let last_index = plan["last_index"].as_u64().unwrap();
    assert!(last_index >= index + 21, "{plan}");
    let dropped = json!({ "first_index": index, "last_index": last_index, "commands": ["set"] });
    assert_eq!(plan["dropped"], dropped);
    for wrong in [0, index - 1, index + 1, last_index + 1] {
        let refused = recover(node, &["--yes", &format!("--drop-from={wrong}")]).unwrap_err();
        assert_says(&refused, &format!("entry {index} is the one that aborts"));
    }
    let drop_from = format!("--drop-from={index}");
    assert_says(&recover(node, &[&drop_from]).unwrap_err(), "nothing was changed");
    assert_eq!(files(&node.data_dir), before);

    assert_says(&recover(node, &["--yes", &drop_from]).unwrap(), "recovered: node A");
    node.plant_faults();
    node.start();
    node.wait_for_write();
    assert_eq!([node.say("EXISTS covered kept"), node.say("EXISTS first ballast")], ["2", "0"]);
}

#[needs("slow-tests")]
#[test]
fn recovery_drops_an_entry_that_panics_and_was_never_skipped() {
    let mut cluster = Cluster::ready(1, &[]);
    let node = &mut cluster.nodes[0];
    assert_eq!([node.say("SET kept yes"), node.say("SET lost panic:changed")], ["OK", "OK"]);
    let index = node.say("KEYVERSION lost");
    node.kill();
    assert_says(&recover(node, &["--yes"]).unwrap_err(), "cannot be applied");
    recover(node, &["--yes", &format!("--drop-from={index}")]).unwrap();
    node.start();
    node.wait_for_write();
    assert_eq!([node.say("GET kept"), node.say("EXISTS lost")], ["yes", "0"]);
}
