//! A change on one node reaches the open connections of the others.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{Cluster, FORWARD, wait_until};

use super::{basic, converse, log_in, request};

#[needs("slow-tests")]
#[test]
fn an_acknowledged_change_is_in_force_on_every_node() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    let leader = cluster.leader();
    let mut admin = cluster.nodes[leader].resp();
    for round in 0..12 {
        let node = &cluster.nodes[round % 3];
        converse(&mut admin, &format!("ACL SETUSER app reset on >p{round} ~* +@all => OK"));
        converse(&mut node.resp(), &format!("AUTH app p{} => WRONGPASS", round as i32 - 1));
        let mut app = log_in(node, &format!("app p{round}"));
        for command in ["SET k v", "GET k", "BLPOP list 0.001", "EVAL return(1) 0", "ACL USERS"] {
            converse(&mut admin, "ACL SETUSER app -@all => OK");
            converse(&mut app, &format!("{command} => NOPERM"));
            converse(&mut admin, "ACL SETUSER app +@all => OK");
            assert!(!app.say(command).starts_with("NOPERM"), "{command}");
        }
        converse(&mut app, "MULTI => OK\n INCR a => QUEUED\n SET k w => QUEUED");
        converse(&mut admin, "ACL SETUSER app -set => OK");
        converse(&mut app, "EXEC => NOPERM\n GET a => nil");
    }

    let node = &cluster.nodes[(leader + 1) % 3];
    converse(&mut admin, "ACL SETUSER app reset on >p ~* &a &b +@all => OK");
    let [mut on_a, mut on_b, mut blocked, mut idle] = [(); 4].map(|()| log_in(node, "app p"));
    converse(&mut on_a, "SUBSCRIBE a => [subscribe");
    converse(&mut on_b, "SUBSCRIBE b => [subscribe");
    blocked.send(&["BLPOP", "list", "0"]).unwrap();
    wait_until("the blocked client", || idle.say("CLIENT LIST").contains("flags=b"));
    converse(&mut admin, "ACL SETUSER app resetchannels &b -blpop => OK");
    for channel in ["a", "b"] {
        admin.say(&format!("PUBLISH {channel} hello"));
    }
    assert!(on_a.receive().is_err(), "the subscriber is closed before the message");
    assert_eq!(on_b.receive().unwrap().to_string(), "[message b hello]");
    assert!(blocked.receive().unwrap().to_string().starts_with("NOPERM"));
    converse(&mut admin, "ACL DELUSER app => 1\n ACL SETUSER app on >p ~* &* +@all => OK");
    for mut connection in [on_b, blocked, idle] {
        assert_eq!(connection.receive().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    }

    // As in Redis, a connection from before the password keeps its login.
    let mut earlier = node.resp();
    converse(&mut earlier, "GET k => v");
    converse(&mut admin, "CONFIG SET requirepass first => OK");
    converse(&mut node.resp(), "GET k => NOAUTH");
    assert_eq!(request(&cluster.nodes[(leader + 2) % 3], "", "GET /kv/k").0, 401);
    converse(&mut earlier, "GET k => v\n CONFIG GET requirepass => [requirepass (redacted)]");
}

#[needs("slow-tests")]
#[test]
fn a_follower_that_has_missed_a_deletion_does_nothing_for_that_user() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    let leader = cluster.leader();
    let (mut admin, node) = (cluster.nodes[leader].resp(), &cluster.nodes[(leader + 1) % 3]);
    converse(&mut admin, "ACL SETUSER ops on >o ~* &* +@all => OK");
    let commands = ["BLPOP q 1", "CONFIG SET maxmemory 9gb", "FAILOVER"];
    let mut connections = commands.map(|_| log_in(node, "ops o"));
    node.pause();
    for _ in 0..6 {
        admin.call(&["SET", "large", &"x".repeat(4 << 20)]).unwrap();
    }
    converse(&mut admin, "ACL DELUSER ops => 1\n RPUSH q secret => 1");
    for (connection, command) in connections.iter_mut().zip(commands) {
        connection.send_line(command);
    }
    std::thread::scope(|scope| {
        let remove = format!(r#"POST /cluster/remove {{"id":"{}"}}"#, node.id);
        let requests = [remove, "GET /backup".into()]
            .map(|line| scope.spawn(move || request(node, &basic("ops:o"), &line).0));
        node.resume();
        // After a long pause the node has no leader for a moment, and admits the user to diagnose.
        let mut late = node.resp();
        if late.say("AUTH ops o") == "OK" {
            let reply = late.call(&["LLEN", "q"]);
            assert!(matches!(reply, Err(_) | Ok(Value::Error(_))), "{reply:?}");
        }
        assert_eq!(requests.map(|request| request.join().unwrap()), [401; 2]);
    });
    for (connection, command) in connections.iter_mut().zip(commands) {
        let reply = connection.receive();
        assert!(matches!(reply, Err(_) | Ok(Value::Error(_))), "{command}: {reply:?}");
    }
    converse(&mut admin, "LLEN q => 1");
    assert!(cluster.nodes[leader].leads());
}
