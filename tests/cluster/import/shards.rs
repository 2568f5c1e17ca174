//! A Redis Cluster as the source.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use raftkv_storage::keyspace::slots::slot_of;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::{Node, free_port, wait_for};

use super::content::assert_equals_shards;
use super::harness::{
    Importer, SYSTEM, Server, Stop, assert_says, call, number, start_cluster, try_call,
};

const SHARD_SLOTS: u16 = 5462;
pub(crate) const LIBRARY: &str =
    r##"FUNCTION LOAD "#!lua name=l\x0aredis.register_function('f', function() end)""##;

fn text(server: &Server, line: &str) -> String {
    call(&mut server.resp(), line).text().unwrap().to_owned()
}

pub(crate) fn shard_of(key: &str) -> usize {
    (slot_of(key.as_bytes()) / SHARD_SLOTS).into()
}

/// Returns three masters with 300 keys, and then the replicas of the first one.
pub(crate) fn start_redis_cluster(replicas: usize) -> Vec<Server> {
    let (mut servers, mut buses) = (Vec::<Server>::new(), Vec::<(u16, String)>::new());
    for at in 0..3 + replicas as u16 {
        let bus = free_port().to_string();
        let server = Server::start(
            SYSTEM,
            &["--cluster-enabled", "yes", "--cluster-port", &bus, "--cluster-node-timeout", "5000"],
        );
        if at < 3 {
            let (first, last) = (at * SHARD_SLOTS, ((at + 1) * SHARD_SLOTS - 1).min(16383));
            let epoch = format!("CLUSTER SET-CONFIG-EPOCH {}", at + 1);
            server.run(&[&epoch, &format!("CLUSTER ADDSLOTSRANGE {first} {last}"), LIBRARY]);
        }
        for (port, bus) in &buses {
            server.run(&[&format!("CLUSTER MEET 127.0.0.1 {port} {bus}")]);
        }
        buses.push((server.port, bus));
        servers.push(server);
    }
    for server in &servers {
        wait_for("the Redis Cluster", || {
            text(server, "CLUSTER INFO").contains("state:ok").then_some(())
        });
    }
    let first = text(&servers[0], "CLUSTER MYID");
    for replica in &servers[3..] {
        replica.run(&[&format!("CLUSTER REPLICATE {first}")]);
        replica.await_info("master_link_status:up");
        // A master votes only for a node that it knows as a replica.
        let knows = |master: &Server| text(master, "CLUSTER NODES").contains("slave");
        wait_for("the gossip", || servers[..3].iter().all(knows).then_some(()));
    }
    for key in (0..300).map(|number| format!("k{number}")) {
        servers[shard_of(&key)].run(&[&format!("RPUSH {key} first")]);
    }
    servers
}

/// Writes to each shard at its current port, and ignores errors.
fn write_until(ports: &Mutex<Vec<u16>>, is_stopped: &AtomicBool) {
    for round in (0..).take_while(|_| !is_stopped.load(SeqCst)) {
        let key = format!("k{}", round % 400);
        let port = ports.lock().unwrap()[shard_of(&key)];
        let command = if round % 7 == 0 { &["DEL", &key][..] } else { &["RPUSH", &key, "x"] };
        let _ = Resp::connect(port).map(|mut resp| resp.call(command));
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Waits until the cluster has everything that the masters have now.
fn await_copies(masters: &[Server], node: &Node) {
    for master in masters {
        let mut keys = (0..).map(|number| format!("mark{number}"));
        let (key, mark) = wait_for("a key of this shard", || {
            let key = keys.next()?;
            match try_call(&mut master.resp(), &format!("INCR {key}")) {
                Value::Integer(mark) => Some((key, mark as u64)),
                _ => None,
            }
        });
        wait_for("the copy", || number(&mut node.resp(), &key).filter(|it| *it >= mark));
    }
}

fn assert_copied(masters: &[Server], node: &Node, what: &str) {
    assert_equals_shards(masters.iter().map(Server::resp).collect(), node.resp(), what);
}

#[needs("redis-7.0", "slow-tests")]
#[test]
fn three_shards_are_followed_through_a_failover_under_load() {
    let mut masters = start_redis_cluster(1);
    let replica = masters.pop().unwrap();
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    let ports = Mutex::new(masters.iter().map(|master| master.port).collect::<Vec<_>>());
    let is_stopped = AtomicBool::new(false);
    let mut importer = std::thread::scope(|scope| {
        let _stop = Stop(&is_stopped);
        scope.spawn(|| write_until(&ports, &is_stopped));
        let mut importer = Importer::start(node, &masters[1].url(), &["--follow"]);
        importer.await_output("a Redis Cluster of 3 shards");
        await_copies(&masters, node);
        drop(importer);

        let mut importer = Importer::start(node, &masters[0].url(), &["--follow", "--verify"]);
        await_copies(&masters, node);
        assert!(!importer.output().contains("imported"), "it resumes every shard");
        ports.lock().unwrap()[0] = replica.port;
        drop(std::mem::replace(&mut masters[0], replica));
        // FORCE skips the wait for the node timeout, but needs the votes of the other masters.
        wait_for("the promotion", || {
            try_call(&mut masters[0].resp(), "CLUSTER FAILOVER FORCE");
            std::thread::sleep(Duration::from_millis(200));
            masters[0].has_info("role:master").then_some(())
        });
        await_copies(&masters, node);
        importer.await_output("reconnecting");
        importer
    });
    await_copies(&masters, node);
    importer.await_safe();
    assert_says(&importer.stop().unwrap(), &["verified", "all 3 shards", "has every write"]);
    assert_copied(&masters, node, "after the failover");
}

#[needs("redis-7.0", "slow-tests")]
#[test]
fn moved_slot_and_flushed_shard_are_copied_again() {
    let masters = start_redis_cluster(0);
    let (cluster, _) = start_cluster(1, &[]);
    let node = &cluster.nodes[0];
    for flags in [&[][..], &["--replace", "--scan"], &["--verify"]] {
        let report = node.cli(&[&["import", &masters[2].url()], flags].concat()).unwrap();
        assert_says(&report, &["300 keys", "1 function libraries"]);
    }
    let mut importer = Importer::start(node, &masters[0].url(), &["--follow", "--replace"]);
    importer.await_output("imported");

    let (from, slot) = (&masters[shard_of("k0")], slot_of(b"k0"));
    let to = &masters[(shard_of("k0") + 1) % 3];
    let (from_id, to_id) = (text(from, "CLUSTER MYID"), text(to, "CLUSTER MYID"));
    to.run(&[&format!("CLUSTER SETSLOT {slot} IMPORTING {from_id}")]);
    from.run(&[&format!("CLUSTER SETSLOT {slot} MIGRATING {to_id}")]);
    from.run(&[&format!("MIGRATE 127.0.0.1 {} k0 0 20000", to.port)]);
    assert_says(&node.cli(&["import", &to.url(), "--verify"]).unwrap_err(), &["moving slots"]);
    importer.await_output("moves slots between its shards; copying it again");
    [to, from].iter().for_each(|it| it.run(&[&format!("CLUSTER SETSLOT {slot} NODE {to_id}")]));
    to.run(&["RPUSH k0 moved"]);
    await_copies(&masters, node);
    assert_copied(&masters, node, "after the resharding");

    from.run(&["FLUSHALL"]);
    importer.await_output("was flushed");
    // The flushed shard's first mark equals the one in the old copy.
    await_copies(&masters, node);
    await_copies(&masters, node);
    assert_copied(&masters, node, "after the flush");
    drop(importer);

    // A user who cannot list the shards must not get one of them.
    to.run(&["ACL SETUSER copy on >secret +psync +replconf"]);
    let url = format!("redis://copy:secret@127.0.0.1:{}", to.port);
    assert_says(&node.cli(&["import", &url, "--replace"]).unwrap_err(), &["CLUSTER NODES"]);
}

#[needs("redis-7.0")]
#[test]
fn masters_are_reached_at_the_endpoints_that_clients_use() {
    let bus = free_port().to_string();
    let server = Server::start(SYSTEM, &["--cluster-enabled", "yes", "--cluster-port", &bus]);
    server.run(&["CLUSTER ADDSLOTSRANGE 0 16383", "CONFIG SET cluster-announce-ip 127.0.0.9"]);
    wait_for("the slots", || text(&server, "CLUSTER INFO").contains("state:ok").then_some(()));
    server.run(&["SET k v"]);
    let (cluster, _) = start_cluster(1, &[]);
    for setting in [
        "CONFIG SET cluster-preferred-endpoint-type unknown-endpoint",
        "CONFIG SET cluster-preferred-endpoint-type hostname cluster-announce-hostname localhost",
        "ACL SETUSER default -cluster|slots",
    ] {
        server.run(&[setting]);
        let report = cluster.nodes[0].cli(&["import", &server.url(), "--replace"]).expect(setting);
        assert_says(&report, &["imported 1 keys"]);
    }
}
