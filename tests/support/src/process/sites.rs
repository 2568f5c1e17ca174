//! Two sites of three nodes, with a wide-area link between them.
//!
//! Each site has its own loopback address. The shim diverts a node's connections to the other site
//! through a relay, on every port. Clients, and the nodes within a site, connect directly.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::relay::{Relay, intercept};
use super::shim::Shim;
use super::{Cluster, Host, Node, scratch, wait_until};

pub const NAMES: [&str; 2] = ["east", "west"];
pub const SITE_SIZE: usize = 3;
const ADDRESSES: [Ipv4Addr; 2] = [Ipv4Addr::new(127, 0, 1, 1), Ipv4Addr::new(127, 0, 1, 2)];

/// The founders A, B and C in `east`, and the learners D, E and F in `west`.
pub struct Sites {
    pub cluster: Cluster,
    pub relay: Relay,
    pub shim: Shim,
}

impl Sites {
    /// Starts both sites, and waits until the standby has caught up.
    pub fn ready(round_trip: Duration, extra: &[&str]) -> Self {
        let mut sites = Self::stopped_in(scratch::directory(), extra);
        sites.start(round_trip);
        sites
    }

    /// Starts only the relay, whose threads inherit the priority of the calling thread.
    pub fn stopped_in(dir: TempDir, extra: &[&str]) -> Self {
        let [east, west] = ADDRESSES.map(|address| Host { address, ..Host::default() });
        let mut cluster = Cluster::on(vec![east; SITE_SIZE], dir);
        cluster.connect_directly(extra);
        for via in 0..SITE_SIZE {
            let endpoint = cluster.nodes[via].endpoint();
            cluster.add_node(west.clone(), &["--learner", "--join", &endpoint]);
        }
        let (relay, shim) = (Relay::default(), cluster.add_shim());
        for (at, node) in cluster.nodes.iter_mut().enumerate() {
            let site = at / SITE_SIZE;
            node.add_flag(&format!("--site={}", NAMES[site]));
            node.host.variables.push(("NEMESIS_REMOTE".into(), ADDRESSES[1 - site].to_string()));
            for address in node.addresses() {
                let relay = relay.clone();
                intercept(address, move |_| [relay.clone(), relay.clone()]);
            }
        }
        Self { cluster, relay, shim }
    }

    /// Starts the nodes for the first time.
    pub fn start(&mut self, round_trip: Duration) {
        self.relay.link().delay = round_trip / 2;
        self.cluster.nodes[..SITE_SIZE].iter_mut().for_each(Node::start);
        self.cluster.settle();
        self.cluster.start_all();
        self.assert_main_site(0);
    }

    /// Waits until exactly this site votes, and checks that the other is a round trip away from it.
    pub fn assert_main_site(&self, site: usize) {
        let round_trip = self.relay.link().delay * 2;
        for (at, node) in self.cluster.nodes.iter().enumerate() {
            let votes = at / SITE_SIZE == site;
            wait_until(&format!("{} to have its role", node.id), || {
                let member = node.wait_until_joined();
                (member.voter, member.standby) == (votes, !votes)
            });
            let started = Instant::now();
            node.read("leader?");
            assert!(votes || started.elapsed() >= round_trip, "{} bypasses the relay", node.id);
        }
    }
}
