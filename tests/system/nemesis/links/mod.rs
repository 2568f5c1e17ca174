//! Network fault injection among nodes and clients: one trait with two implementations.
//!
//! [`netns`] uses a network namespace per node and the kernel's packet filter, and needs root.
//! [`proxy`] relays every connection through this process, and needs no privileges.

pub(crate) mod netns;
pub(crate) mod proxy;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use raftkv_test_support::command_line::is_ci;
use raftkv_test_support::process::{Cluster, End, Port};

/// The faults of one direction of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Impairment {
    /// Nothing arrives.
    pub(crate) is_cut: bool,
    /// Connections are reset, old ones and new ones.
    pub(crate) is_reset: bool,
    /// The packet loss, in percent.
    pub(crate) loss: u8,
    /// The added latency. With namespaces it is approximated by a bandwidth limit, which delays
    /// only heavy traffic.
    pub(crate) delay: Duration,
}

impl Impairment {
    /// Combines two impairments, taking the worse of each property.
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            is_cut: self.is_cut || other.is_cut,
            is_reset: self.is_reset || other.is_reset,
            loss: self.loss.max(other.loss),
            delay: self.delay.max(other.delay),
        }
    }
}

/// The impairments of the whole network, by direction. A direction without an entry is healthy.
pub(crate) type Map = BTreeMap<(End, End), Impairment>;

/// A network whose links can be impaired.
pub(crate) trait Links {
    /// Returns a description of the implementation, for the output.
    fn describe(&self) -> &'static str;

    /// Returns the address that peers and clients use for a port of a node.
    fn route(&self, to: usize, port: Port) -> SocketAddr;

    /// Applies these impairments, replacing all earlier ones.
    fn set(&mut self, impairment: &Map);
}

/// Which network is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    Netns,
    Proxy,
    /// Namespaces if the machine allows them. CI must allow them.
    Auto,
}

/// Returns a cluster of nodes that do not run yet, and the network between them.
///
/// # Errors
///
/// If namespaces are required, but cannot be created.
pub(crate) fn build(
    wanted: Wanted,
    variables: Vec<Vec<(String, String)>>,
) -> Result<(Cluster, Box<dyn Links>), String> {
    let nodes = variables.len();
    let namespaces = match wanted {
        Wanted::Proxy => None,
        Wanted::Netns => Some(netns::Netns::new(nodes)?),
        Wanted::Auto if is_ci() => Some(netns::Netns::new(nodes)?),
        Wanted::Auto => netns::Netns::new(nodes)
            .inspect_err(|reason| {
                println!("no network namespaces here ({reason}): proxies carry every link");
            })
            .ok(),
    };
    let host = |(at, variables)| match &namespaces {
        Some(namespaces) => namespaces.host(at, variables),
        None => proxy::host(at, variables),
    };
    let hosts = variables.into_iter().enumerate().map(host).collect();
    let cluster = Cluster::on(hosts, tempfile::tempdir().map_err(|error| error.to_string())?);
    let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.addresses()).collect();
    let links: Box<dyn Links> = match namespaces {
        Some(namespaces) => Box::new(namespaces.leading_to(addresses)),
        None => Box::new(proxy::Proxies::new(&addresses)),
    };
    Ok((cluster, links))
}
