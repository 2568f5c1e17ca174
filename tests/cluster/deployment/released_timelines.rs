//! Restored and resharded clusters, as a release stored them, keep their versions and timelines.
//!
//! A cluster is backed up and replaced by a restore, and the restored cluster is then resharded.
//! The tarball has these data directories:
//!
//! | Directory | Cluster |
//! |---|---|
//! | `fenced` | The original, which the restore has stopped |
//! | `restored` | The restored cluster, before the resharding |
//! | `moved` | The same cluster after the resharding |
//! | `shard-0`, `shard-1` | The targets of the resharding |
//!
//! A cluster that serves also has a file `DIRECTORY.json` with the release's description of it.
//! To add a tarball, run `released_restored_and_resharded_clusters_open_whole` with
//! `RAFTKV_RECORD=PROGRAM_OF_THAT_RELEASE` and `--include-ignored`.

use std::ops::RangeInclusive;
use std::path::Path;
use std::process::Command;

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_test_support::needs;
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{Node, assert_says, run_to_end, wait_for, wait_until};
use serde_json::{Value, json};

use super::released_data::{assert_data, format_of, formats_from, pack, unpack, write_data};

/// The first format that stores timelines.
const TIMELINE_FORMAT: u8 = 10;
/// Selects the sample data that can be resharded: it has one database and no search index.
const DATA: RangeInclusive<u8> = 2..=3;
/// A hash tag for each of two shards.
const TAGS: [&str; 2] = ["{b}", "{a}"];
/// The clusters that write the data, in order. Each uses its name as a key prefix.
const WRITERS: [&str; 3] = ["original", "restored", "resharded"];
const STRICT: &str = "--strict-slots";

fn prefixes(tags: &[&str], writers: &[&str]) -> Vec<String> {
    tags.iter().flat_map(|tag| writers.iter().map(move |it| format!("{tag}{it}:"))).collect()
}

fn version(node: &Node, key: &str) -> u64 {
    node.say(&format!("KEYVERSION {key}")).parse().unwrap()
}

/// Checks the data under these prefixes, and returns the cluster's identity and key versions.
fn check_and_describe(node: &Node, prefixes: &[String]) -> Value {
    prefixes.iter().for_each(|prefix| assert_data(node, prefix, DATA));
    let status = node.cluster_status().unwrap();
    let timeline = status.timeline.unwrap();
    json!({
        "cluster": status.cluster,
        "deployment": timeline.deployment,
        "purpose": timeline.purpose,
        "parent": timeline.parent,
        "parent_index": timeline.parent_index,
        "requested_ms": timeline.requested_ms,
        "replaces": timeline.replaces,
        "versions": Vec::from_iter(prefixes.iter().map(|it| version(node, &format!("{it}string")))),
    })
}

fn run(directory: &Path, program: &str, args: &[&str]) {
    let output = run_to_end(Command::new(program).args(args).current_dir(directory));
    assert!(output.status.success(), "{output:?}");
}

/// Kills a node, and copies its directory into `files`. With `prefixes`, also describes the node.
fn store(node: &mut Node, files: &Path, name: &str, prefixes: &[String]) {
    if !prefixes.is_empty() {
        let description = check_and_describe(node, prefixes).to_string();
        std::fs::write(files.join(format!("{name}.json")), description).unwrap();
    }
    node.kill();
    run(files, "cp", &["-R", node.data_dir.to_str().unwrap(), name]);
}

fn record(program: &str) {
    let files = tempfile::tempdir().unwrap();
    let files = files.path();
    // The samples keep polling each other's stored addresses, so no test may use these ports.
    let mut grpc_ports = 1_901..;
    let [mut original, mut restored, mut resharded] = [1, 1, 2].map(|count| {
        let mut deployment = Sharded::stopped(count, 1, &[]);
        for node in &mut deployment.all.nodes {
            (node.program, node.grpc) = (program.to_owned(), grpc_ports.next().unwrap());
        }
        deployment.connect(&[STRICT]);
        deployment
    });
    let write = |node: &Node, tags: &[&str], writer| {
        prefixes(tags, &[writer]).iter().for_each(|prefix| write_data(node, prefix, DATA));
    };

    original.start_all();
    let (old, new) = (&original.all.nodes[0], &restored.all.nodes[0]);
    write(old, &TAGS, WRITERS[0]);
    run(original.all.dir(), program, &["backup", "backup", "--endpoint", &old.endpoint()]);
    let dir = new.data_dir.to_str().unwrap();
    let restore = ["restore", "backup", "--fence-old-cluster", "--node-id=A", "--data-dir", dir];
    run(original.all.dir(), program, &restore);
    restored.start_all();
    old.wait_for_alarm("superseded", true);
    write(&restored.all.nodes[0], &TAGS, WRITERS[1]);
    store(&mut restored.all.nodes[0], files, "restored", &prefixes(&TAGS, &WRITERS[..2]));

    restored.start_all();
    resharded.start_all();
    let [from, to] = [&restored, &resharded].map(|it| it.all.nodes[0].endpoint());
    run(files, program, &["cluster", "reshard", "--yes", "--endpoint", &from, "--to", &to]);
    for (shard, (node, tag)) in resharded.all.nodes.iter_mut().zip(TAGS).enumerate() {
        write(node, &[tag], WRITERS[2]);
        store(node, files, &format!("shard-{shard}"), &prefixes(&[tag], &WRITERS));
    }
    store(&mut original.all.nodes[0], files, "fenced", &[]);
    store(&mut restored.all.nodes[0], files, "moved", &[]);
    pack(files, &format!("timelines-{}", format_of(&restored.all.nodes[0])));
}

/// Returns a stopped deployment that has one shard for each of these stored directories.
fn load(format: u8, names: &[&str]) -> Sharded {
    let deployment = Sharded::stopped(names.len() as u16, 1, &[STRICT]);
    unpack(deployment.all.dir(), &format!("timelines-{format}"), names);
    for (node, name) in deployment.all.nodes.iter().zip(names) {
        std::fs::rename(deployment.all.dir().join(name), &node.data_dir).unwrap();
    }
    deployment
}

/// Checks the stored directories of one deployment, before and after raising the feature level.
fn assert_opens_whole(format: u8, names: &[&str], writers: &[&str]) {
    let mut deployment = load(format, names);
    let files = Vec::from_iter(names.iter().map(|name| format!("{name}.json")));
    let files = Vec::from_iter(files.iter().map(String::as_str));
    unpack(deployment.all.dir(), &format!("timelines-{format}"), &files);
    let check = |Sharded { all, .. }: &Sharded| {
        let tags = TAGS.chunks(TAGS.len() / names.len());
        for ((node, name), tags) in all.nodes.iter().zip(names).zip(tags) {
            let recorded = std::fs::read(all.dir().join(format!("{name}.json"))).unwrap();
            let recorded: Value = serde_json::from_slice(&recorded).unwrap();
            assert_eq!(check_and_describe(node, &prefixes(tags, writers)), recorded, "{name}");

            assert_eq!(node.say(&format!("SET {} new", tags[0])), "OK");
            let versions = recorded["versions"].as_array().unwrap().iter();
            assert!(version(node, tags[0]) > versions.filter_map(Value::as_u64).max().unwrap());
        }
    };
    deployment.start_all();
    check(&deployment);
    wait_for("the upgrade", || deployment.all.nodes[0].cli(&["cluster", "upgrade"]).ok());
    for node in &deployment.all.nodes {
        node.wait_for_status("feature_level", FeatureLevel::LATEST.0);
        assert_eq!(node.say("SAVE"), "OK");
    }
    deployment.all.kill_all();
    deployment.start_all();
    check(&deployment);
}

#[needs("slow-tests")]
#[test]
fn released_restored_and_resharded_clusters_open_whole() {
    if let Ok(program) = std::env::var("RAFTKV_RECORD") {
        return record(&program);
    }
    for format in formats_from(TIMELINE_FORMAT) {
        assert_opens_whole(format, &["restored"], &WRITERS[..2]);
        assert_opens_whole(format, &["shard-0", "shard-1"], &WRITERS);
    }
}

#[needs("slow-tests")]
#[test]
fn clusters_that_a_release_has_replaced_still_refuse_writes() {
    for format in formats_from(TIMELINE_FORMAT) {
        let [mut fenced, mut moved] = ["fenced", "moved"].map(|name| load(format, &[name]));
        fenced.all.start_all();
        fenced.all.nodes[0].wait_for_alarm("superseded", true);
        assert_says(&fenced.all.nodes[0].say("SET k v"), "CLUSTERDOWN");
        moved.start_all();
        wait_until("a redirect", || {
            let reply = moved.all.nodes[0].run("SET k v");
            assert!(reply.is_error(), "{reply}");
            reply.moved_to().is_some()
        });
    }
}
