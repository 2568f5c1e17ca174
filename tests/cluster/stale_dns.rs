//! Host names that lead to the wrong server. Each node has a mount namespace with the test's
//! `/etc/hosts`, and all nodes use one gRPC port, at different loopback addresses.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use raftkv_test_support::needs;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, FORWARD, Node, cli, free_port, wait_until,
};
use tonic::service::Routes;
use tonic::transport::Server;

const BIND: &str = r#"mount --bind "$0/hosts" /etc/hosts &&
    { [ ! -e /etc/host.conf ] || mount --bind "$0/host.conf" /etc/host.conf; } && exec "$@""#;

fn ip(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 7, last)
}

/// Returns three stopped nodes at these addresses.
fn named(port: u16, addresses: [u8; 3]) -> Cluster {
    let mut cluster = Cluster::stopped(3, &[DEFAULT_TIMEOUT]);
    std::fs::write(cluster.dir().join("host.conf"), "multi on\n").unwrap();
    publish(&cluster, addresses.map(|last| vec![last]));
    let dir = cluster.dir().to_str().unwrap();
    let enter = ["unshare", "--map-root-user", "--mount", "sh", "-c", BIND, dir].map(String::from);
    for node in &mut cluster.nodes {
        (node.grpc, node.host.enter) = (port, enter.to_vec());
    }
    relocate(&mut cluster, addresses);
    cluster
}

fn relocate(cluster: &mut Cluster, addresses: [u8; 3]) {
    for (node, last) in cluster.nodes.iter_mut().zip(addresses) {
        node.kill_if_running();
        node.host.address = ip(last);
        let peers = format!("--grpc-peers=A=node0:{0},B=node1:{0},C=node2:{0}", node.grpc);
        node.set_flags(&[FORWARD, &peers]);
    }
}

/// Sets the addresses of the three names.
fn publish(cluster: &Cluster, records: [Vec<u8>; 3]) {
    let lines = records.iter().enumerate().flat_map(|(number, addresses)| {
        addresses.iter().map(move |last| format!("{} node{number}\n", ip(*last)))
    });
    std::fs::write(cluster.dir().join("hosts"), lines.collect::<String>()).unwrap();
}

fn wait_for_log(node: &Node, text: &str, count: usize) {
    wait_until(text, || node.log_of_this_run().matches(text).count() >= count);
}

/// Waits until replication, reports, forwarding and subscriber counts work between all nodes.
fn assert_serves(cluster: &Cluster) {
    for node in &cluster.nodes {
        node.wait_for_write();
        node.wait_until_joined();
    }
    let subscribe = |node: &Node| {
        let mut client = node.resp();
        let reply = client.say("SUBSCRIBE news");
        assert!(reply.starts_with("[subscribe"), "{reply}");
        client
    };
    let _subscribers: Vec<_> = cluster.nodes.iter().map(subscribe).collect();
    for node in &cluster.nodes {
        wait_until("the subscribers of all nodes", || node.say("PUBSUB NUMSUB news") == "[news 3]");
    }
}

#[needs("mount-namespaces", "slow-tests")]
#[test]
fn nodes_that_restart_on_each_others_addresses_follow_the_corrected_names() {
    let mut cluster = named(free_port(), [1, 2, 3]);
    cluster.start_all();
    assert_serves(&cluster);
    relocate(&mut cluster, [2, 3, 1]);
    cluster.start_all();
    cluster.nodes.iter().for_each(|node| wait_for_log(node, "peer unreachable", 2));
    publish(&cluster, [vec![2], vec![3], vec![1]]);
    assert_serves(&cluster);
}

#[needs("mount-namespaces", "slow-tests")]
#[test]
fn nodes_outlast_names_that_lead_to_another_cluster() {
    let port = free_port();
    let (mut ours, mut other) = (named(port, [1, 2, 3]), named(port, [1, 2, 3]));
    ours.start_all();
    assert_serves(&ours);
    relocate(&mut ours, [4, 5, 6]);
    other.start_all();
    assert_serves(&other);
    ours.start_all();
    ours.nodes.iter().for_each(|node| wait_for_log(node, "belongs to another cluster", 2));
    publish(&ours, [vec![4], vec![5], vec![6]]);
    assert_serves(&ours);
    assert_serves(&other);
}

/// Runs a gRPC server that answers every call with UNIMPLEMENTED, until the test program ends.
fn serve_no_services(address: SocketAddr) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let serve = async move { Server::builder().add_routes(Routes::default()).serve(address).await };
    std::thread::spawn(move || runtime.block_on(serve));
}

/// Every name also leads to the other nodes, to a silent listener and to another gRPC server.
#[needs("mount-namespaces", "slow-tests")]
#[test]
fn peers_are_found_among_several_addresses() {
    for uses_tls in [false, true] {
        let port = free_port();
        let mut cluster = named(port, [3, 4, 5]);
        let _silent = TcpListener::bind((ip(1), port)).unwrap();
        serve_no_services((ip(2), port).into());
        publish(&cluster, std::array::from_fn(|_| (1..=5).collect()));
        let dir = cluster.dir().to_str().unwrap().to_owned();
        cli(&["certs", "--out", &dir, "A", "B", "C"]).unwrap();
        for node in cluster.nodes.iter_mut().filter(|_| uses_tls) {
            node.add_flag(&format!("--tls-cert-file={dir}/{}.pem", node.id));
            node.add_flag(&format!("--tls-key-file={dir}/{}.key", node.id));
            node.add_flag(&format!("--tls-ca-cert-file={dir}/ca.pem"));
            // The test's clients use plaintext. Peers try TLS first.
            node.add_flag("--tls-mode=mixed");
        }
        cluster.start_all();
        assert_serves(&cluster);
    }
}
