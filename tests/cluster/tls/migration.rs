//! Moving a running plaintext cluster to TLS, one node at a time.

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, FORWARD};

use super::{Pki, write};

const MIXED: &str = "--tls-mode=mixed";

#[needs("slow-tests")]
#[test]
fn cluster_moves_to_tls_without_losing_its_quorum() {
    let pki = Pki::new("A B");
    // With two nodes, every write shows that they can reach each other.
    let mut cluster = Cluster::ready(2, &[FORWARD, "--election-timeout-ms=200"]);
    let plain = &cluster.nodes[0];
    assert!(pki.resp(plain.resp, None).unwrap().call(&["PING"]).is_err());
    plain.wait_for_log("RESP port: TLS was sent to a plaintext port");
    for at in 0..2 {
        let node = &mut cluster.nodes[at];
        pki.configure(node);
        node.add_flag(MIXED);
        node.restart();
        write(&pki, node);
        cluster.leader();
    }
    for node in &mut cluster.nodes {
        node.remove_flag(MIXED);
        node.restart();
        write(&pki, node);
    }

    // The final mode never falls back.
    let [first, second] = &mut cluster.nodes[..] else { unreachable!() };
    first.wait_for_log("all members use TLS");
    pki.flags("B").iter().for_each(|flag| second.remove_flag(flag));
    second.restart();
    second.wait_for_log("gRPC port: TLS was sent to a plaintext port");
    first.wait_for_log("handshake with node B failed");
}

#[test]
fn one_restart_per_node_with_the_three_files_is_enough() {
    let pki = Pki::new("A B");
    let mut cluster = Cluster::ready(2, &[FORWARD, "--election-timeout-ms=200"]);
    for node in &mut cluster.nodes {
        pki.configure(node);
        node.restart();
        write(&pki, node);
    }
    let [first, second] = &mut cluster.nodes[..] else { unreachable!() };
    first.wait_for_log("all members use TLS");
    pki.flags("B").iter().for_each(|flag| second.remove_flag(flag));
    second.restart();
    first.restart();
    first.wait_for_log("handshake with node B failed");
    assert!(!first.log_of_this_run().contains("peers may use plaintext"));
}
