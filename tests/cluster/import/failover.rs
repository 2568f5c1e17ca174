//! A source that fails over, by FAILOVER, by hand or by Sentinel, while it is followed.

use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::SeqCst};
use std::time::Duration;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::{free_port, wait_for};

use super::content::{assert_equal, items};
use super::harness::{
    Importer, SYSTEM, Server, Stop, UNSAFE, assert_says, await_copy, call, number, start_cluster,
    try_call,
};

/// Writes to whichever port is current, and ignores errors.
fn write_until(port: &AtomicU16, is_stopped: &AtomicBool) {
    for round in (0..).take_while(|_| !is_stopped.load(SeqCst)) {
        if let Ok(mut resp) = Resp::connect(port.load(SeqCst)) {
            let (new, old) = (format!("k{round}"), format!("k{}", round - 20));
            for command in [&["INCR", "counter"][..], &["RPUSH", &new, "x"], &["DEL", &old]] {
                let _ = resp.call(command);
            }
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[needs("redis-7.0", "slow-tests")]
#[test]
fn importer_is_no_replica_for_wait_and_failover() {
    let master = Server::start(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    // The importer connects first, so FAILOVER considers it first.
    let mut importer = Importer::start(node, &master.url(), &["--follow"]);
    importer.await_output("imported");
    assert!(!master.has_info("master_repl_offset:0\r"), "any replica has that offset");
    let mut resp = master.resp();
    call(&mut resp, "SET k v");
    importer.await_safe();
    assert_eq!(call(&mut resp, "WAIT 1 200"), Value::Integer(0));

    let replica = master.start_replica(SYSTEM, &[]);
    master.await_info(&format!("port={},state=online", replica.port));
    await_copy(&master, node);
    importer.await_output(UNSAFE);
    importer.await_safe();
    let before = importer.output().len();
    master.run(&["FAILOVER"]);
    replica.await_info("role:master");
    importer.await_output(&format!("of 127.0.0.1:{}", replica.port));
    wait_for("the withdrawal", || importer.output()[before..].contains(UNSAFE).then_some(()));
    await_copy(&replica, node);
    importer.await_safe();
    assert!(!importer.stop().unwrap().contains("copying it again"));
    assert_equal(replica.resp(), node.resp(), "after FAILOVER");
}

#[needs("redis-7.0")]
#[test]
fn source_shuts_down_without_waiting_for_the_importer() {
    let server = Server::start(SYSTEM, &["--shutdown-timeout", "3600"]);
    let (cluster, _) = start_cluster(1, &[]);
    let mut importer = Importer::start(&cluster.nodes[0], &server.url(), &["--follow"]);
    importer.await_output("imported");
    let mut resp = server.resp();
    call(&mut resp, "SET last 1");
    resp.send(&["SHUTDOWN"]).unwrap();
    wait_for("the shutdown", || Resp::connect(server.port).err());
    wait_for("the last write", || number(&mut cluster.nodes[0].resp(), "last"));
}

#[needs("redis-7.0", "slow-tests")]
#[test]
fn switch_is_unsafe_beside_a_second_master_and_after_a_demotion() {
    let master = Server::start(SYSTEM, &[]);
    let replica = master.start_replica(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    master.run(&["SET k v"]);
    let mut importer = Importer::start(node, &master.url(), &["--follow"]);
    importer.await_safe();
    replica.run(&["REPLICAOF NO ONE", "SET new v"]);
    importer.await_output(&format!("127.0.0.1:{} is also a master", replica.port));
    importer.await_output(UNSAFE);

    drop(master);
    await_copy(&replica, node);
    importer.await_safe();
    assert_equal(replica.resp(), node.resp(), "after the promotion");
    replica.run(&[&format!("REPLICAOF 127.0.0.1 {}", free_port())]);
    importer.await_output("is no longer the master");
    let output = importer.stop().unwrap();
    assert!(output.rfind(UNSAFE) > output.rfind("safe to switch:"), "{output}");
    assert_says(&output, &["offset is unknown"]);
}

#[needs("redis-7.0")]
#[test]
fn next_run_continues_at_the_address_of_the_promoted_replica() {
    let master = Server::start(SYSTEM, &[]);
    let replica = master.start_replica(SYSTEM, &[]);
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    master.run(&["MSET deleted v counter 1"]);
    let mut importer = Importer::start(node, &master.url(), &["--follow"]);
    importer.await_output("imported");
    importer.stop().unwrap();
    master.run(&["DEL deleted", "INCR counter", "WAIT 1 0"]);
    drop(master);
    replica.run(&["REPLICAOF NO ONE"]);

    let importer = Importer::start(node, &replica.url(), &["--follow"]);
    await_copy(&replica, node);
    assert!(!importer.stop().unwrap().contains("imported"));
    assert_equal(replica.resp(), node.resp(), "at the new address");
}

fn start_sentinel(masters: &[(&str, u16)]) -> Server {
    let dir = tempfile::tempdir().unwrap();
    let lines = masters.iter().map(|(name, port)| {
        format!(
            "sentinel monitor {name} 127.0.0.1 {port} 1\n\
             sentinel down-after-milliseconds {name} 1500\nsentinel failover-timeout {name} 2000\n"
        )
    });
    std::fs::write(dir.path().join("sentinel.conf"), lines.collect::<String>()).unwrap();
    Server::start_in(SYSTEM, dir, free_port(), &["--sentinel"])
}

#[needs("redis-7.0", "slow-tests")]
#[test]
fn sentinel_pair_is_followed_through_a_failover_under_load() {
    let master = Server::start(SYSTEM, &[]);
    let replica = master.start_replica(SYSTEM, &[]);
    let sentinel = start_sentinel(&[("main", master.port)]);
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    let (port, is_stopped) = (AtomicU16::new(master.port), AtomicBool::new(false));
    let mut importer = std::thread::scope(|scope| {
        let _stop = Stop(&is_stopped);
        scope.spawn(|| write_until(&port, &is_stopped));
        let mut importer = Importer::start(node, &sentinel.url(), &["--follow", "--verify"]);
        importer.await_output("imported");
        await_copy(&master, node);
        wait_for("the Sentinel to know the replica", || {
            let replicas = try_call(&mut sentinel.resp(), "SENTINEL REPLICAS main");
            format!("{replicas:?}").contains(&format!("{:?}", b"ok")).then_some(())
        });
        drop(master);
        replica.await_info("role:master");
        port.store(replica.port, SeqCst);
        let promoted = number(&mut replica.resp(), "counter");
        wait_for("new writes", || {
            (number(&mut replica.resp(), "counter") > promoted).then_some(())
        });
        importer
    });
    replica.run(&["SET end 1"]);
    wait_for("the last write", || number(&mut node.resp(), "end"));
    importer.await_safe();
    assert_says(&importer.stop().unwrap(), &["verified", "has every write"]);
    assert_equal(replica.resp(), node.resp(), "after the failover");
}

#[needs("redis-7.0")]
#[test]
fn sentinel_with_several_masters_needs_a_name() {
    let one = Server::start(SYSTEM, &["--requirepass", "secret"]);
    let two = Server::start(SYSTEM, &[]);
    one.run(&["AUTH secret", "SET k v"]);
    let sentinel = start_sentinel(&[("one", one.port), ("two", two.port)]);
    let (cluster, _) = start_cluster(1, &[]);
    let run = |url: &str, flags: &[&str]| {
        cluster.nodes[0].cli(&[&["import", url, "--replace"], flags].concat())
    };
    let plain = format!("redis://:secret@127.0.0.1:{}", sentinel.port);
    assert_says(&run(&plain, &[]).unwrap_err(), &["(one, two)", "--source-sentinel-master"]);
    assert_says(
        &run(&plain, &["--source-sentinel-master", "six"]).unwrap_err(),
        &["No such master"],
    );

    sentinel.run(&["ACL SETUSER default >other"]);
    // The first Sentinel is down.
    let hosts = format!("127.0.0.1:{},127.0.0.1:{}", free_port(), sentinel.port);
    let url = format!("redis+sentinel://:secret@{hosts}/one");
    assert_says(&run(&url, &[]).unwrap_err(), &["RAFTKV_SOURCE_SENTINEL_PASSWORD"]);
    assert_says(
        &run(&url, &["--source-sentinel-password", "other"]).unwrap(),
        &["imported 1 keys"],
    );
}

/// A failover would wait for the importer until `down-after-milliseconds` has passed.
#[needs("redis-7.0")]
#[test]
fn sentinel_does_not_list_the_importer_as_a_replica() {
    let master = Server::start(SYSTEM, &[]);
    let _first = start_sentinel(&[("main", master.port)]);
    master.await_info("pubsub_channels:1");
    let (cluster, _) = start_cluster(1, &[]);
    let mut importer = Importer::start(&cluster.nodes[0], &master.url(), &["--follow"]);
    importer.await_output("imported");
    let _replica = master.start_replica(SYSTEM, &[]);
    // A new Sentinel reads the master's INFO at once, and finds both in the same reply.
    let second = start_sentinel(&[("main", master.port)]);
    let listed = wait_for("the Sentinel to know the replica", || {
        Some(items(call(&mut second.resp(), "SENTINEL REPLICAS main")).len()).filter(|it| *it > 0)
    });
    assert_eq!(listed, 1);
}
