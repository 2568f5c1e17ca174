//! `raftkv cluster reshard`: the move, its refusals, and a command that dies at each step.

use raftkv_storage::keyspace::{Reply, reply_codec};
use raftkv_storage::reshard::{Group, Phase, Record, Request, Step};
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{http, http_get};
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{Node, Port, assert_says, cli, wait_for, wait_until};
use serde_json::Value;

use crate::runbooks::Shell;
use crate::tls::pki::Pki;

const STRICT: &str = "--strict-slots";
const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";

fn reshard(old: &Sharded, new: &Sharded, flags: &[&str]) -> Result<String, String> {
    let to = new.all.nodes[0].endpoint();
    let args = ["cluster", "reshard", "--max-pause=1m", "--to", &to];
    old.all.nodes[0].cli(&[&args, flags].concat())
}

/// Returns the leader that has a key.
fn owner<'a>(deployment: &'a Sharded, key: &str) -> &'a Node {
    let shard = if deployment.count == 1 { 0 } else { deployment.owner(key) };
    &deployment.all.nodes[deployment.leader(shard)]
}

fn get(node: &Node, path: &str) -> (u16, Value) {
    let (status, body) = http_get(node.http, path).unwrap();
    (status, serde_json::from_slice(&body).unwrap())
}

#[needs("slow-tests")]
#[test]
fn data_and_clients_move_from_one_group_to_three_and_back() {
    let [mut first, second, third] = [1, 3, 1].map(|count| Sharded::ready(count, 1, &[STRICT]));
    let old = &first.all.nodes[0];
    (0..200).for_each(|_| drop(old.run("SET lock mine EX 1000")));
    for line in ["XADD s 1 a b", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >"] {
        old.run(line);
    }
    old.run("SETRANGE large 9000000 x");
    old.run("CONFIG SET cache-prefixes tmp:");
    old.resp().call(&["FUNCTION", "LOAD", LIBRARY]).unwrap();
    let version = get(old, "/kv/lock").1["version"].as_u64().unwrap();
    let (mut worker, mut subscriber) = (old.resp(), old.resp());
    worker.send_line("BLPOP jobs 0");
    subscriber.run("SUBSCRIBE news");
    let mut transaction = old.resp();
    assert_eq!(["MULTI", "DEL lock"].map(|line| transaction.say(line)), ["OK", "QUEUED"]);
    old.wait_for_blocked_clients(1);

    assert_says(&reshard(&first, &second, &["--dry-run"]).unwrap(), "move 3 keys");
    assert_says(&reshard(&first, &second, &[]).unwrap_err(), "with --yes");
    assert_says(&reshard(&first, &second, &["--yes"]).unwrap(), "resharded");
    let address = |to, key| owner(to, key).address(Port::Resp).to_string();
    assert_says(&worker.receive().unwrap().to_string(), &address(&second, "jobs"));
    assert!(subscriber.receive().is_err());
    assert!(transaction.say("EXEC").trim_start_matches(['-', '!']).starts_with("MOVED"));
    assert_says(&old.say("PUBLISH news 1"), &format!("MOVED {} ", old.say("CLUSTER KEYSLOT news")));
    assert_says(&old.say("FLUSHALL"), "have moved");
    for line in ["GET lock", "SUBSCRIBE news", "EVAL return 0"] {
        assert_says(&old.say(line), "MOVED");
    }
    assert_says(&old.say("CLUSTER SLOTS"), &second.all.nodes[2].resp.to_string());
    assert_eq!(get(old, "/kv/lock").1["leader"]["http"], owner(&second, "lock").endpoint());
    assert_eq!(["/kv", "/watch?prefix=", "/backup"].map(|path| get(old, path).0), [409; 3]);
    assert_says(&reshard(&first, &second, &["--yes"]).unwrap(), "now redirect");
    assert_says(&reshard(&first, &second, &["--give-up", "--yes"]).unwrap_err(), "committed");
    assert_says(&reshard(&first, &third, &["--yes"]).unwrap_err(), "already moved");

    reshard(&second, &third, &["--yes"]).unwrap();
    let (old, new) = (&mut first.all.nodes[0], &third.all.nodes[0]);
    old.restart();
    old.wait_for_readiness(true);
    wait_until("a direct redirect", || old.say("GET lock").contains(&address(&third, "lock")));
    let lock = get(new, "/kv/lock").1;
    assert!(lock["version"] == version && lock["ttl_ms"].as_u64() > Some(0), "{lock}");
    assert!(third.all.put("lock", "yours") > version);
    assert_eq!(get(new, &format!("/watch?key=lock&after={version}")).0, 410);
    assert_eq!(
        ["STRLEN large", "XACK s g 1", "FCALL one 0"].map(|it| new.say(it)),
        ["9000001", "1", "1"]
    );
    assert_says(&new.say("CONFIG GET cache-prefixes"), "tmp:");
}

#[needs("slow-tests")]
#[test]
fn unsuitable_sources_and_targets_are_refused_by_name() {
    let (mut old, new) = (Sharded::ready(1, 1, &[]), Sharded::ready(2, 1, &[]));
    let refusal = |old: &Sharded| reshard(old, &new, &["--yes"]).unwrap_err();
    for (setup, error) in [
        ("SET k v", STRICT),
        ("FT.CREATE books SCHEMA title TEXT", "search index books"),
        ("MOVE k 3", "database 3"),
    ] {
        old.all.run(setup);
        assert_says(&refusal(&old), error);
    }
    let restart = |old: &mut Sharded, flags| {
        old.all.kill_all();
        old.connect(flags);
        old.start_all();
    };
    let last_steps = "books; run FT.DROPINDEX; then restart every node with --strict-slots";
    assert_says(&refusal(&old), last_steps);
    restart(&mut old, &[STRICT]);
    assert_says(&refusal(&old), "without --strict-slots; then database 3");
    assert_says(&refusal(&old), last_steps);
    restart(&mut old, &[]);
    old.all.run("FLUSHALL");
    old.all.run("SETRANGE k 3000000 x");
    restart(&mut old, &[STRICT]);
    assert_says(&reshard(&old, &old, &["--yes"]).unwrap_err(), "same number of shards");
    owner(&new, "k").run("CONFIG SET maxmemory 2mb");
    assert_says(&refusal(&old), "shard 0 of 2 is too small");
    owner(&new, "k").run("SET k other");
    assert_says(&refusal(&old), "shard 0 of 2 is not empty");
    assert_eq!(owner(&new, "k").say("GETDEL k"), "other");
    owner(&new, "k").run("CONFIG SET requirepass secret");
    assert_says(&reshard(&old, &new, &["--password=secret"]).unwrap_err(), "lose its password");
}

/// Repeats a command while a pause refuses it, as cluster clients do.
fn retry(deployment: &Sharded, shard: u16, line: &str) -> String {
    wait_for(line, || Some(deployment.resp(shard).say(line)).filter(|it| !it.contains("TRYAGAIN")))
}

/// Sends the first requests of the command, from two shards to one group, and then dies.
fn run_partly(old: &Sharded, new: &Sharded, id: u64, pause_ms: u64, count: usize) {
    let nodes = Vec::from_iter(old.all.nodes.iter().chain(&new.all.nodes));
    let groups = Vec::from_iter(nodes.iter().map(|it| Group::from(it.cluster_status().unwrap())));
    let call = |at: usize, request: Request, chunk: &[u8]| {
        let body = [&serde_json::to_vec(&request).unwrap()[..], b"\n", chunk].concat();
        let path = format!("/cluster/reshard?shard={}", at % 2);
        let (status, body) = http(nodes[at].http, "POST", &path, &body).unwrap();
        // On a busy machine, a short pause can expire early.
        assert!(status == 200 || status == 409 && pause_ms < 60_000, "{}", body.escape_ascii());
        reply_codec::decode(&body.into()).unwrap_or_default()
    };
    let begin = |at: usize| {
        let record = Record {
            id,
            phase: if at < 2 { Phase::Copying } else { Phase::Loading },
            coordinator: groups[0].clone(),
            pause_ms: (at == 0).then_some(pause_ms),
            others: if at < 2 { &groups[2..] } else { &groups[..2] }.to_vec(),
            progress: Default::default(),
            is_inherited: false,
            ancestry: Default::default(),
        };
        (at, Request::Step(Step::Begin(record.into())))
    };
    let requests = (0..3).map(begin).chain([0, 1].map(|at| (at, Request::Step(Step::Pause(id)))));
    let requests = requests.chain([0, 1].map(|at| (at, Request::Pull { id, number: 0 })));
    for (at, request) in requests.chain([(0, Request::Step(Step::Commit(id)))]).take(count) {
        if let [Reply::Bulk(chunk), _] = &call(at, request, &[])[..] {
            call(2, Request::Load, chunk);
        }
    }
}

/// Waits until every group has learned how the attempt has ended. A source that is being copied
/// serves before that, but refuses the next attempt.
fn wait_for_decision(old: &Sharded, new: &Sharded) {
    for node in old.all.nodes.iter().chain(&new.all.nodes) {
        node.wait_for_alarm("resharding", false);
        node.wait_for_alarm("awaiting_switch", false);
    }
}

#[needs("slow-tests")]
#[test]
fn nodes_finish_or_cancel_the_switch_after_the_command_has_died() {
    let (mut old, mut new) = (Sharded::ready(2, 1, &[]), Sharded::ready(1, 1, &[]));
    let increment = format!("INCR {}", old.key(1));
    for count in 1..=7 {
        run_partly(&old, &new, count as u64, 300, count);
        assert_eq!(retry(&old, 1, &increment), count.to_string());
        if count <= 3 {
            old.all.nodes[0].wait_for_alarm("resharding", true);
            old.all.nodes[1].cli(&["cluster", "reshard", "--give-up", "--yes"]).unwrap();
        }
        wait_for_decision(&old, &new);
        assert_eq!(new.resp(0).say("DBSIZE"), "0");
    }
    run_partly(&old, &new, 8, 60_000, 8);
    old.all.kill_all();
    new.all.kill_all();
    old.start_all();
    new.start_all();
    assert_says(&retry(&old, 1, &increment), "MOVED");
    assert_eq!(retry(&new, 0, &increment), "8");
}

#[needs("slow-tests")]
#[test]
fn groups_stay_paused_without_the_coordinator_and_a_repeated_command_finishes() {
    let (mut old, new) = (Sharded::ready(2, 1, &[]), Sharded::ready(1, 1, &[]));
    let increment = format!("INCR {}", old.key(1));
    old.resp(1).run(&increment);
    run_partly(&old, &new, 1, 60_000, 7);
    old.kill(0);
    assert_says(&old.resp(1).say(&increment), "TRYAGAIN");
    assert_says(&new.resp(0).say(&increment), "waits for the switch");
    assert_eq!(get(&old.all.nodes[1], "/watch?prefix=&shard=1").0, 503);
    let give_up = new.all.nodes[0].cli(&["cluster", "reshard", "--give-up", "--yes"]);
    assert_says(&give_up.unwrap_err(), "must name the old deployment");
    old.start_all();
    reshard(&old, &new, &["--yes"]).unwrap();
    assert_eq!(new.resp(0).say(&increment), "2");
}

fn back_up(node: &Node) -> String {
    let file = node.data_dir.with_extension("backup").display().to_string();
    node.cli(&["backup", &file]).unwrap();
    file
}

fn replace(node: &mut Node, backup: &str, flags: &[&str]) {
    node.wipe();
    let dir = node.data_dir.to_str().unwrap();
    let args = ["restore", backup, "--node-id", &node.id, "--data-dir", dir, "--fence-old-cluster"];
    cli(&[&args, flags].concat()).unwrap();
    node.start();
}

#[needs("slow-tests")]
#[test]
fn source_that_is_restored_during_the_copy_serves_only_after_the_decision() {
    let (mut old, mut new) = (Sharded::ready(2, 1, &[]), Sharded::ready(1, 1, &[]));
    let increment = format!("INCR {}", old.key(0));
    for (id, shard) in [(1, 1), (2, 0)] {
        run_partly(&old, &new, id, 60_000, 3);
        let saved = back_up(&old.all.nodes[0]);
        replace(&mut old.all.nodes[shard], &saved, &[&format!("--shard={shard}")]);
        wait_until("the end of the attempt", || new.resp(0).say("DBSIZE") == "0");
        wait_until("both shards", || (0..2).all(|at| old.resp(at).say("DBSIZE") == "0"));
        wait_for_decision(&old, &new);
        std::fs::remove_dir_all(saved).unwrap();
    }
    run_partly(&old, &new, 3, 60_000, 3);
    let saved = back_up(&old.all.nodes[0]);
    run_partly(&old, &new, 3, 60_000, 8);
    assert_eq!(retry(&new, 0, &increment), "1");
    new.kill(0);
    replace(&mut old.all.nodes[0], &saved, &["--shard=0"]);
    wait_until("a refusal", || {
        let reply = old.resp(0).say(&increment);
        assert_ne!(reply, "1");
        reply.contains("waits for the switch")
    });
    new.start_all();
    old.all.nodes[0].wait_for_alarm("resharded", true);
    assert_eq!(retry(&new, 0, &increment), "2");
}

#[needs("slow-tests")]
#[test]
fn replacement_from_before_the_resharding_fences_the_new_deployment() {
    for is_in_place in [true, false] {
        let (mut old, new) = (Sharded::ready(1, 1, &[STRICT]), Sharded::ready(2, 1, &[]));
        let (saved, mut spare) = (back_up(&old.all.nodes[0]), Sharded::stopped(1, 1, &[]));
        reshard(&old, &new, &["--yes"]).unwrap();
        let plan = [
            "restore",
            &saved,
            "--node-id=A",
            "--data-dir",
            &format!("{saved}.new"),
            "--fence-old-cluster",
            "--dry-run",
        ];
        assert_says(&cli(&plan).unwrap(), "resharded deployment, which this one may stop");
        let restored = &mut if is_in_place { &mut old } else { &mut spare }.all.nodes[0];
        replace(restored, &saved, &[]);
        new.all.nodes.iter().for_each(|node| node.wait_for_alarm("superseded", true));
        restored.wait_for_write();
    }
}

#[needs("slow-tests")]
#[test]
fn new_deployment_fences_the_clusters_that_its_source_had_replaced() {
    let (mut lost, new) = (Sharded::ready(1, 1, &[]), Sharded::ready(2, 1, &[]));
    let mut old = Sharded::stopped(1, 1, &[STRICT]);
    let saved = back_up(&lost.all.nodes[0]);
    lost.kill(0);
    replace(&mut old.all.nodes[0], &saved, &[]);
    old.all.nodes[0].wait_for_write();
    reshard(&old, &new, &["--yes"]).unwrap();
    old.kill(0);
    lost.all.nodes[0].start();
    lost.all.nodes[0].wait_for_alarm("superseded", true);
    assert_eq!(retry(&new, 0, &format!("INCR {}", new.key(0))), "1");
}

#[test]
fn incomplete_data_is_not_restored() {
    let (old, new) = (Sharded::ready(2, 1, &[]), Sharded::ready(1, 1, &[]));
    run_partly(&old, &new, 1, 60_000, 6);
    let file = new.all.dir().join("saved");
    new.all.nodes[0].cli(&["backup", "--stale", file.to_str().unwrap()]).unwrap();
    let restored = Sharded::stopped(1, 1, &[]).all.nodes[0].restore(&file);
    assert_says(&restored.unwrap_err(), "middle of a resharding");
}

#[needs("slow-tests")]
#[test]
fn scheduled_backup_follows_the_switch_even_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    let old = Sharded::ready(2, 1, &[]);
    let mut new = Sharded::ready(1, 1, &["--backup-dir", location, "--backup-interval=24h"]);
    let wait_for_backups = |count| {
        wait_for("the backups", || {
            let files = std::fs::read_dir(location).unwrap().map(|it| it.unwrap().path());
            let files =
                Vec::from_iter(files.filter(|it| it.extension() == Some("backup".as_ref())));
            files.iter().max().filter(|_| files.len() == count).cloned()
        })
    };
    wait_for_backups(1);
    old.resp(0).run(&format!("SET {} v", old.key(0)));
    reshard(&old, &new, &["--yes"]).unwrap();
    let newest = wait_for_backups(2);

    // The node stops before its backup is stored.
    new.kill(0);
    std::fs::remove_file(newest).unwrap();
    new.start_all();
    let newest = wait_for_backups(2);
    let mut restored = Sharded::stopped(1, 1, &[]);
    restored.all.nodes[0].restore(&newest).unwrap();
    restored.start_all();
    assert_eq!(restored.resp(0).say("DBSIZE"), "1");

    new.kill(0);
    new.start_all();
    new.all.nodes[0].wait_for_write();
    std::thread::sleep(std::time::Duration::from_millis(500));
    assert_eq!(wait_for_backups(2), newest, "a restart has repeated the backup");
}

#[needs("slow-tests")]
#[test]
fn runbook_runs_as_written() {
    let page =
        include_str!("../../../docs/operate/reshard.md").replace("-p 7001", "-p $RAFTKV_RESP_PORT");
    Shell::start(&page.replace("GET greeting", "GET greeting | grep -x hello"))
        .run("Move the data");
}

#[test]
fn users_carry_over_with_tls_and_a_password() {
    let pki = Pki::new("A B");
    let [old, new] = [1, 2].map(|count| {
        let mut deployment = Sharded::stopped(count, 1, &[STRICT, "--requirepass=secret"]);
        deployment.all.nodes.iter_mut().for_each(|node| pki.configure(node));
        deployment.all.start_all();
        deployment
    });
    let connect = |node: &Node, login: &str| {
        wait_for("a login over TLS", || {
            let mut client = pki.resp(node.resp, None).ok()?;
            (client.say(login) == "OK" && client.say("DBSIZE").len() == 1).then_some(client)
        })
    };
    new.all.nodes.iter().for_each(|node| drop(connect(node, "AUTH secret")));
    let (mut admin, key) = (connect(&old.all.nodes[0], "AUTH secret"), new.key(1));
    assert_eq!(admin.say("ACL SETUSER app on >pw ~* +@all -flushall"), "OK");
    admin.run(&format!("SET {key} v"));
    let to = format!("--to=127.0.0.1:{}", new.all.nodes[0].http);
    let run = |user, password| {
        pki.cli(&old.all.nodes[0], &["cluster", "reshard", "--yes", &to, user, password])
    };
    assert_says(&run("--user=app", "--password=pw").unwrap_err(), "+@all");
    run("--user=default", "--password=secret").unwrap();
    assert_eq!(connect(&new.all.nodes[1], "AUTH app pw").say(&format!("GET {key}")), "v");
}
