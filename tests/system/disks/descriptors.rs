//! File descriptor exhaustion, caused by client connections or by lowering a running node's limit.

use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::load::{Load, Mix};
use raftkv_test_support::process::{wait_for, wait_until};

use super::namespace::{Machines, Namespace, must};

/// Clients that keep their connections, and fill a segment within seconds.
const MIX: Mix =
    Mix { resp: 3, http: 0, pipeline: 8, ballast: 512 << 10, pause: Duration::from_millis(2) };
/// The descriptor limit: slightly above the minimum that a node requires.
const FILES: usize = 760;
/// The connections opened to each of the node's ports. Together they exceed its limit.
const FLOOD: usize = 400;

/// First clients use up all connections, and then the limit is lowered until no file can be opened.
pub(crate) fn exhausted(namespace: &Namespace) {
    let mut machines = Machines::start(namespace, 512 << 20);
    for node in &mut machines.cluster.nodes {
        node.kill();
        node.host.enter.extend(["prlimit".to_owned(), format!("--nofile={FILES}:{FILES}")]);
        node.start();
    }
    machines.cluster.leader();
    let load = Load::start(&machines.cluster, MIX);
    load.wait_for_progress();
    let leader = machines.cluster.leader();
    let term = machines.cluster.nodes[leader].status().unwrap()["term"].clone();
    flood(&machines, leader, &load);
    for node in &machines.cluster.nodes {
        assert_eq!(node.status().unwrap()["term"], term, "there was no election");
    }
    run_dry(&machines, leader, &load);
    let ledger = load.stop();
    ledger.check(&machines.cluster);
    machines.cluster.assert_converged();
}

/// Excess connections must get an error or be closed, while descriptors remain reserved for peers,
/// segments and snapshots.
fn flood(machines: &Machines, leader: usize, load: &Load) {
    let node = &machines.cluster.nodes[leader];
    let connect = |port| TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok();
    let ports = [node.resp, node.http, node.grpc];
    let held: Vec<TcpStream> =
        ports.iter().flat_map(|port| (0..FLOOD).filter_map(|_| connect(*port))).collect();
    assert!(held.len() > FILES, "{} connections are more than it can hold", held.len());
    wait_for("a refusal", || match Resp::connect(node.resp).ok()?.call(&["PING"]) {
        Ok(Value::Error(error)) => {
            assert_eq!(error, "ERR max number of clients reached");
            Some(())
        }
        Ok(_) => None,
        Err(_) => Some(()),
    });
    let last = |files: Vec<std::path::PathBuf>| files.last().cloned();
    let disk = &machines.disks[leader];
    let (segment, snapshot) = (last(disk.segments()), last(disk.snapshots()));
    wait_until("another segment and another snapshot", || {
        last(disk.segments()) != segment && last(disk.snapshots()) != snapshot
    });
    load.wait_for_progress();
    drop(held);
    wait_until("a new client to be served", || node.say("PING") == "PONG");
}

/// Without a free descriptor the leader cannot create a segment or a snapshot. As with a full disk,
/// it transfers leadership, and its open connections keep working.
fn run_dry(machines: &Machines, leader: usize, load: &Load) {
    let node = &machines.cluster.nodes[leader];
    let mut client = node.resp();
    // The reply proves that the connection was accepted before the limit is lowered.
    assert_eq!(client.call(&["PING"]), Ok(Value::Simple("PONG".into())));
    let limit = |soft: usize| {
        must("prlimit", &["--pid", &node.pid().to_string(), &format!("--nofile={soft}:{FILES}")]);
    };
    limit(3);
    let others = machines.cluster.nodes.iter().filter(|other| other.id != node.id);
    let successor = wait_for("another leader", || {
        let _ = client.call(&["SET", "ballast", &"b".repeat(1 << 20)]).unwrap();
        others.clone().find(|other| other.leads())
    });
    assert_eq!(successor.resp().call(&["SET", "k", "v"]), Ok(Value::Simple("OK".into())));
    assert_eq!(client.call(&["PING"]), Ok(Value::Simple("PONG".into())));
    node.wait_for_log("Too many open files");
    limit(FILES);
    load.wait_for_progress();
    assert_eq!(node.resp().call(&["PING"]), Ok(Value::Simple("PONG".into())));
}
