//! Stalled processes: jobs and TTLs keep their guarantees while a node or its log stands still.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, http, http_get};
use raftkv_test_support::process::{Cluster, FORWARD, Port, wait_until};

/// A write that gets no reply for this long counts as held back.
const HELD: Duration = Duration::from_millis(200);

fn wall_ms() -> u128 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()
}

#[test]
fn workers_of_a_frozen_follower_take_no_jobs() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    let (leader, follower) = (&cluster.nodes[cluster.leader()], &cluster.nodes[cluster.follower()]);
    let mut workers = [(); 3].map(|()| follower.resp());
    workers.iter_mut().for_each(|worker| worker.send_line("BRPOP jobs 0"));
    wait_until("the workers block", || follower.resp().info("blocked_clients") == 3);
    follower.pause();
    let mut producer = leader.resp();
    assert_eq!(producer.say("LPUSH jobs a b c"), "3");
    assert_eq!(producer.say("LLEN jobs"), "3");
    follower.resume();
    let mut jobs = workers.map(|mut worker| worker.receive().unwrap().to_string());
    jobs.sort();
    assert_eq!(jobs, ["[jobs a]", "[jobs b]", "[jobs c]"]);
}

#[test]
fn worker_that_leaves_while_its_pop_is_held_back_takes_no_job() {
    let cluster = Cluster::ready(1, &[]);
    let (node, mut producer) = (&cluster.nodes[0], cluster.nodes[0].resp());
    let script = "local t = redis.call('time')[1] while redis.call('time')[1] - t < 2 do end";
    for (delay, pop) in [
        (&["CLIENT", "PAUSE", "1000", "WRITE"][..], "BRPOP jobs 0"),
        (&["EVAL", script, "0"][..], "LREM active 1 done\r\nBRPOP jobs 0"),
    ] {
        assert_eq!(producer.say("RPUSH jobs a"), "1");
        producer.send(delay).unwrap();
        wait_until("writes are held back", || {
            let mut probe = Resp::connect_within(node.address(Port::Resp), HELD).unwrap();
            probe.call(&["INCR", "probes"]).is_err()
        });
        node.resp().send_raw(format!("{pop}\r\n").as_bytes()).unwrap();
        producer.receive().unwrap();
        assert_eq!(producer.say("SET pause over"), "OK");
        wait_until("the worker is gone", || producer.info("connected_clients") == 1);
        assert_eq!(producer.say("LPOP jobs"), "a", "{pop}");
    }
}

#[test]
fn ttl_does_not_start_before_its_command_was_sent_to_a_stalled_event_loop() {
    let mut cluster = Cluster::stopped(1, &["--io-threads=2"]);
    let shim = cluster.add_shim();
    cluster.start_all();
    let mut client = cluster.nodes[cluster.settle()].resp();
    shim.set_stall(0, Duration::from_millis(100));
    for _ in 0..3 {
        // Send the command in the middle of a stall.
        std::thread::sleep(Duration::from_millis(60));
        let sent_ms = wall_ms();
        assert_eq!(client.say("SET lock a PX 100000"), "OK");
        let started_ms = client.say("PEXPIRETIME lock").parse::<u128>().unwrap() - 100_000;
        assert!(started_ms + 30 >= sent_ms, "the TTL began {} ms early", sent_ms - started_ms);
    }
}

#[needs("slow-tests")]
#[test]
fn hung_disk_refuses_only_the_reads_of_overdue_keys() {
    let mut cluster = Cluster::stopped(1, &[]);
    let shim = cluster.add_shim();
    cluster.start_all();
    let node = &cluster.nodes[cluster.settle()];
    assert_eq!(node.resp().say("SET config on"), "OK");
    assert_eq!(node.resp().say("SET login ada EX 3"), "OK");
    shim.set_sync(0, Duration::from_secs(600));
    wait_until("the read is refused", || node.resp().say("GET login").contains("TRYAGAIN"));
    let paths = ["/kv/login", "/kv?prefix=log", "/kv/config", "/kv?prefix=con"];
    let statuses = paths.map(|path| http_get(node.address(Port::Http), path).unwrap().0);
    assert_eq!(statuses, [503, 503, 200, 200]);

    // Concurrent reads of different clients are merged into one batch.
    let mut clients = [(); 8].map(|()| [node.resp(), node.resp()]);
    node.pause();
    for [overdue, other] in &mut clients {
        overdue.send_line("GET login");
        other.send_line("GET config");
    }
    node.resume();
    for [_, other] in &mut clients {
        assert_eq!(other.receive().unwrap().to_string(), "on");
    }
    assert_eq!(
        http(node.address(Port::Http), "POST", "/command", b"[\"GET\",\"login\"]").unwrap().0,
        503
    );

    // A client may resend the refused read, so no later write of its pipeline runs.
    let mut client = node.resp();
    client.send_raw(b"HGETALL login\r\nKEYS con*\r\nDEL config\r\n").unwrap();
    let replies = [(); 3].map(|()| client.receive().unwrap().to_string().contains("TRYAGAIN"));
    assert_eq!(replies, [true, false, true]);
    shim.set_sync(0, Duration::ZERO);
    wait_until("the key expires", || node.resp().say("EXISTS login") == "0");
}

#[needs("slow-tests")]
#[test]
fn read_sees_an_unacknowledged_write_of_another_connection_to_the_same_node() {
    let mut cluster = Cluster::stopped(3, &[FORWARD]);
    let shim = cluster.add_shim();
    cluster.start_all();
    cluster.settle();
    (0..3).for_each(|node| shim.set_sync(node, Duration::from_millis(40)));
    for node in [cluster.leader(), cluster.follower()] {
        let [mut writer, mut reader] = [(); 2].map(|()| cluster.nodes[node].resp());
        let mut sees_write = || {
            writer.send_line("INCR counter");
            std::thread::sleep(Duration::from_millis(2));
            reader.say("GET counter") == writer.receive().unwrap().to_string()
        };
        // On a busy machine, the read may arrive first, or the write may be overdue.
        wait_until("four reads in a row see the write", || (0..4).all(|_| sees_write()));
    }
}
