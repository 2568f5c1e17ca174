//! A write whose client has left does not start: after a pause, an outage, a script or a hand-over.

use std::io::Write as _;
use std::net::{Shutdown, TcpStream};
use std::thread::sleep;
use std::time::Duration;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::{Cluster, FORWARD, Node, wait_for, wait_until};

/// Each kind of request takes its own path through a connection.
const WRITES: [&str; 5] = [
    "INCR gone",
    "SET gone 1",
    "EVAL \"return redis.call('INCR', 'gone')\" 0",
    "MULTI\r\nINCR gone\r\nEXEC",
    "GET gone\r\nINCR gone\r\nCLIENT SETNAME x\r\nINCR gone",
];

fn connect_all(node: &Node) -> Vec<Resp> {
    WRITES.iter().map(|_| node.resp()).collect()
}

fn send_all(clients: &mut [Resp]) {
    for (client, request) in clients.iter_mut().zip(WRITES) {
        client.send_raw(format!("{request}\r\n").as_bytes()).unwrap();
    }
}

/// Checks that a client that has stayed is served, and that no other write has run.
#[track_caller]
fn assert_only_stayer_ran(node: &Node, mut stayer: Resp) {
    assert_eq!(stayer.receive().unwrap(), Value::Integer(1));
    wait_until("the others' connections to end", || stayer.info("connected_clients") == 1);
    assert_eq!(node.resp().say("INCRBY gone 0"), "0");
}

#[needs("slow-tests")]
#[test]
fn resumed_node_drops_the_requests_of_clients_that_have_left() {
    for (size, flags) in [(3, &[FORWARD][..]), (1, &[])] {
        let cluster = Cluster::ready(size, flags);
        let node = &cluster.nodes[(cluster.leader() + 1) % size];
        let (mut gone, mut stayer) = (connect_all(node), node.resp());
        gone.iter_mut().for_each(|client| assert_eq!(client.say("PING"), "PONG"));
        let mut worker = node.resp();
        assert_eq!(worker.say("RPUSH jobs job"), "1");
        node.pause();
        let mut workers = [worker, node.resp()];
        workers.iter_mut().for_each(|worker| worker.send_line("BLMOVE jobs gone LEFT LEFT 0"));
        // These connections wait in the accept queue.
        let mut unaccepted = connect_all(node);
        let mut web = TcpStream::connect(("127.0.0.1", node.http)).unwrap();
        let body = r#"{"value":"1"}"#;
        let head = "PUT /kv/gone HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json";
        write!(web, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
        send_all(&mut gone);
        send_all(&mut unaccepted);
        stayer.send_line("INCR stayed");
        sleep(Duration::from_secs(1));
        drop((gone, unaccepted, web, workers));
        node.resume();
        assert_only_stayer_ran(node, stayer);
    }
}

#[needs("slow-tests")]
#[test]
fn write_that_waits_for_a_leader_is_dropped_when_its_client_leaves() {
    let mut cluster = Cluster::ready(3, &[FORWARD]);
    let at = cluster.follower();
    let (mut gone, mut stayer) = (connect_all(&cluster.nodes[at]), cluster.nodes[at].resp());
    // With a longer log, the restarted node must lead, and first waits for the dead one.
    cluster.assert_converged();
    (1..3).for_each(|other| cluster.nodes[(at + other) % 3].kill());
    wait_until("the loss of the leader", || stayer.info("ready") == 0);
    send_all(&mut gone);
    stayer.send_line("INCR stayed");
    drop(gone);
    wait_until("the withdrawals", || cluster.nodes[at].resp().info("connected_clients") == 2);
    cluster.nodes[(at + 1) % 3].start();
    assert_only_stayer_ran(&cluster.nodes[at], stayer);
}

#[needs("slow-tests")]
#[test]
fn write_that_waits_behind_a_script_is_dropped_when_its_client_leaves() {
    let cluster = Cluster::ready(3, &[FORWARD, "--script-time-limit-ms=60000"]);
    let (leader, node) = (&cluster.nodes[cluster.leader()], &cluster.nodes[cluster.follower()]);
    let (mut gone, mut stayer, mut script) = (connect_all(node), node.resp(), leader.resp());
    script.send(&["EVAL", "while true do end", "0"]).unwrap();
    wait_until("the script", || leader.has_alarm("long_script") == Some(true));
    send_all(&mut gone);
    stayer.send_line("INCR stayed");
    drop(gone);
    wait_until("the withdrawals", || node.resp().info("connected_clients") == 2);
    assert_eq!(leader.resp().say("SCRIPT KILL"), "OK");
    assert_only_stayer_ran(node, stayer);
}

#[test]
fn pipeline_before_a_half_close_runs_on_a_healthy_node() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    let mut stream =
        TcpStream::connect(("127.0.0.1", cluster.nodes[cluster.follower()].resp)).unwrap();
    stream.write_all((WRITES.join("\r\n") + "\r\n").repeat(20).as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let replies = std::io::read_to_string(stream).unwrap();
    assert!(replies.ends_with(":4\r\n+OK\r\n:5\r\n") && !replies.contains('-'), "{replies}");
}

#[test]
fn pipeline_before_a_half_close_runs_behind_its_own_long_script() {
    let cluster = Cluster::ready(1, &[FORWARD]);
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.nodes[0].resp)).unwrap();
    let script = "local start = os.clock() while os.clock() - start < 1.2 do end return 7";
    write!(stream, "EVAL \"{script}\" 0\r\nCLIENT SETNAME x\r\nINCR n\r\n").unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    assert_eq!(std::io::read_to_string(stream).unwrap(), ":7\r\n+OK\r\n:1\r\n");
}

/// Redisson goes on using the former leader until it next asks Sentinel, and its locks are scripts.
#[needs("slow-tests")]
#[test]
fn former_leader_in_redirect_mode_holds_the_scripts_of_sentinel_clients() {
    let mut cluster = Cluster::stopped(3, &[]);
    cluster.nodes.iter_mut().for_each(|node| _ = node.add_sentinel());
    cluster.start_all();
    let old = &cluster.nodes[cluster.settle()];
    assert_eq!(old.resp().say("FAILOVER"), "OK");
    let is_open = |client: &mut Resp| client.say("PING") == "PONG";
    let mut gone = wait_for("a connection", || Some(old.resp()).take_if(is_open));
    gone.send_raw(format!("{}\r\n", WRITES[2]).as_bytes()).unwrap();
    sleep(Duration::from_millis(300));
    drop(gone);
    let stayed = ["EVAL", "return redis.call('INCRBY', 'gone', 0)", "0"];
    assert_eq!(wait_for("a reply", || old.resp().call(&stayed).ok()), Value::Integer(0));
}

/// As go-redis does, the client closes its connection on the announcement, and repeats its write.
#[needs("slow-tests")]
#[test]
fn hand_over_does_not_repeat_the_write_of_a_sentinel_client() {
    let mut cluster = Cluster::stopped(3, &[FORWARD]);
    let ports: Vec<_> = cluster.nodes.iter_mut().map(Node::add_sentinel).collect();
    cluster.start_all();
    let old = cluster.settle();
    let mut events = wait_for("Sentinel", || Resp::connect(ports[(old + 1) % 3]).ok());
    events.run("SUBSCRIBE +switch-master");
    let (mut gone, mut stayer) = (connect_all(&cluster.nodes[old]), cluster.nodes[old].resp());
    assert_eq!(stayer.say("FAILOVER"), "OK");
    send_all(&mut gone);
    stayer.send_line("INCR stayed");
    events.receive().unwrap();
    drop(gone);
    assert_only_stayer_ran(&cluster.nodes[old], stayer);
}
