//! `raftkv export`, `GET /export` and `redis-cli --rdb`.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::JoinHandle;

use raftkv_storage::keyspace::rdb_file::{FileReader, Limits, Record};
use raftkv_test_support::keyspace::split;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Value, http_get};
use raftkv_test_support::process::redis::{self, CURRENT, Redis, SYSTEM};
use raftkv_test_support::process::{Cluster, Node, TIMEOUT, cli, program, run_to_end, wait_for};

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('answer', function() return 42 end)";

/// Starts a cluster with a function library, and a key in each of two databases.
fn start(size: usize, flags: &[&str]) -> Cluster {
    let cluster = Cluster::ready(size, flags);
    let mut client = cluster.nodes[cluster.leader()].resp();
    assert_eq!(client.call(&["FUNCTION", "LOAD", LIBRARY]).unwrap().text(), Some("lib"));
    assert_eq!(["SET a 1", "SELECT 5", "SET b 2 EX 9000"].map(|line| client.say(line)), ["OK"; 3]);
    cluster
}

/// Returns the sorted keys of a file, and its number of libraries.
pub(crate) fn contents(file: &[u8]) -> (Vec<String>, usize) {
    let limits = Limits { value_bytes_max: 1 << 20, part_bytes: 1 << 20, part_bytes_max: 2 << 20 };
    let mut reader = FileReader::new(file, limits).unwrap();
    let (mut keys, mut libraries) = (Vec::new(), 0);
    while let Some(record) = reader.next_record().unwrap() {
        match record {
            Record::Part(part) => keys.push(String::from_utf8(part.key).unwrap()),
            other => libraries += usize::from(matches!(other, Record::Library(_))),
        }
    }
    // `Cluster::leader` writes this key.
    keys.retain(|key| key != "leader?");
    keys.sort();
    (keys, libraries)
}

/// Returns the command-line clients of three servers.
pub(crate) fn clients() -> [PathBuf; 3] {
    [(SYSTEM, "redis-cli"), (CURRENT, "redis-cli"), ("valkey-9.1", "valkey-cli")]
        .map(|(server, name)| redis::program(server, name))
}

/// Runs `redis-cli` with options that end in `--rdb` or the like. Returns the file or the output.
pub(crate) fn fetch(client: &Path, node: &Node, options: &[&str]) -> Result<Vec<u8>, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut command = Command::new(client);
    let output =
        run_to_end(command.args(["-p", &node.resp.to_string()]).args(options).arg(file.path()));
    match output.status.success() {
        true => Ok(fs::read(file.path()).unwrap()),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    }
}

/// Answers one HTTP request with this body. Returns the server's address and its thread.
pub(crate) fn serve_once(body: Vec<u8>) -> (String, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
        write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", body.len()).unwrap();
        stream.write_all(&body).unwrap();
    });
    (endpoint, server)
}

#[needs("redis-7.0")]
#[test]
fn export_writes_a_private_file_that_redis_loads() {
    let cluster = start(1, &[]);
    let (node, file) = (&cluster.nodes[0], cluster.dir().join("dump.rdb"));
    let report = node.cli(&["export", file.to_str().unwrap(), "--json"]).unwrap();
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    let counts = ["keys", "databases", "libraries", "rdb_version"].map(|name| &report[name]);
    assert_eq!(counts, [3, 2, 1, 10]);
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let piped =
        run_to_end(Command::new(program()).args(["export", "-", "--endpoint", &node.endpoint()]));
    assert_eq!(contents(&piped.stdout), (vec!["a".into(), "b".into()], 1));
    assert_eq!(http_get(node.http, "/export?format=json").unwrap().0, 400);
    let metrics = String::from_utf8(http_get(node.http, "/metrics").unwrap().1).unwrap();
    assert!(!metrics.contains("last_backup_timestamp_seconds 1"), "{metrics}");
    let mut redis = Redis::start(SYSTEM).load(&fs::read(&file).unwrap());
    assert_eq!(redis.call(&split("FCALL answer 0")), "42");
}

#[test]
fn a_damaged_download_leaves_the_old_file() {
    let cluster = start(1, &[]);
    let (good, file) = (http_get(cluster.nodes[0].http, "/export").unwrap().1, tempfile::tempdir());
    let (dir, mut flipped) = (file.unwrap(), good.clone());
    *flipped.last_mut().unwrap() ^= 1;
    let file = dir.path().join("dump.rdb");
    fs::write(&file, "old").unwrap();
    for body in [flipped, good[..good.len() - 9].to_vec(), [&good[..], b"x"].concat(), Vec::new()] {
        let (endpoint, server) = serve_once(body);
        let error = cli(&["export", file.to_str().unwrap(), "--endpoint", &endpoint]).unwrap_err();
        server.join().unwrap();
        assert!(error.contains("the export failed"), "{error}");
        assert_eq!(fs::read(&file).unwrap(), b"old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}

/// Each transaction renames all keys to the next generation.
#[needs("slow-tests")]
#[test]
fn an_export_from_a_follower_has_whole_transactions_and_every_earlier_one() {
    const KEYS: usize = 50;
    let cluster = start(3, &["--routing=forward"]);
    let (node, is_done) = (&cluster.nodes[cluster.follower()], AtomicBool::new(false));
    let acknowledged = AtomicI64::new(0);
    let write = || {
        let mut client = node.resp();
        for generation in (1..).take_while(|_| !is_done.load(Ordering::SeqCst)) {
            client.call(&["MULTI"]).unwrap();
            client.call(&["FLUSHALL"]).unwrap();
            for key in 0..KEYS {
                client.call(&["SET", &format!("{generation}:{key}"), "v"]).unwrap();
            }
            if let Value::Array(_) = client.call(&["EXEC"]).unwrap() {
                acknowledged.store(generation, Ordering::SeqCst);
            }
        }
    };
    let export = || {
        let mut before = 0;
        for _ in 0..10 {
            before = wait_for("a transaction", || {
                Some(acknowledged.load(Ordering::SeqCst)).filter(|it| *it > before)
            });
            let fetch = || http_get(node.http, "/export").ok().filter(|reply| reply.0 == 200);
            let (keys, _) = contents(&wait_for("an export", fetch).1);
            let generations = keys.iter().map(|key| key.split(':').next().unwrap().parse());
            let generations: Vec<i64> = generations.map(Result::unwrap).collect();
            assert_eq!(generations, [generations[0]; KEYS]);
            assert!(generations[0] >= before);
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(write);
        let result = scope.spawn(export).join();
        is_done.store(true, Ordering::SeqCst);
        result.unwrap();
    });
}

#[needs("redis-cli", "redis-8.8", "valkey-9.1", "slow-tests")]
#[test]
fn redis_cli_fetches_the_file_from_any_node_in_both_routing_modes() {
    for routing in ["--routing=redirect", "--routing=forward"] {
        let cluster = start(3, &[routing]);
        for node in [cluster.leader(), cluster.follower()].map(|index| &cluster.nodes[index]) {
            for client in clients() {
                let fetch = |option| wait_for(option, || fetch(&client, node, &[option]).ok());
                assert_eq!(contents(&fetch("--rdb")), (vec!["a".into(), "b".into()], 1));
                assert_eq!(contents(&fetch("--functions-rdb")), (Vec::new(), 1));
            }
        }
    }
}

#[test]
fn bare_sync_sends_the_file_after_its_length() {
    let cluster = start(1, &[]);
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.nodes[0].resp)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(b"SYNC\r\n").unwrap();
    let (mut reader, mut header, mut file) = (BufReader::new(stream), String::new(), Vec::new());
    reader.read_line(&mut header).unwrap();
    assert!(header.starts_with('$'), "{header}");
    reader.read_to_end(&mut file).unwrap();
    assert_eq!(header, format!("${}\r\n", file.len()));
    assert_eq!(contents(&file), (vec!["a".into(), "b".into()], 1));
}

#[needs("redis-cli", "redis-8.8", "valkey-9.1")]
#[test]
fn redis_cli_backs_up_the_cluster() {
    let cluster = start(3, &[]);
    let address = format!("127.0.0.1:{}", cluster.nodes[cluster.follower()].resp);
    for client in clients() {
        let dir = wait_for("the backup", || {
            let (dir, mut command) = (tempfile::tempdir().unwrap(), Command::new(&client));
            command.args(["--cluster", "backup", &address]).arg(dir.path());
            run_to_end(command).status.success().then_some(dir)
        });
        let mut paths = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
        let file = paths.find(|path| path.extension().is_some_and(|it| it == "rdb")).unwrap();
        assert_eq!(contents(&fs::read(file).unwrap()).0, ["a", "b"]);
    }
}

#[needs("redis-cli", "redis-8.8", "valkey-9.1")]
#[test]
fn sync_needs_all_keys_and_refuses_replicas() {
    let cluster = start(1, &[]);
    let (node, mut client) = (&cluster.nodes[0], cluster.nodes[0].resp());
    let mut call = |line: &str| client.call(&split(line)).unwrap();
    assert_eq!(call("REPLCONF listening-port 6380 capa eof capa psync2").text(), Some("OK"));
    assert!(call("PSYNC ? -1").text().unwrap().contains("cannot have Redis replicas"));
    assert!(call("SYNC").text().unwrap().contains("cannot have Redis replicas"));
    for (user, rules) in [
        ("all", "%R~* +sync +replconf"),
        ("some", "~a* +@all"),
        ("writer", "%W~* +@all"),
        ("app", "~* +@all -sync"),
    ] {
        assert_eq!(call(&format!("ACL SETUSER {user} on >secret {rules}")).text(), Some("OK"));
    }
    let mut bare = node.resp();
    bare.call(&["AUTH", "some", "secret"]).unwrap();
    assert!(bare.call(&["SYNC"]).unwrap().text().unwrap().contains("NOPERM"));
    assert_eq!(call("REPLCONF rdb-only 1").text(), Some("OK"));
    for user in ["some", "writer", "app"] {
        assert_eq!(call(&format!("AUTH {user} secret")).text(), Some("OK"));
        assert!(call("SYNC").text().unwrap().contains("NOPERM"), "{user}");
    }
    for client in clients() {
        let file = fetch(&client, node, &["--user", "all", "--pass", "secret", "--rdb"]);
        assert_eq!(contents(&file.unwrap()).0, ["a", "b"]);
    }
}
