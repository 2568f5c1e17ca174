//! A sharded deployment with a standby site, as each release stored it, opens whole.
//!
//! Each tarball has the directories of two shards, each with a voter in `east` and a standby in
//! `west`, and their backup set and archive. Each shard's log evicts a part of its cache. Replay
//! must evict the same keys, so the shard also stores the names of those that remain.
//!
//! To add a tarball, run `released_shards_and_standbys_open_whole` with
//! `RAFTKV_RECORD=PROGRAM_OF_THAT_RELEASE` and `--include-ignored`.

use std::process::Command;

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{cli, run_to_end, wait_for, wait_until};

use super::released_data::{format_of, formats_from, pack, unpack, wait_until_archived};

/// The first format that has shards.
const SHARD_FORMAT: u8 = 9;
const SHARDS: [u16; 2] = [0, 1];
const CACHE_KEYS: usize = 300;

/// Returns the voters A and B, and their standbys C and D. None of them runs yet.
fn deployment() -> Sharded {
    let mut sharded = Sharded::stopped(2, 1, &["--site=east"]);
    let peers = sharded.peers_flag();
    for (via, shard) in ["--shard=0", "--shard=1"].into_iter().enumerate() {
        sharded.all.add_joiner(via, &["--site=west", "--learner", "--shards=2", shard, &peers]);
    }
    sharded
}

#[track_caller]
fn run(client: &mut Resp, line: &str) {
    let reply = client.run(line);
    assert!(!reply.is_error(), "{line:.100}: {reply}");
}

fn cache_keys(client: &mut Resp) -> Vec<String> {
    let Value::Array(keys) = client.run("KEYS cached:*") else { panic!("KEYS has failed") };
    let mut keys = Vec::from_iter(keys.iter().map(ToString::to_string));
    keys.sort();
    keys
}

fn wait_for_standbys(sharded: &Sharded) {
    for (voter, standby) in sharded.all.nodes[..2].iter().zip(&sharded.all.nodes[2..]) {
        assert!(standby.wait_until_joined().standby, "{} is no standby", standby.id);
        wait_until("equal digests", || {
            voter.digest().is_some_and(|it| standby.digest() == Some(it))
        });
    }
}

fn record(program: &str) {
    let mut sharded = deployment();
    let files = tempfile::tempdir_in(sharded.all.dir()).unwrap();
    for node in &mut sharded.all.nodes {
        program.clone_into(&mut node.program);
        node.add_flag(&format!("--archive={}", files.path().join("archive").display()));
    }
    sharded.start_all();
    for shard in SHARDS {
        let (tag, client) = (sharded.key(shard), &mut sharded.resp(shard));
        run(client, "CONFIG SET cache-prefixes cached: maxmemory 16mb");
        for number in 0..CACHE_KEYS {
            run(client, &format!("SETRANGE cached:{tag}{number} 60000 x"));
        }
        // The leader cannot foresee this growth, so the entry itself evicts keys.
        run(client, &format!("SETBIT {tag}bitmap {} 1", 12 << 23));
        run(client, "CONFIG SET maxmemory 100mb");
        let kept = cache_keys(client);
        run(client, &format!("SET {tag}kept {}", kept.join(",")));
    }
    wait_for_standbys(&sharded);
    assert_whole(&sharded);
    sharded.all.nodes[..2].iter().for_each(wait_until_archived);
    let mut backup = Command::new(program);
    backup.args(["backup", "backup", "--endpoint", &sharded.all.nodes[0].endpoint()]);
    assert!(run_to_end(backup.current_dir(files.path())).status.success());
    sharded.all.kill_all();
    let format = format_of(&sharded.all.nodes[0]);
    for node in &sharded.all.nodes {
        std::fs::rename(&node.data_dir, files.path().join(&node.id)).unwrap();
    }
    pack(files.path(), &format!("shards-{format}"));
}

fn assert_whole(sharded: &Sharded) {
    for shard in SHARDS {
        let (tag, client) = (sharded.key(shard), &mut sharded.resp(shard));
        let kept = cache_keys(client);
        assert!((1..CACHE_KEYS / 2).contains(&kept.len()), "{kept:?}");
        assert_eq!(client.say(&format!("GET {tag}kept")), kept.join(","));
        assert_eq!(client.info("cache_keys"), kept.len() as i64);
        assert_eq!(client.run(&format!("BITPOS {tag}bitmap 1")), Value::Integer(12 << 23));
        assert!(client.say(&format!("GET {}", sharded.key(1 - shard))).contains("MOVED"));
    }
}

#[needs("slow-tests")]
#[test]
fn released_shards_and_standbys_open_whole() {
    if let Ok(program) = std::env::var("RAFTKV_RECORD") {
        return record(&program);
    }
    formats_from(SHARD_FORMAT).for_each(assert_opens_whole);
}

fn assert_opens_whole(format: u8) {
    let mut sharded = deployment();
    let ids = Vec::from_iter(sharded.all.nodes.iter().map(|node| node.id.as_str()));
    unpack(sharded.all.dir(), &format!("shards-{format}"), &ids);
    sharded.start_all();
    wait_for_standbys(&sharded);
    assert_whole(&sharded);

    wait_for("the upgrade", || sharded.all.nodes[0].cli(&["cluster", "upgrade"]).ok());
    for node in &sharded.all.nodes {
        node.wait_for_status("feature_level", FeatureLevel::LATEST.0);
    }
    sharded.all.kill_all();
    sharded.start_all();
    wait_for_standbys(&sharded);
    assert_whole(&sharded);
}

#[needs("slow-tests")]
#[test]
fn released_backup_set_and_sharded_archive_restore_whole() {
    formats_from(SHARD_FORMAT).for_each(assert_restores_whole);
}

fn assert_restores_whole(format: u8) {
    for sample in ["backup", "archive"] {
        let mut sharded = Sharded::stopped(2, 1, &[]);
        let dir = sharded.all.dir().to_str().unwrap().to_owned();
        unpack(sharded.all.dir(), &format!("shards-{format}"), &[sample]);
        cli(&["restore", &format!("{dir}/{sample}"), "--node-id=A,B", "--data-dir", &dir]).unwrap();
        sharded.start_all();
        assert_whole(&sharded);
    }
}
