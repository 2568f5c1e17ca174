//! Faults for the clients of `raftkv proxy`. The proxy prefers the leader, so each node is made the
//! leader before it fails.

use raftkv_test_support::process::proxy::Proxy;
use raftkv_test_support::process::{Cluster, Node, wait_until};

use super::failover::{node_behind, restart, transfer_leadership};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    Stop,
    Kill,
    Pause,
}

impl Fault {
    pub(crate) const ALL: [Self; 3] = [Self::Stop, Self::Kill, Self::Pause];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Stop => "stop of each leader",
            Self::Kill => "kill of each leader",
            Self::Pause => "pause of each leader",
        }
    }

    pub(crate) fn inject(self, node: &mut Node) {
        match self {
            Self::Stop => assert!(node.stop().success()),
            Self::Kill => node.kill(),
            Self::Pause => node.pause(),
        }
    }

    /// Ends the fault, and waits until the node is ready.
    pub(crate) fn heal(self, cluster: &mut Cluster, at: usize) {
        match self {
            Self::Stop | Self::Kill => restart(cluster, at),
            Self::Pause => cluster.nodes[at].resume(),
        }
        cluster.nodes[at].wait_for_readiness(true);
    }
}

/// Makes a node the leader, and waits until the proxy uses it.
pub(crate) fn move_to(cluster: &Cluster, at: usize, proxy: &Proxy) {
    wait_until("the proxy to use the leader", || {
        transfer_leadership(&cluster.nodes[at]);
        node_behind(proxy.address.port(), cluster) == at
    });
}

/// Checks that the proxy has moved connections, and has given up none. Many libraries would hide a
/// closed connection.
pub(crate) fn check(proxy: &Proxy) -> Result<(), String> {
    match ["resumed_total", "disconnected_total"].map(|name| proxy.metric(name)) {
        [resumed, 0] if resumed > 0 => Ok(()),
        [resumed, disconnected] => Err(format!(
            "the proxy has resumed {resumed} connections, and closed {disconnected}:\n{}",
            proxy.log()
        )),
    }
}
