//! Decides at which IP address the proxy looks for a node that has a host name.
//!
//! DNS only offers addresses. The proxy keeps the one at which the node answers, and leaves it only
//! for one at which a node has answered better. So a lookup that fails, hangs or is wrong does no
//! harm, and a name that has moved is followed.

use core::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The most addresses of one name that are tried.
const LISTED_MAX: usize = 16;

/// The addresses of one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Locator {
    /// The result of the last lookup that has succeeded.
    listed: Vec<SocketAddr>,
    /// Where the probe is connected, and where a node of the proxy's cluster has last answered.
    current: Option<SocketAddr>,
    proven: Option<SocketAddr>,
    /// The ID of the first such node, and where it has last answered. A wrong name can lead to
    /// another member, and must not make the proxy forget this one.
    original: Option<(String, SocketAddr)>,
}

impl Locator {
    /// Takes the result of a lookup. Returns whether it has a new address.
    pub fn note_lookup(&mut self, mut addresses: Vec<SocketAddr>) -> bool {
        addresses.truncate(LISTED_MAX);
        let known = self.candidates();
        self.listed = addresses;
        self.listed.iter().any(|address| !known.contains(address))
    }

    /// Reports an answer on the probe's connection. `is_own` means from the proxy's cluster.
    pub fn note_answer(&mut self, address: SocketAddr, node: &str, is_own: bool) {
        self.current = Some(address);
        if is_own {
            self.proven = Some(address);
            if self.original.is_none() || self.is_original(node) {
                self.original = Some((node.to_owned(), address));
            }
        }
    }

    fn is_original(&self, node: &str) -> bool {
        self.original.as_ref().is_some_and(|(id, _)| id == node)
    }

    /// Returns the address for the clients' streams, so that they reach the node that is probed.
    #[must_use]
    pub fn current(&self) -> Option<SocketAddr> {
        self.current
    }

    /// Returns the addresses to try, the most promising first.
    #[must_use]
    pub fn candidates(&self) -> Vec<SocketAddr> {
        let original = self.original.as_ref().map(|(_, address)| address);
        let mut candidates = Vec::new();
        for address in self.proven.iter().chain(original).chain(&self.listed) {
            if !candidates.contains(address) {
                candidates.push(*address);
            }
        }
        candidates
    }

    #[must_use]
    pub fn lists(&self, address: SocketAddr) -> bool {
        self.listed.contains(&address)
    }

    /// Returns a value that is higher for the better of two answers. `rating` is from
    /// [`Nodes::rate`](crate::Nodes::rate), or `None` if the node no longer answers.
    #[must_use]
    pub fn preference(
        &self,
        address: SocketAddr,
        node: &str,
        rating: Option<u8>,
    ) -> (Option<u8>, bool, bool) {
        (rating, self.is_original(node), self.lists(address))
    }
}
