//! Sentinel discovery through leader changes, in both routing modes.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, FORWARD, Node, wait_for, wait_until};

/// Starts three nodes, and returns their Sentinel ports as well.
fn start(flags: &[&str]) -> (Cluster, Vec<u16>) {
    let mut cluster = Cluster::stopped(3, flags);
    let ports = cluster.nodes.iter_mut().map(Node::add_sentinel).collect();
    cluster.start_all();
    cluster.settle();
    (cluster, ports)
}

fn query(sentinel: u16, subcommand: &str) -> Option<Vec<Value>> {
    match Resp::connect(sentinel).ok()?.call(&["SENTINEL", subcommand, "mymaster"]) {
        Ok(Value::Array(items)) => Some(items),
        _ => None,
    }
}

fn master_port(sentinel: u16) -> Option<u16> {
    query(sentinel, "GET-MASTER-ADDR-BY-NAME")?[1].text()?.parse().ok()
}

fn bulk(text: impl ToString) -> Value {
    Value::Bulk(text.to_string().into_bytes())
}

#[needs("slow-tests")]
#[test]
fn sentinels_know_each_other_and_announce_the_next_leader() {
    let (mut cluster, ports) = start(&[FORWARD]);
    let leader = cluster.leader();
    let (old, sentinel) = (cluster.nodes[leader].resp, ports[(leader + 1) % 3]);
    wait_for("the leader's address", || master_port(sentinel).filter(|port| *port == old));
    let peers = wait_for("two peers", || query(sentinel, "SENTINELS").filter(|all| all.len() == 2));
    for (peer, port) in peers.iter().zip(ports.iter().filter(|port| **port != sentinel)) {
        assert!(matches!(peer, Value::Array(fields) if fields.contains(&bulk(port))), "{peer:?}");
    }
    let mut subscriber = Resp::connect(sentinel).unwrap();
    subscriber.call(&["SUBSCRIBE", "+switch-master"]).unwrap();

    cluster.nodes[leader].kill();
    let event = subscriber.receive().unwrap();
    let new = cluster.nodes[cluster.leader()].resp;
    let text = format!("mymaster 127.0.0.1 {old} 127.0.0.1 {new}");
    assert_eq!(event, Value::Array(["message", "+switch-master", &text].map(bulk).into()));
    assert_eq!(master_port(sentinel), Some(new));
}

#[needs("slow-tests")]
#[test]
fn deposed_leader_disconnects_its_clients_and_then_serves_reads() {
    let (cluster, ports) = start(&[]);
    let leader = cluster.leader();
    let (old, sentinel) = (&cluster.nodes[leader], ports[(leader + 1) % 3]);
    let (mut idle, mut blocked) = (old.resp(), old.resp());
    blocked.send(&["BLPOP", "queue", "0"]).unwrap();
    idle.run("PING");
    old.wait_for_blocked_clients(1);

    old.pause();
    let new = wait_for("a new leader", || master_port(sentinel).filter(|port| *port != old.resp));
    Resp::connect(new).unwrap().call(&["SET", "key", "new"]).unwrap();
    old.resume();
    assert_eq!(idle.receive().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    assert_eq!(blocked.receive().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);

    wait_until("a follower read", || old.resp().call(&["GET", "key"]) == Ok(bulk("new")));
    assert_eq!(old.resp().call(&["SET", "key", "x"]).unwrap().moved_to(), Some(new));
}

/// Finds the master as Lettuce and Redisson do: the first sentinel that answers PING must name it.
fn ask_first_sentinel(ports: &[u16]) -> Option<u16> {
    ports.iter().find_map(|port| {
        let mut sentinel = Resp::connect(*port).ok()?;
        sentinel.call(&["PING"]).ok()?;
        let reply = sentinel.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"]);
        let Ok(Value::Array(address)) = reply else { panic!("{port} answered {reply:?}") };
        address[1].text()?.parse().ok()
    })
}

#[needs("slow-tests")]
#[test]
fn restarted_sentinel_takes_no_client_until_it_can_name_the_master() {
    let (mut cluster, ports) = start(&[FORWARD, DEFAULT_TIMEOUT]);
    cluster.kill_all();
    cluster.nodes[0].start();
    wait_for("the node to load", || cluster.nodes[0].status());
    assert_eq!(ask_first_sentinel(&ports), None);

    cluster.nodes[1].start();
    wait_for("the first sentinel to name the leader", || {
        let leader = cluster.nodes[..2].iter().find(|node| node.leads())?;
        master_port(ports[0]).filter(|port| *port == leader.resp)
    });
}

#[needs("slow-tests")]
#[test]
fn failover_command_moves_the_master_to_a_voter() {
    let mut cluster = Cluster::stopped(1, &[]);
    let sentinel = cluster.nodes[0].add_sentinel();
    cluster.start_all();
    let other = cluster.join(0, &["--learner"]);
    let failover = || Resp::connect(sentinel).unwrap().call(&["SENTINEL", "FAILOVER", "mymaster"]);
    assert!(matches!(failover(), Ok(Value::Error(error)) if error.starts_with("NOGOODSLAVE")));
    wait_for("the promotion", || cluster.nodes[0].cli(&["cluster", "promote", "B"]).ok());
    assert_eq!(failover(), Ok(Value::Simple("OK".into())));
    assert_eq!(master_port(sentinel), Some(cluster.nodes[other].resp));
}

#[needs("slow-tests")]
#[test]
fn only_followers_that_act_as_replicas_are_listed() {
    let mut cluster = Cluster::stopped(1, &[]);
    let replica = cluster.add_joiner(0, &["--learner"]);
    cluster.add_joiner(0, &["--learner", FORWARD]);
    let sentinels: Vec<_> = cluster.nodes.iter_mut().map(Node::add_sentinel).collect();
    cluster.start_all();
    for sentinel in sentinels {
        wait_for("two peers", || query(sentinel, "SENTINELS").filter(|all| all.len() == 2));
        let listed =
            wait_for("the replicas", || query(sentinel, "REPLICAS").filter(|all| !all.is_empty()));
        let [Value::Array(fields)] = &listed[..] else { panic!("{} replicas", listed.len()) };
        assert!(fields.contains(&bulk(cluster.nodes[replica].resp)));
    }
}

#[test]
fn sentinel_port_has_the_connection_commands_of_redis_sentinel() {
    let mut cluster = Cluster::stopped(1, &[]);
    let port = cluster.nodes[0].add_sentinel();
    cluster.start_all();
    wait_for("a master", || master_port(port));
    let [mut client, mut subscriber] = [port; 2].map(|port| Resp::connect(port).unwrap());
    subscriber.run("SUBSCRIBE +switch-master");
    for (line, part) in [
        ("CLIENT TRACKING ON OPTIN", "OK"),
        ("CLIENT TRACKING ON BCAST", "ERR You can't switch"),
        ("CLIENT CACHING YES", "OK"),
        ("CLIENT TRACKINGINFO", "optin"),
        ("CLIENT NO-EVICT ON", "OK"),
        ("CLIENT INFO", "flags=t"),
        ("CLIENT SETNAME", "ERR wrong number"),
        ("CLIENT LIST TYPE pubsub", " sub=1"),
        ("CLIENT KILL TYPE pubsub", "1"),
        ("COMMAND COUNT", "13"),
        ("ACL WHOAMI", "default"),
        ("ACL SETUSER app", "use the Redis port"),
    ] {
        let reply = client.say(line);
        assert!(reply.contains(part), "{line}: {reply}");
    }
    assert!(subscriber.receive().is_err());
    let replies = client.converse(b"CLIENT REPLY OFF\r\nPING\r\nCLIENT REPLY ON\r\nQUIT\r\n");
    assert_eq!(replies, b"+OK\r\n+OK\r\n");
}
