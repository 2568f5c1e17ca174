//! HAProxy in front of one cluster, with the timeouts and health checks that the manual gives.

use std::fmt::Write as _;
use std::process::Stdio;

use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::{Cluster, Process, free_port, wait_for};

const EXAMPLE: &str = include_str!("../../../../docs/deploy/sharding/haproxy.cfg");

/// A load balancer that sends all connections to one node, until that node fails.
pub(super) struct Balancer {
    pub(super) port: u16,
    _process: Process,
}

impl Balancer {
    pub(super) fn start(cluster: &Cluster) -> Self {
        let port = free_port();
        let (defaults, _) = EXAMPLE.split_once("\nlisten ").unwrap();
        let mut text = format!("{defaults}\nlisten raftkv\nbind 127.0.0.1:{port}\n");
        text.push_str("balance first\nstick-table type ip size 1\nstick on dst\n");
        for node in &cluster.nodes {
            let (id, resp, http) = (&node.id, node.resp, node.http);
            writeln!(text, "server {id} 127.0.0.1:{resp} port {http}").unwrap();
        }
        let file = cluster.dir().join("haproxy.cfg");
        std::fs::write(&file, text).unwrap();
        let mut command = crate::sharding::proxies::command("haproxy");
        command.args(["-db", "-q", "-f"]).arg(file).stdin(Stdio::null());
        let process = Process::spawn(&mut command);
        wait_for("HAProxy", || Resp::connect(port).ok());
        Self { port, _process: process }
    }
}
