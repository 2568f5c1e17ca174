//! Replication progress for WAIT: published after each event-loop iteration while a client is
//! subscribed.

use raftkv_frontends::{Follower, Followers};
use raftkv_raft::Raft;
use raftkv_replica::router::Progress;
use tokio::sync::{oneshot, watch};

/// Publishes each follower's match index and liveness.
#[derive(Debug, Default)]
pub(super) struct FollowerProgress(watch::Sender<Vec<Follower>>);

impl FollowerProgress {
    /// Adds a subscriber, which starts with the current progress.
    pub(super) fn subscribe(&self, raft: &Raft) -> Followers {
        let followers = self.0.subscribe();
        self.publish(raft);
        Followers { commit_index: raft.status().commit, followers }
    }

    /// Publishes any change, if there are subscribers. The list is empty on a non-leader.
    pub(super) fn publish(&self, raft: &Raft) {
        if self.0.receiver_count() == 0 {
            return;
        }
        let peers = raft.status().peers;
        let follower = |peer: &raftkv_raft::PeerStatus| Follower {
            live: peer.active,
            match_index: peer.match_index,
        };
        let now: Vec<_> = peers.values().map(follower).collect();
        self.0.send_if_modified(|known| std::mem::replace(known, now) != *known);
    }
}

/// The same in forward mode, where the router fetches the progress from the leader.
#[derive(Debug, Default)]
pub(super) struct RelayedProgress {
    published: watch::Sender<Vec<Follower>>,
    /// The subscribers that wait for their first report.
    waiting: Vec<oneshot::Sender<Followers>>,
}

impl RelayedProgress {
    pub(super) fn subscribe(&mut self, reply: oneshot::Sender<Followers>) {
        self.waiting.push(reply);
    }

    pub(super) fn has_subscribers(&self) -> bool {
        !self.waiting.is_empty() || self.published.receiver_count() > 0
    }

    pub(super) fn publish(&mut self, progress: &Progress) {
        let peers = progress.followers.iter();
        let peers =
            peers.map(|peer| Follower { live: peer.is_live, match_index: peer.match_index });
        self.published.send_replace(peers.collect());
        for reply in self.waiting.drain(..) {
            let followers = self.published.subscribe();
            let _ = reply.send(Followers { commit_index: progress.commit, followers });
        }
    }
}
