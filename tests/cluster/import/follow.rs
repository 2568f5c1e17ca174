//! `raftkv import --follow`.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{
    Cluster, FORWARD, cli, free_port, program, run_to_end, wait_for,
};

use super::content::{assert_equal, fill};
use super::harness::{
    Importer, SAFE, SERVERS, SYSTEM, Server, Stop, assert_says, await_copy, call, number,
    start_cluster,
};

fn write_until(server: &Server, is_stopped: &AtomicBool) {
    let mut resp = server.resp();
    for round in (0..).take_while(|_| !is_stopped.load(Ordering::SeqCst)) {
        let (push, pop) = (format!("RPUSH queue {round} {round}"), "LMOVE queue done LEFT RIGHT");
        for line in ["INCR counter", "SELECT 2", "MULTI", &push, pop, "EXEC", "SELECT 0"] {
            call(&mut resp, line);
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[needs("redis-7.0", "slow-tests")]
#[test]
fn follow_applies_each_write_once_through_failover_reconnect_and_restart() {
    let server = Server::start(SYSTEM, &["--repl-backlog-size", "100mb"]);
    let (mut cluster, first) = start_cluster(3, &[FORWARD]);
    let is_stopped = AtomicBool::new(false);
    let survivor = (first + 1) % 3;
    let mut importer = std::thread::scope(|scope| {
        let _stop = Stop(&is_stopped);
        scope.spawn(|| write_until(&server, &is_stopped));
        let mut importer = Importer::start(&cluster.nodes[first], &server.url(), &["--follow"]);
        importer.await_output("imported");
        await_copy(&server, &cluster.nodes[survivor]);
        cluster.nodes[first].kill();
        await_copy(&server, &cluster.nodes[survivor]);
        server.run(&["CLIENT KILL TYPE replica"]);
        await_copy(&server, &cluster.nodes[survivor]);
        importer.await_output("following: lag");
        drop(importer);
        Importer::start(&cluster.nodes[survivor], &server.url(), &["--follow", "--verify"])
    });
    importer.await_output(SAFE);
    let output = importer.stop().unwrap();
    assert_says(&output, &["continuing at offset", "verified", "has every write"]);
    assert!(!output.contains("imported"), "{output}");
    assert_equal(server.resp(), cluster.nodes[survivor].resp(), "after the switch");

    // The clients have switched, so the source must not overwrite their writes.
    call(&mut cluster.nodes[survivor].resp(), "INCR counter");
    let error = Importer::start(&cluster.nodes[survivor], &server.url(), &["--follow"]).end();
    assert_says(&error.unwrap_err(), &["clients have written", "--replace"]);
}

#[needs("redis-7.0", "redis-7.2", "redis-7.4", "redis-8.8", "valkey-9.1", "slow-tests")]
#[test]
fn follow_replays_the_stream_of_each_server() {
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    for name in SERVERS {
        let server = Server::start(name, &[]);
        call(&mut node.resp(), "FLUSHALL");
        server.run(&["SET flushed v"]);
        let mut importer = Importer::start(node, &server.url(), &["--follow"]);
        importer.await_output("imported");
        server.run(&["FLUSHALL", "SET swapped v", "SWAPDB 0 1", "PUBLISH channel message"]);
        fill(&mut server.resp());
        server.run(&[
            "SPOP big-set 5",
            "INCRBYFLOAT float 0.1",
            "EXPIRE set 1000",
            "PFCOUNT dense",
        ]);
        server.run(&["XADD big-stream MAXLEN ~ 1000 * f v", "COPY hash hash DB 4", "DEL dense"]);
        if name == "redis-8.8" {
            server.run(&[
                "XADD stream MAXLEN 9 IDMP producer 1 * f v",
                "XNACK stream group FAIL IDS 1 1-1",
                "ZUNIONSTORE counts 2 zset set AGGREGATE COUNT",
            ]);
        }
        await_copy(&server, node);
        importer.stop().unwrap();
        assert_equal(server.resp(), node.resp(), name);
    }
}

#[needs("redis-7.0")]
#[test]
fn key_outlives_its_deadline_until_the_extension_arrives() {
    let server = Server::start(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    let mut importer = Importer::start(node, &server.url(), &["--follow"]);
    importer.await_output("imported");
    // On a stalled machine the source itself may expire the key.
    let importer = loop {
        server.run(&["SET session v PX 1000"]);
        await_copy(&server, node);
        drop(importer);
        let is_extended = call(&mut server.resp(), "PERSIST session") == Value::Integer(1);
        wait_for("the deadline", || (call(&mut resp, "GET session") == Value::Null).then_some(()));
        importer = Importer::start(node, &server.url(), &["--follow"]);
        if is_extended {
            break importer;
        }
    };
    await_copy(&server, node);
    assert_eq!(call(&mut resp, "TTL session"), Value::Integer(-1));
    assert!(!importer.output().contains("imported"));

    // A client's write is protected also after the importer was killed.
    drop(importer);
    call(&mut resp, "SET session refreshed");
    let error = Importer::start(node, &server.url(), &["--follow"]).end().unwrap_err();
    assert_says(&error, &["clients have written"]);
    call(&mut resp, "FLUSHALL");
    Importer::start(node, &server.url(), &["--follow"]).await_output("imported 2 keys");
}

#[needs("redis-7.0")]
#[test]
fn full_resync_drops_deleted_keys_but_not_the_copy_of_a_source_with_other_data() {
    let flags = ["--repl-backlog-size", "16384", "--repl-diskless-sync", "no"];
    let server = Server::start(SYSTEM, &flags);
    let (cluster, _) = start_cluster(1, &[]);
    let (node, mut resp) = (&cluster.nodes[0], cluster.nodes[0].resp());
    call(&mut resp, "SET mine kept");
    let library =
        r##"FUNCTION LOAD "#!lua name=l\x0aredis.register_function('f', function() end)""##;
    server.run(&["MSET deleted v counter 1", library]);
    let mut importer = Importer::start(node, &server.url(), &["--follow"]);
    importer.await_output("imported");
    await_copy(&server, node);
    drop(importer);
    let large = format!("SET large {}", "x".repeat(100_000));
    server
        .run(&[&["DEL deleted", "INCR counter", "FUNCTION FLUSH"][..], &[&large[..]; 30]].concat());
    let mut importer = Importer::start(node, &server.url(), &["--follow", "--replace"]);
    importer.await_output("copying it again");
    await_copy(&server, node);
    assert_eq!(call(&mut resp, "EXISTS deleted mine large"), Value::Integer(2));
    assert_eq!(number(&mut resp, "counter"), Some(2));
    assert_eq!(call(&mut resp, "FUNCTION LIST"), Value::Array(vec![]));

    let port = server.port;
    drop(server);
    let (other, dir) = (Server::start(SYSTEM, &[]), tempfile::tempdir().unwrap());
    other.run(&["SET new v"]);
    std::fs::copy(other.save(), dir.path().join("dump.rdb")).unwrap();
    let other = Server::start_in(SYSTEM, dir, port, &flags);
    assert_says(&importer.end().unwrap_err(), &["lacks most of the cluster's keys"]);
    assert_says(&node.cli(&["import", &other.url(), "--replace"]).unwrap(), &["imported 1 keys"]);
    assert_eq!(call(&mut resp, "EXISTS counter large new"), Value::Integer(3));
    node.cli(&["import", &other.url(), "--replace-all-imports"]).unwrap();
    assert_eq!(call(&mut resp, "EXISTS counter large mine new"), Value::Integer(2));
}

#[needs("redis-7.0")]
#[test]
fn follow_stops_at_a_write_that_the_cluster_cannot_hold() {
    let server = Server::start(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &["--max-value-bytes=8MiB"]);
    let node = &cluster.nodes[0];
    let mut importer = Importer::start(node, &server.url(), &["--follow"]);
    importer.await_output("imported");
    server.run(&["SET before v", "SETRANGE large 9000000 x", "SET after v"]);
    assert_says(&importer.end().unwrap_err(), &["key \"large\"", "--max-value-bytes"]);
    assert_eq!(call(&mut node.resp(), "EXISTS before large after"), Value::Integer(1));

    server.run(&["DEL large"]);
    let _importer = Importer::start(node, &server.url(), &["--follow"]);
    await_copy(&server, node);
    assert_equal(server.resp(), node.resp(), "after the correction");
}

#[needs("redis-7.0", "slow-tests")]
#[test]
fn failed_downloads_are_retried_with_a_backoff() {
    let server = Server::start(SYSTEM, &["--repl-diskless-sync", "no"]);
    let (cluster, _) = start_cluster(1, &[]);
    // Without its directory, the server cannot save a snapshot.
    std::fs::remove_dir_all(server.dir.path()).unwrap();
    let started = Instant::now();
    let mut importer = Importer::start(&cluster.nodes[0], &server.url(), &["--follow"]);
    wait_for("three attempts", || {
        (0..3).all(|count| !server.has_info(&format!("sync_full:{count}\r"))).then_some(())
    });
    server.run(&["CONFIG SET repl-diskless-sync yes"]);
    importer.await_output("imported");
    assert!(started.elapsed() >= Duration::from_millis(500 + 1000 + 2000));
}

#[needs("redis-7.0")]
#[test]
fn snapshot_that_cannot_be_stored_is_not_requested_again() {
    let server = Server::start(SYSTEM, &["--rdbcompression", "no"]);
    let (cluster, _) = start_cluster(1, &[]);
    server.run(&["SETRANGE large 100000 x"]);
    // The limit on the size of files stands for a full disk.
    for (at, setup) in ["trap '' XFSZ; ulimit -f 8", "export TMPDIR=/dev/null"].iter().enumerate() {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{setup}; exec \"$@\""), "sh", &program(), "import"]);
        shell.args([&server.url(), "--follow", "--endpoint", &cluster.nodes[0].endpoint()]);
        let output = run_to_end(shell);
        assert!(!output.status.success());
        assert_says(&String::from_utf8_lossy(&output.stderr), &["temporary file", "set TMPDIR"]);
        assert!(server.has_info(&format!("sync_full:{}\r", at + 1)));
    }
}

#[needs("redis-7.0", "slow-tests")]
#[test]
fn source_needs_its_password_and_certificates() {
    let cluster = Cluster::start(1, &[]);
    let (node, certs) = (&cluster.nodes[cluster.leader()], cluster.dir().join("certs"));
    let path = |name: &str| certs.join(name).to_str().unwrap().to_owned();
    cli(&["certs", "--out", &path(""), "A=127.0.0.1", "--client", "importer"]).unwrap();
    let port = free_port().to_string();
    let (ca, cert, key) = (path("ca.pem"), path("A.pem"), path("A.key"));
    let tls = ["--tls-port", &port, "--tls-ca-cert-file", &ca];
    let flags = [&tls[..], &["--tls-cert-file", &cert, "--tls-key-file", &key]].concat();
    let server = Server::start(SYSTEM, &flags);
    let user = "ACL SETUSER copy on >p@ss/hunter2 +psync +replconf";
    server.run(&["SET k v", user, "CONFIG SET repl-ping-replica-period 1 requirepass other"]);

    let run = |credentials: &str, flags: &[&str]| {
        Importer::start(node, &format!("rediss://{credentials}127.0.0.1:{port}"), flags)
    };
    let (cert, key) = (path("importer.pem"), path("importer.key"));
    let flags = ["--source-cacert", &ca, "--source-cert", &cert, "--source-key", &key, "--follow"];
    for (credentials, flags, expected) in [
        ("", &flags[..], "needs a password"),
        (":hunter2@", &flags, "WRONGPASS"),
        (":hunter2@", &[], "TLS with rediss://127.0.0.1"),
    ] {
        let error = run(credentials, flags).end().unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
    // This user may not run INFO.
    let mut importer = run("copy:p%40ss%2Fhunter2@", &flags);
    importer.await_output(SAFE);
    assert_eq!(call(&mut node.resp(), "GET k").text(), Some("v"));
    assert!(!importer.stop().unwrap().contains("hunter2"));
}

#[needs("redis-7.0")]
#[test]
fn self_signed_certificate_is_trusted_only_as_itself() {
    let (cluster, _) = start_cluster(1, &[]);
    let create = |name: &str, years: i32| {
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(2000 + years, 1, 1);
        let key = rcgen::KeyPair::generate().unwrap();
        let path = cluster.dir().join(name).to_str().unwrap().to_owned();
        std::fs::write(&path, params.self_signed(&key).unwrap().pem() + &key.serialize_pem())
            .unwrap();
        path
    };
    let (own, other, expired) = (create("own", 500), create("other", 500), create("expired", 1));
    let port = free_port().to_string();
    let tls = ["--tls-port", &port, "--tls-auth-clients", "no"];
    let flags = [&tls[..], &["--tls-cert-file", &own, "--tls-key-file", &own]].concat();
    let server = Server::start(SYSTEM, &flags);
    server.run(&["SET k v"]);
    let run = |host: &str, ca: &str, flags: &[&str]| {
        let url = format!("rediss://{host}:{port}");
        cluster.nodes[0]
            .cli(&[&["import", &url, "--replace", "--source-cacert", ca], flags].concat())
    };
    assert_says(&run("127.0.0.1", &own, &[]).unwrap(), &["imported 1 keys"]);
    assert_says(&run("localhost", &own, &[]).unwrap_err(), &["TLS with"]);
    let skip = ["--source-skip-hostname-check"];
    run("localhost", &own, &skip).unwrap();
    assert_says(&run("127.0.0.1", &other, &skip).unwrap_err(), &["TLS with"]);
    server.run(&[&format!("CONFIG SET tls-cert-file {expired} tls-key-file {expired}")]);
    assert_says(&run("127.0.0.1", &expired, &skip).unwrap_err(), &["expired"]);
}
