//! Redis' administrative commands: SAVE, BGSAVE, LASTSAVE, FAILOVER and SHUTDOWN.

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, FORWARD, assert_says, wait_for, wait_until};

#[test]
fn save_and_bgsave_snapshot_the_acknowledged_writes_on_any_node() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.settle();
    let (writer, follower) = (&cluster.nodes[leader], (leader + 1) % 3);
    for node in [writer, &cluster.nodes[follower]] {
        writer.say("INCR counter");
        let written = writer.number("applied_index");
        assert_eq!(node.say("SAVE"), "OK");
        assert!(node.number("snapshot_index") >= written);
        assert_eq!(node.say("SAVE"), "OK", "a current snapshot satisfies SAVE");

        writer.say("INCR counter");
        let written = writer.number("applied_index");
        assert_eq!(node.say("BGSAVE SCHEDULE"), "Background saving started");
        let info = wait_for("BGSAVE", || {
            Some(node.say("INFO persistence")).filter(|info| info.contains("_in_progress:0\r\nrdb"))
        });
        assert!(node.number("snapshot_index") >= written);
        assert!(info.contains("rdb_last_bgsave_status:ok\r\nrdb_saves:3\r\n"), "{info}");
        assert!(info.contains(&format!("rdb_last_save_time:{}\r\n", node.say("LASTSAVE"))));
    }

    let node = &mut cluster.nodes[follower];
    let first = node.say("LASTSAVE");
    let saved = wait_for("LASTSAVE to advance", || {
        node.say("SAVE");
        Some(node.say("LASTSAVE")).filter(|time| *time > first)
    });
    node.restart();
    wait_until("LASTSAVE after a restart", || node.say("LASTSAVE") == saved);
}

#[test]
fn failed_snapshot_fails_save_and_shutdown_save() {
    let mut cluster = Cluster::ready(1, &[]);
    let node = &mut cluster.nodes[0];
    // A file in place of the directory fails even for root.
    let snapshots = node.data_dir.join("snapshots");
    let _ = std::fs::remove_dir(&snapshots);
    std::fs::write(&snapshots, "").unwrap();
    for command in ["SAVE", "SHUTDOWN SAVE"] {
        assert!(node.say(command).starts_with("ERR cannot write the snapshot"), "{command}");
    }
    assert!(node.say("INFO persistence").contains("rdb_last_bgsave_status:err"));
    assert_eq!(node.say("INCR counter"), "1");
    assert!(node.resp().call(&["SHUTDOWN", "SAVE", "FORCE"]).is_err());
    assert!(node.end().success());
}

#[test]
fn failover_commands_transfer_leadership() {
    let cluster = Cluster::start(3, &[]);
    let first = cluster.settle();
    let [old, second, third] = [0, 1, 2].map(|offset| &cluster.nodes[(first + offset) % 3]);
    assert_eq!(second.say("FAILOVER"), "ERR FAILOVER is not valid when server is a replica.");
    assert_eq!(old.say("CLUSTER FAILOVER"), "ERR You should send CLUSTER FAILOVER to a replica");

    assert_eq!(second.say("CLUSTER FAILOVER"), "OK");
    assert!(second.leads());
    assert_eq!(second.say(&format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 5000", third.resp)), "OK");
    assert!(third.leads());
    assert_eq!(third.say("FAILOVER"), "OK");
    assert!(old.leads() || second.leads());
}

#[test]
fn failover_works_through_a_forwarding_follower() {
    let cluster = Cluster::start(3, &[FORWARD]);
    let leader = cluster.settle();
    assert_eq!(cluster.nodes[(leader + 1) % 3].say("FAILOVER"), "OK");
    assert_ne!(cluster.leader(), leader);
}

#[needs("slow-tests")]
#[test]
fn shutdown_of_the_leader_transfers_leadership_and_exits_cleanly() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.settle();
    let node = &mut cluster.nodes[leader];
    let mut client = node.resp();
    client.send_raw(b"SET key value\r\nSHUTDOWN NOSAVE\r\nSET key ignored\r\n").unwrap();
    assert_eq!(client.receive().unwrap().text(), Some("OK"));
    assert!(client.receive().is_err(), "SHUTDOWN has no reply");
    assert!(node.end().success());
    assert_says(&node.log(), "transferring leadership before shutdown");
    assert_eq!(cluster.run("GET key").text(), Some("value"));
}

#[test]
fn invalid_calls_are_refused_and_leave_the_node_running() {
    let cluster = Cluster::ready(1, &[]);
    let node = &cluster.nodes[0];
    for (command, error) in [
        ("BGSAVE NOW", "ERR syntax error"),
        ("SHUTDOWN SAVE NOSAVE", "ERR syntax error"),
        ("SHUTDOWN ABORT NOW", "ERR syntax error"),
        ("SHUTDOWN LATER", "ERR syntax error"),
        ("SHUTDOWN ABORT", "ERR No shutdown in progress."),
        ("FAILOVER ABORT", "ERR No failover in progress."),
        ("FAILOVER TO 127.0.0.1", "ERR syntax error"),
        ("FAILOVER TO 127.0.0.1 port", "ERR value is not an integer"),
        ("FAILOVER TO 127.0.0.1 1", "ERR FAILOVER target HOST and PORT is not a replica."),
        ("FAILOVER TIMEOUT 0", "ERR FAILOVER timeout must be greater than 0"),
        ("FAILOVER FORCE", "ERR FAILOVER with force option requires"),
        ("FAILOVER", "ERR cannot transfer leadership: no other voter"),
        ("CLUSTER FAILOVER NOW", "ERR syntax error"),
        ("EVAL return(redis.call('shutdown')) 0", "ERR This Redis command is not allowed"),
    ] {
        let reply = node.say(command);
        assert!(reply.starts_with(error), "{command}: {reply}");
    }
    let mut client = node.resp();
    for command in ["SAVE", "SHUTDOWN"] {
        let [_, queued, exec] =
            ["MULTI", command, "EXEC"].map(|name| client.call(&[name]).unwrap());
        assert_eq!(queued.text(), Some("ERR Command not allowed inside a transaction"));
        assert!(exec.text().unwrap().starts_with("EXECABORT"));
    }
    assert_eq!(node.say("INCR counter"), "1");
}
