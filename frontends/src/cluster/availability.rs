//! Availability: which nodes can serve clients, beyond what [`Cluster`](crate::Cluster) shows.

use std::collections::BTreeSet;
use std::time::Duration;

use raftkv_storage::types::NodeId;
use tokio::time::Instant;

/// The outage timeout is the longer of this duration and `OUTAGE_ELECTION_TIMEOUTS` timeouts.
const OUTAGE_MIN: Duration = Duration::from_secs(10);
const OUTAGE_ELECTION_TIMEOUTS: u32 = 10;

/// Why a node refuses clients, whatever its Raft state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// The node is checking that no other cluster serves the same data.
    Suspended,
    /// Another cluster has replaced the node's cluster, which will never serve again.
    Fenced,
}

/// The ability of a node and its peers to serve clients. The default has no restriction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Availability {
    pub hold: Option<Hold>,
    /// The members, possibly this node, that run but cannot serve reads.
    pub unfit: BTreeSet<NodeId>,
    /// Whether this node is a follower that hears its leader, but cannot serve its clients.
    pub is_broken: bool,
    pub election_timeout: Duration,
    /// Whether this node has been broken or without a leader for the outage timeout.
    pub(crate) is_in_outage: bool,
    /// When the outage begins or has begun, unless the node serves before that.
    pub(crate) outage_at: Option<Instant>,
}

impl Availability {
    /// Returns whether the outage has begun, or is so near that requests are timing out. Their
    /// timeouts started before the node noticed the loss of its leader.
    pub(crate) fn is_outage_near(&self) -> bool {
        self.outage_at.is_some_and(|at| at <= Instant::now() + self.outage_margin())
    }

    /// Returns how long before an outage the first requests may time out.
    pub(crate) fn outage_margin(&self) -> Duration {
        3 * self.election_timeout
    }

    /// Returns the time after which the lack of a leader is no longer an ordinary election.
    pub(crate) fn outage_timeout(&self) -> Duration {
        OUTAGE_MIN.max(self.election_timeout.saturating_mul(OUTAGE_ELECTION_TIMEOUTS))
    }
}
