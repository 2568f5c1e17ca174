//! The order in which the IP addresses of a peer's host name are tried.
//!
//! A stale DNS record may lead to a server that accepts connections and is not the peer. The report
//! poller checks which node answers, and records the result here for all connections to that peer.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};

/// The most failed addresses that are remembered for one peer.
const FAILED_MAX: usize = 64;

/// The known results for the addresses of one peer.
#[derive(Debug, Default)]
pub(crate) struct Ranking {
    verified: Option<IpAddr>,
    /// Ordered by the time of the last failure, oldest first.
    failed: VecDeque<IpAddr>,
}

impl Ranking {
    pub(crate) fn record(&mut self, address: IpAddr, is_peer: bool) {
        self.failed.retain(|failed| *failed != address);
        if is_peer {
            self.verified = Some(address);
            return;
        }
        self.verified.take_if(|verified| *verified == address);
        if self.failed.len() == FAILED_MAX {
            self.failed.pop_front();
        }
        self.failed.push_back(address);
    }

    /// Puts the verified address first and the failed ones last, so that each is tried eventually.
    pub(crate) fn sort(&self, addresses: &mut [SocketAddr]) {
        addresses.sort_by_key(|address| {
            let ip = address.ip();
            (self.verified != Some(ip), self.failed.iter().position(|failed| *failed == ip))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_addresses_rotate_until_one_is_verified() {
        let mut ranking = Ranking::default();
        let mut try_first = |is_peer| {
            let mut addresses = [1, 2, 3].map(|last| SocketAddr::from(([10, 0, 0, last], 0)));
            ranking.sort(&mut addresses);
            ranking.record(addresses[0].ip(), is_peer);
            addresses[0].ip()
        };
        let tried = [false, false, false, false, true, true, false, false].map(&mut try_first);
        assert_eq!(tried, [1, 2, 3, 1, 2, 2, 2, 3].map(|last| IpAddr::from([10, 0, 0, last])));
    }
}
