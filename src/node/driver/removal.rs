//! Removal of this node: begins the shutdown, and keeps redirects working until it ends.

use std::time::Duration;

use raftkv_frontends::Routing;
use raftkv_raft::Role;
use raftkv_replica::{Input, Replica};
use tokio::time::Instant;

use crate::shared::{NodeShared, StopRequest};

/// For this long after a node has led, it may have clients that have not been redirected yet.
const RECENT_LEADERSHIP: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Removal {
    led_at: Option<Instant>,
}

impl Removal {
    pub(super) fn tick(&mut self, replica: &mut Replica, shared: &NodeShared, now: Instant) {
        let raft = replica.raft();
        let (leader, term) = (raft.leader().filter(|_| raft.role() != Role::Leader), raft.term());
        if raft.role() == Role::Leader {
            self.led_at = Some(now);
        }
        if !replica.is_removed() {
            return;
        }
        let has_led = self.led_at.is_some_and(|at| now - at < RECENT_LEADERSHIP);
        let drains = has_led && shared.routing == Routing::Redirect;
        shared.request_stop(StopRequest::Removed { drains });
        // Heartbeats have ended, so the election timer would make Raft forget the leader.
        if let Some(leader) = leader {
            replica.handle(Input::Receiving(leader, term));
        }
    }
}
