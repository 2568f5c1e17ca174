//! Membership policy: whether a request is allowed, and what the leader does for it.
//!
//! Raft keeps every change safe. The checks here keep the cluster available.

use std::collections::BTreeSet;

use raftkv_raft::{Change, ProgressState, Raft};
use raftkv_storage::members::{Addresses, MEMBERS_MAX, MemberRequest, Roster};
use raftkv_storage::types::NodeId;

use super::catch_up::CatchUp;
use crate::state_machine::peers::{Peer, Peers, holds};
use crate::state_machine::writes::explain_shortage;

/// The action for an accepted request.
#[allow(clippy::large_enum_variant, reason = "a step is returned, and never stored")]
pub(super) enum MemberStep {
    /// The cluster is already as requested.
    Nothing,
    /// Change the configuration, then log a roster. Either is optional.
    Append(Option<Change>, Option<Roster>),
    /// Make exactly these members the voters.
    Switch(BTreeSet<NodeId>),
    /// Transfer leadership to one of these voters.
    Transfer(BTreeSet<NodeId>),
}

/// The reason against a request, with the operator's next step.
pub(super) enum Obstacle {
    Permanent(String),
    /// It may disappear before the request times out.
    Temporary(String),
}

use Obstacle::{Permanent, Temporary};

/// The leader's view of the cluster, while no change is in progress.
pub(super) struct Planner<'a> {
    pub(super) raft: &'a Raft,
    pub(super) roster: &'a Roster,
    pub(super) peers: &'a Peers,
    pub(super) catch_up: &'a CatchUp,
    /// A member is live only if it has answered a poll that began after this monotonic time.
    pub(super) since_ms: u64,
    /// Whether a removed id may join again.
    pub(super) allows_returns: bool,
    pub(super) data_bytes: u64,
    /// The other nodes in the leader's `--grpc-peers`.
    pub(super) named: &'a BTreeSet<NodeId>,
}

impl Planner<'_> {
    pub(super) fn plan(&self, request: &MemberRequest) -> Result<MemberStep, Obstacle> {
        match *request {
            MemberRequest::Join { id, ref addresses, stays_learner } => {
                self.join(id, addresses, stays_learner)
            }
            MemberRequest::Remove(id) => self.remove(id),
            MemberRequest::Promote(id) => {
                self.check_member(id)?;
                self.check_listed(id)?;
                self.promote(id)
            }
            MemberRequest::TransferLeader(to) => self.transfer(to),
            MemberRequest::SwitchSite(site) | MemberRequest::CheckSite(site) => self.switch(site),
        }
    }

    fn join(
        &self,
        id: NodeId,
        at: &Addresses,
        stays_learner: bool,
    ) -> Result<MemberStep, Obstacle> {
        self.check_join(id, &at.grpc).map_err(Permanent)?;
        let mut roster = self.roster.clone();
        roster.readmit(id);
        let is_new = !roster.members.contains_key(&id);
        let record = roster.members.entry(id).or_default();
        record.addresses = at.or(&record.addresses);
        // A former standby keeps `--learner` in its flags, which must not undo `set-members`.
        let is_invited = record.awaits_promotion && self.roster.site(self.raft.id()).is_some();
        record.awaits_promotion = (!stays_learner || is_invited)
            && !self.raft.configuration().is_voter(id)
            && !self.denies_vote(id);
        if record.awaits_promotion {
            self.check_listed(id)?;
        }
        if roster == *self.roster {
            return Ok(MemberStep::Nothing);
        }
        roster.is_reconfigured |= is_new;
        Ok(MemberStep::Append(is_new.then_some(Change::AddLearner(id)), Some(roster)))
    }

    /// Refuses a further voter if a minority could then found an empty cluster with its flags.
    fn check_listed(&self, id: NodeId) -> Result<(), Obstacle> {
        let most =
            self.peers.smallest_bound(self.raft, |it| Some(it.voters_max).filter(|n| *n > 0));
        let waiting = self.roster.members.iter().filter(|(_, member)| member.awaits_promotion);
        let mut voters = self.raft.configuration().voters.clone();
        voters.extend(waiting.map(|(id, _)| *id));
        if !voters.insert(id) || most.is_none_or(|most| voters.len() as u64 <= most) {
            return Ok(());
        }
        let voters = names(&voters);
        Err(Permanent(format!(
            "cannot make node {id} a voter: the flags of a present voter name too few of the \
             voters {voters}, so after a disk loss it could found an empty cluster beside the \
             others; first restart each present voter with --auto-join and a --grpc-peers that \
             lists all voters, or accept that risk with --allow-unlisted-voters"
        )))
    }

    fn check_join(&self, id: NodeId, grpc: &str) -> Result<(), String> {
        let members = &self.roster.members;
        if self.roster.is_removed(id) && !self.allows_returns {
            return Err(format!(
                "node {id} was removed from this cluster, and the leader does not track \
                 incarnations: join with a new --node-id"
            ));
        }
        if let Some((other, _)) =
            members.iter().find(|(other, member)| **other != id && member.addresses.grpc == grpc)
        {
            return Err(format!(
                "the gRPC address {grpc} belongs to node {other}: run 'raftkv cluster remove \
                 {other}' first, or use another address"
            ));
        }
        // A voter that is down may return with its data, and its vote would then exist twice.
        let is_taken = self.raft.configuration().is_voter(id)
            || self.peers.get(id).is_some_and(Peer::is_reachable);
        match members.get(&id) {
            Some(member) if is_taken && member.addresses.grpc != grpc => Err(format!(
                "node {id} is already a member, at another address: choose a new --node-id, or \
                 start it with its data directory to move it"
            )),
            None if members.len() >= MEMBERS_MAX => {
                Err(format!("a cluster has at most {MEMBERS_MAX} members: remove one first"))
            }
            _ => Ok(()),
        }
    }

    fn remove(&self, id: NodeId) -> Result<MemberStep, Obstacle> {
        if self.roster.is_removed(id) {
            return Ok(MemberStep::Nothing);
        }
        self.check_member(id)?;
        let mut voters = self.raft.configuration().voters.clone();
        voters.remove(&id);
        if voters.is_empty() {
            let is_growing = self.roster.members.values().any(|member| member.awaits_promotion);
            let obstacle = if is_growing { Temporary } else { Permanent };
            return Err(obstacle(format!(
                "cannot remove node {id}: it is the last voter, so no quorum would be left; add \
                 another node first"
            )));
        }
        self.check_quorum(&voters, &format!("remove node {id}"))?;
        if id == self.raft.id() {
            return self.transfer(None);
        }
        Ok(MemberStep::Append(Some(Change::Remove(id)), None))
    }

    pub(super) fn promote(&self, id: NodeId) -> Result<MemberStep, Obstacle> {
        self.check_member(id)?;
        let mut voters = self.raft.configuration().voters.clone();
        if !voters.insert(id) {
            return Ok(MemberStep::Nothing);
        }
        self.check_memory(id)?;
        if !self.can_vote(id) {
            return Err(not_ready("promote", id));
        }
        self.check_quorum(&voters, &format!("promote node {id}"))?;
        Ok(MemberStep::Append(Some(Change::Promote(id)), None))
    }

    fn transfer(&self, to: Option<NodeId>) -> Result<MemberStep, Obstacle> {
        let mut others = self.raft.configuration().voters.clone();
        others.remove(&self.raft.id());
        let Some(id) = to else {
            let obstacle = if others.is_empty() { Permanent } else { Temporary };
            others.retain(|id| self.is_live(*id));
            let reason = "cannot transfer leadership: no other voter is running and caught up; \
                          start or add one";
            return (!others.is_empty())
                .then_some(MemberStep::Transfer(others))
                .ok_or_else(|| obstacle(reason.to_owned()));
        };
        self.check_member(id)?;
        if id == self.raft.id() {
            Ok(MemberStep::Nothing)
        } else if !others.contains(&id) {
            Err(Permanent(format!(
                "cannot transfer leadership to node {id}: it is a learner; run 'raftkv cluster \
                 promote {id}' first"
            )))
        } else if !self.is_live(id) {
            Err(not_ready("transfer leadership to", id))
        } else {
            Ok(MemberStep::Transfer([id].into()))
        }
    }

    fn check_member(&self, id: NodeId) -> Result<(), Obstacle> {
        let members = self.raft.configuration().members();
        if members.contains(&id) {
            return Ok(());
        }
        Err(Permanent(format!(
            "node {id} is not a member (the members are {}); see 'raftkv cluster status'",
            names(&members)
        )))
    }

    /// Refuses a voter that would lower the memory limit below the size of the data.
    pub(super) fn check_memory(&self, id: NodeId) -> Result<(), Obstacle> {
        let report = self.peers.get(id).map(Peer::report);
        let maxmemory = report.map_or(0, |report| report.settings.maxmemory);
        let required = self.peers.required_maxmemory(self.raft, self.data_bytes);
        if holds(maxmemory, required) {
            return Ok(());
        }
        // An older report may be from before a restart with more memory.
        let obstacle = if self.has_answered(id) { Permanent } else { Temporary };
        Err(obstacle(format!(
            "cannot promote node {id}: {}",
            explain_shortage(maxmemory, required)
        )))
    }

    /// Refuses a change unless majorities of the current and of the new voters are live.
    pub(super) fn check_quorum(
        &self,
        new: &BTreeSet<NodeId>,
        action: &str,
    ) -> Result<(), Obstacle> {
        let down: BTreeSet<NodeId> = new.iter().copied().filter(|id| !self.is_live(*id)).collect();
        if down.len() * 2 >= new.len() {
            return Err(Temporary(format!(
                "cannot {action}: the voters {} would have no live quorum (down or catching up: \
                 {}); start or remove those nodes first",
                names(new),
                names(&down)
            )));
        }
        // An outgoing voter only has to acknowledge, so it need not be fit to lead.
        let old = &self.raft.configuration().voters;
        if old.iter().filter(|id| self.has_answered(**id)).count() * 2 <= old.len() {
            return Err(Temporary(format!(
                "cannot {action}: no quorum of the voters {} is reachable; start them first",
                names(old)
            )));
        }
        Ok(())
    }

    pub(super) fn has_answered(&self, id: NodeId) -> bool {
        let is_reachable = self.peers.get(id).is_some_and(Peer::is_reachable);
        id == self.raft.id() || is_reachable && self.peers.has_answered_since(id, self.since_ms)
    }

    /// Returns whether a member is a live voter, or a live learner that has caught up.
    pub(super) fn can_vote(&self, id: NodeId) -> bool {
        let is_voter = self.raft.configuration().is_voter(id);
        self.is_live(id) && (is_voter || self.catch_up.is_caught_up(id, self.raft))
    }

    /// Returns whether a member is running, receives the log entry by entry, and is able to vote.
    fn is_live(&self, id: NodeId) -> bool {
        let Some(progress) = self.raft.peer(id) else { return id == self.raft.id() };
        let report = self.peers.get(id).map(Peer::report);
        self.has_answered(id)
            && progress.active
            && progress.state == ProgressState::Replicate
            && report.is_none_or(|report| report.can_lead)
    }
}

fn not_ready(action: &str, id: NodeId) -> Obstacle {
    Temporary(format!(
        "cannot {action} node {id}: it is unreachable or has not caught up; retry when 'raftkv \
         cluster status' shows it as healthy"
    ))
}

pub(super) fn names(ids: &BTreeSet<NodeId>) -> String {
    ids.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}
