//! Standby lag: how long ago a member was last known to hold, durably, every committed entry.
//!
//! The leader measures it, and reports spread it, so it outlasts a failover or a restart. Only
//! evidence lowers it, so silence counts as lag. Voters are tracked too, because a switch of sites
//! makes them the standby. All times are monotonic.

use std::collections::BTreeMap;

use raftkv_raft::{Raft, Role};
use raftkv_storage::health::{Alarm, Health};
use raftkv_storage::members::Roster;
use raftkv_storage::types::{Index, NodeId};

use super::backlog::Backlog;
use crate::state_machine::peers::{Peer, Peers};

const LAG_ALARM_MS: u64 = 10_000;

/// The lag of each member that has a site, while there are learners.
#[derive(Debug, Default)]
pub(super) struct StandbyLag {
    members: BTreeMap<NodeId, Tracked>,
}

#[derive(Debug, Default)]
struct Tracked {
    since_ms: u64,
    /// When the member last had all committed entries; negative if before this node's clock began.
    current_ms: Option<i64>,
    /// Whether the member has lost its disk or is joining, which voids earlier reports of its lag.
    is_recovering: bool,
    /// On the leader: the commit index when the measurement began, and the backlog since.
    measurement: Option<(Index, Backlog)>,
}

impl Tracked {
    fn note_lag(&mut self, lag_ms: u64, at_ms: u64) {
        if !self.is_recovering {
            self.current_ms = self.current_ms.max(at_ms.checked_signed_diff(lag_ms));
        }
    }

    fn set_recovering(&mut self, is_recovering: bool) {
        self.is_recovering = is_recovering;
        if let Some(current_ms) = self.current_ms.take_if(|_| is_recovering) {
            self.since_ms = current_ms.try_into().unwrap_or(0);
        }
    }

    fn known_lag_ms(&self, now_ms: u64) -> Option<u64> {
        Some(now_ms.saturating_add_signed(self.current_ms?.saturating_neg()))
    }

    /// Returns the lag. If it is unknown, returns a lower bound once that reaches the alarm level.
    fn lag_ms(&self, now_ms: u64) -> Option<u64> {
        let least_ms = now_ms.saturating_sub(self.since_ms);
        self.known_lag_ms(now_ms).or((least_ms >= LAG_ALARM_MS).then_some(least_ms))
    }

    fn measure(&mut self, id: NodeId, raft: &Raft, peers: &Peers, now_ms: u64) {
        let (held, heard_ms) = match raft.peer(id) {
            Some(peer) => (peer.match_index, peers.answered_ms(id).filter(|_| peer.active)),
            None => (raft.persisted_index(), (id == raft.id()).then_some(now_ms)),
        };
        // The member has lost its disk.
        self.measurement.take_if(|(_, backlog)| held < backlog.reached());
        let (first, backlog) =
            self.measurement.get_or_insert_with(|| (raft.committed(), Backlog::default()));
        backlog.note_committed(raft.committed(), now_ms);
        backlog.advance(held);
        // The age of the entries up to `first` is unknown.
        if let Some(heard_ms) = heard_ms.filter(|_| held >= *first) {
            let lag_ms = backlog.lag_ms(now_ms).max(now_ms.saturating_sub(heard_ms));
            self.note_lag(lag_ms, now_ms);
        }
    }
}

impl StandbyLag {
    pub(super) fn tick(&mut self, raft: &Raft, roster: &Roster, peers: &Peers, now_ms: u64) {
        let members = raft.configuration();
        if members.learners.is_empty() {
            return self.members.clear();
        }
        let is_tracked = |id: &NodeId| {
            roster.site(*id).is_some() && (members.is_voter(*id) || members.learners.contains(id))
        };
        self.members.retain(|id, _| is_tracked(id));
        // A new leader knows the commit index only once it has committed an entry.
        let measures =
            raft.role() == Role::Leader && raft.term_at(raft.committed()) == Some(raft.term());
        for id in roster.members.keys().copied().filter(is_tracked) {
            let new = || Tracked { since_ms: now_ms, ..Tracked::default() };
            let member = self.members.entry(id).or_insert_with(new);
            member.set_recovering(match peers.get(id).map(Peer::report) {
                Some(report) => report.is_recovering,
                None => id == raft.id() && raft.is_recovering(),
            });
            if measures {
                member.measure(id, raft, peers, now_ms);
            } else {
                member.measurement = None;
            }
        }
    }

    pub(super) fn report(&self, now_ms: u64) -> Vec<(NodeId, u64)> {
        self.members.iter().filter_map(|(id, it)| Some((*id, it.known_lag_ms(now_ms)?))).collect()
    }

    /// Merges the lags that a peer reports. They are dated at the start of the poll and rounded up,
    /// so that passing them back and forth does not lower them.
    pub(super) fn handle_report(&mut self, lags_ms: &[(NodeId, u64)], polled_ms: u64) {
        for (id, lag_ms) in lags_ms {
            if let Some(member) = self.members.get_mut(id) {
                member.note_lag(lag_ms.saturating_add(1), polled_ms);
            }
        }
    }

    pub(super) fn lag_ms(&self, id: NodeId, now_ms: u64) -> Option<u64> {
        self.members.get(&id)?.lag_ms(now_ms)
    }

    /// Adds the standby's lag and its alarm. A standby node raises the alarm only for itself.
    pub(super) fn check(&self, raft: &Raft, roster: &Roster, now_ms: u64, health: &mut Health) {
        let is_standby = |id: NodeId| roster.is_standby(id, raft.configuration());
        let mut late = Vec::new();
        for (&id, member) in self.members.iter().filter(|(id, _)| is_standby(**id)) {
            let Some((site, lag_ms)) = roster.site(id).zip(member.lag_ms(now_ms)) else { continue };
            health.standby_lag_ms.insert((site, id), lag_ms);
            if lag_ms >= LAG_ALARM_MS && (id == raft.id() || !is_standby(raft.id())) {
                let bound = if member.current_ms.is_some() { "" } else { "at least " };
                late.push(format!("node {id} in {site} by {bound}{} s", lag_ms / 1_000));
            }
        }
        if late.is_empty() {
            return;
        }
        let advice = if is_standby(raft.id()) && raft.leader().is_none() {
            "check the link to the main site, and if that site is lost see 'raftkv cluster \
             promote-site --help'"
        } else {
            "check its nodes, their disks and the link between the sites"
        };
        let message = format!("the standby lags ({}); {advice}", late.join(", "));
        health.alarms.push(Alarm::new("standby_lag", None, message));
    }
}
