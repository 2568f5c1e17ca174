//! The route to the leader: its id, whether it accepts requests, and the links to it.
//!
//! Requests are sent only after the leader has answered a ping. So none is put in doubt by a leader
//! that is known to be unreachable, or that has yet to raise an old feature level.

use std::collections::VecDeque;

use raftkv_raft::Role;
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::types::{NodeId, Term};
use raftkv_types::small_map::SmallMap;

use super::link::Link;
use super::message::ToLeader;
use super::output::Output;
use super::request::Destination;
use crate::state_machine::Replica;

/// Returns the committed feature level, if this node leads and has no upgrade left to apply.
pub(super) fn leader_level(replica: &Replica) -> Option<FeatureLevel> {
    let level = replica.keyspace().cluster().level;
    let is_final = replica.proposal_level() == level && level >= FeatureLevel::PREVIOUS;
    (replica.raft().role() == Role::Leader && is_final).then_some(level)
}

/// Whether the leader accepts requests from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Pending,
    Ready(Destination),
}

#[derive(Debug)]
pub(super) struct Upstream {
    term: Term,
    leader: Option<Destination>,
    route: Route,
    /// Whether the link to the leader has failed, and no new one has been answered.
    is_broken: bool,
    /// A former leader's link stays open for its remaining responses.
    links: SmallMap<NodeId, Link>,
    last_link: u64,
    ticks_since_ping: u32,
}

impl Upstream {
    pub(super) fn new(session: u64) -> Self {
        Self {
            term: 0,
            leader: None,
            route: Route::Pending,
            is_broken: false,
            links: SmallMap::new(),
            last_link: session,
            ticks_since_ping: u32::MAX,
        }
    }

    pub(super) fn term(&self) -> Term {
        self.term
    }

    pub(super) fn leader(&self) -> Option<Destination> {
        self.leader
    }

    pub(super) fn route(&self) -> Route {
        self.route
    }

    /// Returns the leader, if the link to it has failed and no new one has been answered.
    pub(super) fn undialable_leader(&self) -> Option<NodeId> {
        let Some(Destination::Peer(leader)) = self.leader else { return None };
        self.is_broken.then_some(leader)
    }

    /// Follows Raft's leader. Returns whether it or the term has changed.
    pub(super) fn sync(&mut self, replica: &Replica) -> bool {
        let raft = replica.raft();
        let leader = match raft.role() {
            Role::Leader => Some(Destination::Local),
            _ => raft.leader().map(Destination::Peer),
        };
        let has_changed = (raft.term(), leader) != (self.term, self.leader);
        if has_changed {
            (self.term, self.leader, self.route) = (raft.term(), leader, Route::Pending);
            self.is_broken = false;
            self.ping_now();
        }
        if leader_level(replica).is_some() {
            self.route = Route::Ready(Destination::Local);
        }
        has_changed
    }

    /// Sets the route if `peer` is the leader, and returns whether it is.
    pub(super) fn set_route(&mut self, peer: NodeId, route: Route) -> bool {
        let is_leader = self.leader == Some(Destination::Peer(peer));
        if is_leader {
            (self.route, self.is_broken) = (route, route == Route::Pending);
        }
        is_leader
    }

    pub(super) fn link(&mut self, peer: NodeId, id: u64) -> Option<&mut Link> {
        self.links.get_mut(&peer).filter(|link| link.id() == id)
    }

    pub(super) fn close(&mut self, peer: NodeId) {
        if self.links.remove(&peer).is_some() {
            self.set_route(peer, Route::Pending);
        }
    }

    /// Sends a message, unless the link is closed.
    pub(super) fn send(&mut self, to: NodeId, message: ToLeader, output: &mut VecDeque<Output>) {
        if let Some(link) = self.links.get_mut(&to) {
            output.push_back(Output::ToLeader(to, link.frame(message)));
        }
    }

    pub(super) fn tick(&mut self) {
        self.ticks_since_ping = self.ticks_since_ping.saturating_add(1);
    }

    pub(super) fn ping_now(&mut self) {
        self.ticks_since_ping = u32::MAX;
    }

    /// Pings a remote leader once per interval, and opens a link if there is none.
    pub(super) fn ping_if_due(
        &mut self,
        ping: ToLeader,
        interval_ticks: u32,
        output: &mut VecDeque<Output>,
    ) {
        let Some(Destination::Peer(leader)) = self.leader else { return };
        if self.ticks_since_ping < interval_ticks {
            return;
        }
        self.ticks_since_ping = 0;
        self.links.get_or_insert_with(leader, || {
            self.last_link = self.last_link.wrapping_add(1);
            Link::new(self.last_link)
        });
        self.send(leader, ping, output);
    }
}
