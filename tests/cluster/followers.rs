//! Follower catch-up, waiting for replication, and follower reads.

use std::time::{Duration, Instant};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::{Cluster, Node, wait_for};
use rustix::process::Signal;

#[needs("slow-tests")]
#[test]
fn a_follower_that_was_away_catches_up_by_the_log() {
    let mut cluster = Cluster::ready(3, &[]);
    let away = cluster.follower();
    cluster.nodes[away].kill();
    for at in 0..100 {
        cluster.run(&format!("SET k{at} v"));
    }
    cluster.nodes[away].start();
    cluster.assert_converged();
    assert_eq!(cluster.nodes[away].number("snapshot_index"), 0, "no snapshot was needed");
}

fn write_thousand(client: &mut Resp, thousand: u32) {
    let value = "v".repeat(64);
    for at in 0..1000 {
        client.send(&["SET", &format!("key:{thousand}:{at}"), &value]).unwrap();
    }
    for _ in 0..1000 {
        assert_eq!(client.receive().unwrap(), Value::Simple("OK".into()));
    }
}

#[needs("slow-tests")]
#[test]
fn a_follower_behind_the_log_catches_up_by_a_snapshot() {
    let mut cluster = Cluster::ready(3, &["--snapshot-log-bytes", "1048576"]);
    let away = cluster.follower();
    cluster.nodes[away].kill();
    let leader = cluster.leader();
    // For one who was heard just now the leader would keep the log, and so it would if its only
    // snapshot were not much longer than what trails each.
    crate::deployment::wait_until_silent(&cluster.nodes[leader]);
    let mut client = cluster.nodes[leader].resp();
    let mut write = || {
        for _ in 0..2 {
            for thousand in 0..50 {
                write_thousand(&mut client, thousand);
            }
        }
        cluster.nodes[leader].number("last_log_index")
    };
    let halfway = write();
    write();
    cluster.nodes[leader].wait_for_snapshot(halfway);
    client.call(&["SET", "mortal", "v", "PX", "600000"]).unwrap();
    cluster.nodes[away].start();
    cluster.assert_converged();
    assert!(cluster.nodes[away].number("snapshot_index") > 0, "a snapshot was installed");
    cluster.nodes[leader].wait_for_log("sending snapshot");
    // What it took over, it can serve and hand on after a restart.
    cluster.nodes[away].restart();
    client.call(&["SET", "after", "v"]).unwrap();
    cluster.assert_converged();
}

#[needs("slow-tests")]
#[test]
fn replaced_follower_gets_a_diskless_snapshot_instead_of_a_long_log() {
    let mut cluster = Cluster::ready(3, &["--snapshot-log-bytes=1gb"]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let (mut client, value) = (cluster.nodes[leader].resp(), "v".repeat(1 << 19));
    client.call(&["SET", "old", "v"]).unwrap();
    client.call(&["WAIT", "2", "15000"]).unwrap();
    client.call(&["SAVE"]).unwrap();
    for at in 0..34 {
        client.call(&["SET", &format!("k{}", at % 4), &value]).unwrap();
    }
    let written = cluster.nodes[leader].number("applied_index");
    cluster.nodes[follower].wipe();
    cluster.nodes[follower].start();
    cluster.assert_converged();
    assert!(cluster.nodes[leader].number("snapshot_index") < written);
    assert!(cluster.nodes[follower].number("snapshot_index") >= written);
    cluster.nodes[follower].restart();
    cluster.run("SET after v");
    cluster.assert_converged();
}

#[test]
fn wait_hears_of_a_follower_that_catches_up() {
    let cluster = Cluster::ready(3, &[]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.nodes[follower].pause();
    let mut waiting = cluster.nodes[leader].resp();
    waiting.call(&["SET", "k", "v"]).unwrap();
    waiting.send(&["WAIT", "2", "15000"]).unwrap();
    // Meanwhile one is all there is; this gives the other one time to begin.
    let reply = cluster.nodes[leader].resp().call(&["WAIT", "2", "200"]);
    assert_eq!(reply, Ok(Value::Integer(1)));
    cluster.nodes[follower].resume();
    assert_eq!(waiting.receive().unwrap(), Value::Integer(2));
}

#[test]
fn waitaof_counts_synced_followers_and_does_not_wait_in_a_script() {
    let cluster = Cluster::ready(3, &["--routing=forward"]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let stopped = 3 - leader - follower;
    let counts = |followers| Ok(Value::Array(vec![Value::Integer(1), Value::Integer(followers)]));
    cluster.nodes[stopped].pause();
    let mut client = cluster.nodes[follower].resp();
    client.call(&["SET", "k", "v"]).unwrap();
    assert_eq!(client.call(&["WAITAOF", "1", "1", "0"]), counts(1));
    assert_eq!(client.call(&["EVAL", "return redis.call('waitaof', 1, 2, 0)", "0"]), counts(1));
    cluster.nodes[stopped].resume();
    assert_eq!(client.call(&["WAITAOF", "1", "2", "15000"]), counts(2));
}

/// Whoever waits for a list is served by a push on another connection, in the order in which they
/// came; a time that is over, CLIENT UNBLOCK and the client's leaving end a wait, and then nothing
/// is taken.
#[test]
fn clients_wait_for_what_is_pushed() {
    let cluster = Cluster::ready(3, &[]);
    let leader = &cluster.nodes[cluster.leader()];
    let text = |text: &str| Value::Bulk(text.into());
    let taken = |value: &str| Value::Array(vec![text("k"), text(value)]);
    let mut clients: Vec<_> = (0..3).map(|_| leader.resp()).collect();
    for (count, client) in (1..).zip(&mut clients) {
        client.send(&["BLPOP", "k", "0"]).unwrap();
        leader.wait_for_blocked_clients(count);
    }
    // The second leaves, so the third is next to the first.
    drop(clients.remove(1));
    leader.wait_for_blocked_clients(2);
    let mut pusher = leader.resp();
    assert_eq!(pusher.call(&["RPUSH", "k", "a", "b", "c"]), Ok(Value::Integer(3)));
    assert_eq!(pusher.call(&["LRANGE", "k", "0", "-1"]), Ok(Value::Array(vec![text("c")])));
    assert_eq!(clients[0].receive().unwrap(), taken("a"));
    assert_eq!(clients[1].receive().unwrap(), taken("b"));

    let started = std::time::Instant::now();
    assert_eq!(clients[0].call(&["BLPOP", "none", "0.05"]), Ok(Value::Null));
    let waited = started.elapsed();
    assert!(waited >= std::time::Duration::from_millis(50), "{waited:?}");

    let Ok(Value::Integer(id)) = clients[0].call(&["CLIENT", "ID"]) else { panic!("an id") };
    for (how, expected) in [
        ("TIMEOUT", Value::Null),
        ("ERROR", Value::Error("UNBLOCKED client unblocked via CLIENT UNBLOCK".to_owned())),
    ] {
        clients[0].send(&["BLMPOP", "0", "1", "none", "LEFT"]).unwrap();
        leader.wait_for_blocked_clients(1);
        let unblock = pusher.call(&["CLIENT", "UNBLOCK", &id.to_string(), how]);
        assert_eq!(unblock, Ok(Value::Integer(1)));
        assert_eq!(clients[0].receive().unwrap(), expected);
    }
    let unblock = pusher.call(&["CLIENT", "UNBLOCK", &id.to_string()]);
    assert_eq!(unblock, Ok(Value::Integer(0)));
}

/// A leader that is about to stop tells those who wait that nothing was taken, and where to go on.
#[needs("slow-tests")]
#[test]
fn a_leader_that_stops_ends_what_waits() {
    let mut cluster = Cluster::ready(3, &[]);
    let leader = cluster.leader();
    let mut client = cluster.nodes[leader].resp();
    client.send(&["BLPOP", "k", "0"]).unwrap();
    cluster.nodes[leader].wait_for_blocked_clients(1);
    assert!(cluster.nodes[leader].stop().success());
    let Value::Error(error) = client.receive().unwrap() else { panic!("an error") };
    assert!(error.starts_with("MOVED ") || error.starts_with("CLUSTERDOWN "), "{error}");
}

/// Whoever is asked, and whatever becomes of the leader.
#[needs("slow-tests")]
#[test]
fn after_readonly_followers_answer_with_what_was_written_last() {
    let mut cluster = Cluster::start(3, &[]);
    for round in 0..3 {
        let leader = cluster.settle();
        let mut on_leader = cluster.nodes[leader].resp();
        let mut readers: Vec<_> = cluster.nodes.iter().map(Node::resp).collect();
        for reader in &mut readers {
            assert_eq!(reader.call(&["READONLY"]), Ok(Value::Simple("OK".into())));
        }
        let mut answered = 0;
        for number in 0..200 {
            let written = format!("{round}:{number}");
            assert_eq!(on_leader.call(&["SET", "k", &written]), Ok(Value::Simple("OK".into())));
            for reader in &mut readers {
                let read = reader.call(&["GET", "k"]).unwrap();
                // One that is far behind sends its clients to the leader.
                assert!(read.text() == Some(&written) || read.moved_to().is_some(), "{read:?}");
                answered += usize::from(read.moved_to().is_none());
            }
        }
        assert!(answered > 400, "followers answer, too: {answered} of 600");
        let reply = readers[(leader + 1) % 3].run("SET k v");
        assert!(reply.moved_to().is_some(), "{reply:?}");
        cluster.nodes[leader].kill();
        wait_for("another leader", || {
            let reply = readers[(leader + 1) % 3].call(&["GET", "k"]).ok()?;
            (reply.text() == Some(&format!("{round}:199"))).then_some(())
        });
        cluster.nodes[leader].start();
    }
}

/// Many clients look for the leader only when they are told to.
#[needs("slow-tests")]
#[test]
fn a_leader_that_stops_takes_its_time_to_say_who_leads() {
    let mut cluster = Cluster::start(3, &[]);
    // On a busy machine it may take too long to hand over.
    let told_for = (0..5).find_map(|_| {
        let leader = cluster.leader();
        let mut client = cluster.nodes[leader].resp();
        client.call(&["SET", "k", "v"]).unwrap();
        let (stopped, mut is_told) = (Instant::now(), false);
        cluster.nodes[leader].signal(Signal::TERM);
        while let Ok(answer) = client.call(&["SET", "k", "v"]) {
            is_told |= matches!(answer, Value::Error(error) if error.starts_with("MOVED "));
            std::thread::sleep(Duration::from_millis(10));
        }
        assert!(cluster.nodes[leader].end().success());
        cluster.nodes[leader].start();
        is_told.then(|| stopped.elapsed())
    });
    assert!(told_for.unwrap() > Duration::from_secs(1));
}
