//! Cluster membership changes (thesis chapter 4), by joint consensus (§6, thesis §4.3).
//!
//! # Safety
//!
//! Servers cannot all switch configurations at the same moment. If they switched directly, a
//! majority of the old voters and a disjoint majority of the new ones could elect two leaders in
//! one term. A change of voters therefore takes two log entries:
//!
//! ```text
//!   log       C_old ────────► C_old,new ──────────────────► C_new ────────►
//!   quorum    old majority    old majority and new majority  new majority
//! ```
//!
//! 1. [`Raft::change_members`] appends the *joint* configuration `C_old,new`. A server uses a
//!    configuration as soon as it is in its log, committed or not (`configuration.rs`).
//! 2. Once `C_old,new` is committed, no server without it can be elected. The leader, or its
//!    successor, then appends `C_new`.
//! 3. Once `C_new` is committed, removed servers can be shut down, and the next change can begin.
//!
//! Invariant: the quorums of any two configurations that can be in use together intersect.
//!
//! # Availability
//!
//! *Catching up new servers* (thesis §4.2.1). An empty server in the quorum would stall commits. It
//! is added as a *learner*, which receives the log but is not counted, and is promoted later. A
//! change of learners alone alters no quorum, so it takes one entry.
//!
//! *Removing the leader* (thesis §4.2.2). A leader never appends a configuration in which it has no
//! vote. An outgoing voter that leads under `C_old,new` transfers leadership to a new voter.
//!
//! *Demotion.* [`Raft::replace_voters`] lists the outgoing voters as learners too, so they remain
//! members under `C_new`. They receive `C_new` only once it is committed. If they alone held it
//! after a crash, no leader could be elected: they would not campaign, and would refuse their votes
//! to the new voters, whose shorter logs still require them. For a similar reason, learners receive
//! nothing from a new leader until it has committed an entry. With a later term than all surviving
//! voters, they would refuse their votes to one that holds an uncommitted `C_old,new`.
//!
//! *Disruptive servers* (thesis §4.2.3). A removed server never receives `C_new`, so it campaigns.
//! Its pre-votes fail, because its log is behind, and so it raises no term (`election/mod.rs`).
//!
//! *Outdated configurations* (thesis §4.1). A server accepts entries and vote requests from any
//! sender, even while it is a learner or no member by its own log. It may have missed a change.
//!
//! # Reads, leases and lost disks
//!
//! A ReadIndex round and a lease are counted against the configuration in force when they are
//! checked, not when they began. By the invariant, that quorum shares a server with any quorum that
//! could elect another leader. A lease grant binds its giver in every role, so a grant from before
//! a promotion counts after it, and a change need not end the lease.
//!
//! A server that has lost its disk has also lost its configuration. It cannot tell which servers
//! form a quorum, so it has the leader confirm its term (`disk_loss.rs`).

pub(crate) mod configuration;
pub(crate) mod quorum;

use std::collections::BTreeSet;

use crate::{Configuration, EntryId, NodeId, NotLeader, Payload, Raft, RoleState};

/// A change to one server's membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Add a server that is not a member, as a learner.
    AddLearner(NodeId),
    /// Make a learner a voter.
    Promote(NodeId),
    /// Remove a voter or a learner.
    Remove(NodeId),
}

/// The reason why a membership change was not appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// This server is not the leader.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// The leader must finish something else first.
    #[error("an election, a leadership transfer or another membership change is in progress")]
    InProgress,
    /// The server to add is a member.
    #[error("node {0} is already a member")]
    AlreadyMember(NodeId),
    /// The server to promote is not a learner.
    #[error("node {0} is not a learner")]
    NotLearner(NodeId),
    /// The server to remove is not a member.
    #[error("node {0} is not a member")]
    NotMember(NodeId),
    /// The server to remove is the leader.
    #[error("the leader must transfer leadership before it is removed")]
    RemovesLeader,
}

impl Change {
    fn apply_to(self, configuration: &mut Configuration) -> Result<(), ChangeError> {
        let Configuration { voters, learners, .. } = configuration;
        let (is_applied, error) = match self {
            Self::AddLearner(id) => {
                (!voters.contains(&id) && learners.insert(id), ChangeError::AlreadyMember(id))
            }
            Self::Promote(id) => {
                (learners.remove(&id) && voters.insert(id), ChangeError::NotLearner(id))
            }
            Self::Remove(id) => {
                (voters.remove(&id) || learners.remove(&id), ChangeError::NotMember(id))
            }
        };
        is_applied.then_some(()).ok_or(error)
    }
}

impl Raft {
    /// Begins one membership change that applies all of `changes`, and returns its first entry.
    ///
    /// Any change is safe. The caller must check that a majority of the new voters is running and
    /// caught up, because nothing commits without it.
    ///
    /// # Errors
    /// Nothing was appended.
    pub fn change_members(&mut self, changes: &[Change]) -> Result<EntryId, ChangeError> {
        self.may_change_members()?;
        let old = self.configuration();
        let mut new = old.clone();
        for change in changes {
            change.apply_to(&mut new)?;
        }
        if !new.voters.contains(&self.id) {
            return Err(ChangeError::RemovesLeader);
        }
        if new.voters != old.voters {
            new.outgoing.clone_from(&old.voters);
        }
        Ok(self.append_configuration(new))
    }

    /// Begins a change that makes `voters` the only voters and all others learners, possibly the
    /// leader too. As for [`Raft::change_members`], a majority of them must be up and caught up.
    ///
    /// # Errors
    /// Nothing was appended.
    pub fn replace_voters(&mut self, voters: BTreeSet<NodeId>) -> Result<EntryId, ChangeError> {
        self.may_change_members()?;
        let (old, members) = (self.configuration(), self.configuration().members());
        if let Some(stranger) = voters.difference(&members).next() {
            return Err(ChangeError::NotMember(*stranger));
        }
        if voters.is_empty() {
            return Err(ChangeError::RemovesLeader);
        }
        let (cluster, learners) = (old.cluster, &members - &voters);
        let outgoing = old.voters.clone();
        Ok(self.append_configuration(Configuration { cluster, voters, outgoing, learners }))
    }

    /// Checks that a membership change can begin now.
    ///
    /// # Errors
    /// The previous change must be committed. So must an entry of this leader's term, which rules
    /// out an uncommitted change of an earlier leader that this log lacks.
    pub fn may_change_members(&self) -> Result<(), ChangeError> {
        let RoleState::Leader(_) = self.role else {
            return Err(NotLeader { leader: self.leader() }.into());
        };
        if self.is_changing_members() || !self.knows_commit() || self.is_transferring() {
            return Err(ChangeError::InProgress);
        }
        Ok(())
    }

    /// Returns whether the configuration in force is joint, or is not known to be committed.
    #[must_use]
    pub fn is_changing_members(&self) -> bool {
        self.is_joint() || !self.is_configuration_committed()
    }

    fn is_joint(&self) -> bool {
        !self.configuration().outgoing.is_empty()
    }

    fn is_configuration_committed(&self) -> bool {
        self.configurations.last_index() <= self.commit_index
    }

    /// Returns whether `id` is a learner that may get no entries yet (see *Demotion* above).
    pub(crate) fn withholds_entries_from(&self, id: NodeId) -> bool {
        let configuration = self.configuration();
        configuration.learners.contains(&id)
            && !configuration.is_voter(id)
            && (!self.knows_commit() || self.is_demotion_uncommitted(id))
    }

    /// Returns whether a learner has lost its vote by a configuration that may not be committed.
    fn is_demotion_uncommitted(&self, id: NodeId) -> bool {
        !self.is_configuration_committed()
            && self.configurations.at(self.configurations.last_index() - 1).is_voter(id)
    }

    /// On the leader, appends `C_new` once `C_old,new` is committed.
    pub(crate) fn leave_joint_configuration(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let is_due = self.is_joint() && self.is_configuration_committed() && self.knows_commit();
        if !is_due || self.is_transferring() {
            return;
        }
        let mut new = self.configuration().clone();
        new.outgoing.clear();
        if new.voters.contains(&self.id) {
            self.append_configuration(new);
        } else if leader.lease.is_revoked {
            // The target of the transfer was sent TimeoutNow, and did not take over.
            self.step_down();
        } else {
            self.transfer_leadership_among(|id| new.voters.contains(&id));
        }
    }

    /// Appends a configuration to the leader's log, and replicates to its members from now on.
    fn append_configuration(&mut self, configuration: Configuration) -> EntryId {
        let mut peers = configuration.members();
        peers.remove(&self.id);
        if let RoleState::Leader(leader) = &mut self.role {
            leader.set_peers(&peers, self.log.last().index);
        }
        let entry = self.append(Payload::Configuration(configuration));
        // The responses to the ReadIndex round in flight may be a quorum now.
        self.confirm_reads();
        entry
    }
}
