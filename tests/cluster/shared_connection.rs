//! Requests that share a connection, or a batch, keep their order and their own replies.

use std::thread::sleep;
use std::time::Duration;

use raftkv_test_support::needs;
use raftkv_test_support::process::relay::Relay;
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, End, FORWARD, Port};
use raftkv_test_support::random::Random;

#[needs("slow-tests")]
#[test]
fn forwarded_requests_keep_their_order_through_a_failover() {
    const REQUESTS: usize = 1500;
    let (mut cluster, relay) = (Cluster::stopped(3, &[DEFAULT_TIMEOUT]), Relay::default());
    relay.link().delay = Duration::from_millis(5);
    let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.addresses()).collect();
    cluster.connect(&[FORWARD], |from, to, port| match addresses[to][port as usize] {
        address if matches!((from, port), (End::Node(from), Port::Grpc) if from != to) => {
            relay.route(address)
        }
        address => address,
    });
    cluster.start_all();
    let leader = cluster.settle();
    let connect = |id: usize| (cluster.nodes[(leader + 1 + id % 2) % 3].resp(), 0, Vec::new());
    let (mut clients, mut random): (Vec<_>, _) = ((0..4).map(connect).collect(), Random(1));
    for step in 0..REQUESTS {
        let id = step % clients.len();
        let (client, count, expected) = &mut clients[id];
        // The clients differ in their share of writes.
        let is_write = *count == 0 || random.one_in(1 << id);
        *count += usize::from(is_write) * (id + 1);
        client.send_line(&if is_write {
            format!("INCRBY k{id} {}", id + 1)
        } else {
            format!("GET k{id}")
        });
        expected.push(count.to_string());
        if step == REQUESTS / 3 {
            cluster.nodes[leader].kill();
        }
        sleep(Duration::from_millis(1));
    }
    for (mut client, _, expected) in clients {
        for (at, expected) in expected.into_iter().enumerate() {
            assert_eq!(client.receive().unwrap().to_string(), expected, "reply {at}");
        }
    }
}

#[test]
fn single_commands_share_entries_and_get_their_own_replies() {
    const CLIENTS: u64 = 40;
    let cluster = Cluster::ready(1, &["--io-threads=0"]);
    let node = &cluster.nodes[0];
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| node.resp()).collect();
    clients.iter_mut().for_each(|client| assert_eq!(client.say("GET k"), "nil"));
    let last_index = || node.status().unwrap()["last_log_index"].as_u64().unwrap();
    let before = last_index();
    for line in ["INCRBY k# #", "GET k#"] {
        node.pause();
        for (id, client) in clients.iter_mut().enumerate() {
            client.send_line(&line.replace('#', &id.to_string()));
        }
        node.resume();
        for (id, client) in clients.iter_mut().enumerate() {
            assert_eq!(client.receive().unwrap().to_string(), id.to_string());
        }
    }
    assert!(last_index() - before < CLIENTS / 2);
}
