//! Runs the shell blocks of `docs/operate/archive.md`, and checks the destinations of
//! `raftkv backup`.

use std::fs;
use std::process::Command;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::seaweed::{BUCKET, Seaweed};
use raftkv_test_support::process::{
    Cluster, Permit, assert_says, cli, free_port, program, refusal, wait_for, wait_until,
};
use serde_json::Value as Json;

use crate::shell::Bash;

const PAGE: &str = include_str!("../../docs/operate/archive.md");
const SECRET: &str = "a-value-that-must-not-be-stored-in-the-clear";

fn json(output: Result<String, String>) -> Json {
    serde_json::from_str(&output.unwrap()).unwrap()
}

#[needs("curl", "openssl", "slow-tests")]
#[test]
fn runbooks_work_as_written() {
    let (_permit, [grpc, http, resp]) = (Permit::shared(), [(); 3].map(|()| free_port()));
    let mut bash = Bash::start(&[
        ("RAFTKV_GRPC_PORT", grpc.to_string()),
        ("RAFTKV_HTTP_PORT", http.to_string()),
        ("RAFTKV_RESP_PORT", resp.to_string()),
    ]);
    let page = PAGE.replace(":8001", &format!(":{http}"));
    let mut blocks = page.split("```sh\n").skip(1).map(|it| it.split_once("```").unwrap().0);
    let mut run_next = |bash: &mut Bash| bash.run(blocks.next().unwrap());
    let say = |line: &str| Resp::connect(resp).unwrap().say(line);
    let await_node = || {
        let write = || Resp::connect(resp).ok()?.call(&["SET", "probe", "1"]).ok();
        wait_until("a write", || write().is_some_and(|reply| reply.text() == Some("OK")));
    };
    let await_archived = |bash: &mut Bash, key: &str| {
        let find = format!("raftkv archive find archive --key {key} || true");
        wait_until("the upload", || bash.run(&find).contains(key));
    };

    run_next(&mut bash);
    await_node();
    // Writes before the first base are in that base, and not in the log.
    let status = "if raftkv archive status archive; then echo found; fi";
    wait_until("the first base", || bash.run(status).ends_with("found\n"));
    say("MSET user:1 old user:2 old");
    await_archived(&mut bash, "user:1");
    run_next(&mut bash);

    for line in ["RPUSH jobs last", "FLUSHALL", "MSET user:2 new user:3 new"] {
        say(line);
    }
    await_archived(&mut bash, "user:3");
    let report = run_next(&mut bash);
    assert_says(&report, "found FLUSHALL");
    assert_says(&report, "imported 3 keys");
    assert_says(&report, "kept 1 keys");
    let state = || ["GET user:1", "GET user:2", "EXISTS user:3", "LINDEX jobs 0"].map(say);
    assert_eq!(state(), ["old", "new", "1", "last"]);

    run_next(&mut bash);
    await_node();
    assert_eq!(state(), ["old", "old", "0", "last"]);
    assert_says(&run_next(&mut bash), "encrypted");
    assert_eq!(blocks.next(), None, "a block is untested");
}

#[test]
fn backup_is_encrypted_with_a_key_and_named_in_a_directory() {
    let cluster = Cluster::ready(1, &[]);
    let (node, dir) = (&cluster.nodes[0], cluster.dir().display());
    let [key, wrong] = ["ab", "cd"].map(|digits| {
        fs::write(cluster.dir().join(digits), digits.repeat(32)).unwrap();
        format!("--archive-key-file={dir}/{digits}")
    });
    node.resp().say(&format!("SET key {SECRET}"));
    let back_up = |args: &[&str]| {
        let report = json(node.cli(&[&["backup", "--json"], args].concat()));
        let file = report["file"].as_str().unwrap().to_owned();
        let bytes = fs::read(&file).unwrap();
        assert_eq!(report["bytes"], bytes.len());
        (file, String::from_utf8_lossy(&bytes).into_owned())
    };
    let (plain, content) = back_up(&[&format!("file://{dir}/new/")]);
    assert!(content.starts_with("raftkvBK") && content.contains(SECRET));
    let (encrypted, content) = back_up(&[&format!("{dir}/new"), &key]);
    assert!(plain < encrypted && plain.starts_with(&format!("{dir}/new/raftkv-20")), "{plain}");
    assert!(!content.contains(SECRET));

    let inspect = |args: &[&str]| cli(&[&["inspect", "backup", "--json"], args].concat());
    assert_eq!(json(inspect(&[&encrypted, &key]))["digest"], json(inspect(&[&plain]))["digest"]);
    assert_says(&inspect(&[&encrypted]).unwrap_err(), "--archive-key-file");
    assert_says(&inspect(&[&encrypted, &wrong]).unwrap_err(), "wrong key");
}

#[test]
fn added_or_rotated_key_alone_restores_the_end() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let mut cluster = Cluster::ready(1, &["--archive", &path("archive")]);
    wait_until("the first base", || cli(&["archive", "status", &path("archive")]).is_ok());
    cluster.nodes[0].add_flag(&format!("--archive-key-file={}", path("key")));
    for digits in ["ab", "cd"] {
        fs::write(path("key"), digits.repeat(32)).unwrap();
        cluster.nodes[0].restart();
        cluster.put(digits, "value");
        wait_until("a restore with the new key", || {
            let _ = fs::remove_dir_all(path("data"));
            let source = ["restore", &path("archive"), "--archive-key-file", &path("key")];
            cli(&[&source[..], &["--node-id=A", "--data-dir", &path("data")]].concat()).is_ok()
        });
    }
}

#[test]
fn url_is_never_taken_for_a_local_path() {
    let (cluster, dir) = (Cluster::ready(1, &[]), tempfile::tempdir().unwrap());
    for (command, url) in [("backup", "gs://b/x"), ("export", "gs://b/x"), ("export", "s3://b/x")] {
        let parent = dir.path().join(url).with_file_name("");
        fs::create_dir_all(&parent).unwrap();
        let args = [command, url, "--endpoint", &cluster.nodes[0].endpoint()];
        assert_says(&refusal(Command::new(program()).current_dir(&dir).args(args)), &url[..5]);
        assert_eq!(fs::read_dir(parent).unwrap().count(), 0);
    }
}

#[test]
#[ignore = "long"]
fn keys_return_from_a_backup_and_an_archive_in_s3() {
    let (store, url) = (Seaweed::start(), format!("s3://{BUCKET}/production"));
    let key = store.dir.path().join("key");
    fs::write(&key, "ab".repeat(32)).unwrap();
    let (access, key) = (store.flags(), format!("--archive-key-file={}", key.display()));
    let access: Vec<_> = access.iter().chain([&key]).map(String::as_str).collect();
    let cluster = Cluster::ready(1, &[&["--archive", &url], &access[..]].concat());
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    let offline = |args: &[&str]| cli(&[args, &access, &["--json"]].concat());
    let online = |args: &[&str]| json(node.cli(&[args, &access, &["--json"]].concat()));
    let await_logged = |name: &str| {
        wait_for(name, || {
            let found = offline(&["archive", "find", &url, "--command", name]).ok()?;
            json(Ok(found))["matches"].get(0).cloned()
        })
    };
    wait_for("the first base", || offline(&["archive", "status", &url]).ok());
    resp.say("MSET a 1 b 2 c 3");
    await_logged("MSET");
    // The archive's own URL has no slash at its end, but must not become an object.
    let backup = online(&["backup", &url])["file"].as_str().unwrap().to_owned();
    assert!(backup.starts_with(&format!("{url}/raftkv-")), "{backup}");
    let named = format!("s3://{BUCKET}/named.backup");
    assert_eq!(online(&["backup", &named])["file"], named);
    let inspect = |url: &str| offline(&["inspect", "backup", url]);
    assert_eq!(json(inspect(&named))["digest"], json(inspect(&backup))["digest"]);
    assert_says(&inspect(&format!("{named}.missing")).unwrap_err(), "no backup");

    resp.say("APPEND b 0");
    let appended = await_logged("APPEND");
    resp.say("DEL a b c");
    await_logged("DEL");
    assert_eq!(online(&["import", &url, "--match=[a-c]"])["keys"], 0);
    assert_eq!(online(&["import", &backup, "--match=a"])["keys"], 1);
    let time = appended["time"].as_str().unwrap();
    assert_eq!(online(&["import", &url, "--match=[ab]", "--to-time", time])["kept"], 1);
    assert_eq!(["GET a", "GET b", "EXISTS c"].map(|line| resp.say(line)), ["1", "20", "0"]);
}
