//! The shard map: which group a node takes for the owner of each shard, and what it learns from the
//! answer to a poll.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::keyspace::slots::ShardRecord;
use raftkv_storage::types::{NodeId, Term};

use super::owners::{Owner, Owners};
use super::shards::{Answer, GroupInfo, Takeover};
use super::succession::{compare, is_copy_of, is_same_succession, succeeds};

/// A node's shard map, and its history of owners.
pub trait ShardMap {
    /// The report of a group that has claimed a shard.
    type Group: Clone;

    fn as_owner(group: &Self::Group) -> Owner;
    /// Returns whether any node of the group is known to run.
    fn is_live(group: &Self::Group) -> bool;
    fn has_leader(group: &Self::Group) -> bool;
    fn owner(&self, shard: u16) -> Option<Self::Group>;
    /// Stores the report if [`Claimant::accepts`] it. Returns whether the map names that group.
    fn merge(&mut self, group: Self::Group, source: ReportSource) -> bool;
    /// Calls `update`, which returns whether it has changed the history.
    fn update_history(&mut self, update: impl FnOnce(&mut Owners) -> bool);
}

/// A poll that a node at an address of `shard` has answered.
#[derive(Debug)]
pub struct Exchange<M: ShardMap> {
    pub own: GroupInfo,
    pub own_grpc: BTreeMap<NodeId, String>,
    pub takeover: Takeover,
    pub shard: u16,
    /// Whether this node has yet to try all addresses of the shard.
    pub is_first_round: bool,
    /// The answering group.
    pub party: GroupInfo,
    /// The party's report, if it has claimed `shard`.
    pub group: Option<M::Group>,
    /// The owners that the party names, except for this node's group.
    pub owners: Vec<M::Group>,
    pub history: Vec<Owner>,
    /// The groups that dispute our claim, if the party is in this node's group.
    pub disputing: Vec<ShardRecord>,
    /// The nodes that the party's flags list for our shard.
    pub listed: BTreeSet<NodeId>,
}

impl<M: ShardMap> Exchange<M> {
    /// Returns the other group that the party takes for the owner of our shard.
    fn rival(&self) -> Option<&M::Group> {
        self.owners.iter().find(|it| M::as_owner(it).record.shard == self.own.shard)
    }

    /// Returns whether the party is in a later copy of this deployment. Such a group does not enter
    /// the map, even if that has no owner yet (rule 7).
    pub fn is_from_copy(&self, map: &M) -> bool {
        let record = |group: &M::Group| M::as_owner(group).record;
        let Some((own, rival)) = self.own.record.zip(self.rival().map(record)) else {
            return false;
        };
        // An automatic restore of all shards keeps their successions and their epochs.
        let is_later_twin =
            self.own.claim().is_some() && own.epoch == rival.epoch && compare(&own, &rival).is_gt();
        map.owner(self.shard).is_none_or(|it| record(&it).owner != self.party.cluster)
            && (is_later_twin || is_copy_of(&rival, &own))
    }

    /// Updates the map and the history. Returns whether the party is the shard's owner, and the
    /// answer if it counts for the decision on this group's slots.
    pub fn apply(self, map: &mut M) -> (bool, Option<Answer>) {
        let (is_own, is_copy) = (self.shard == self.own.shard.index(), self.is_from_copy(map));
        let source = if is_own { ReportSource::Caller } else { ReportSource::Polled };
        let named = self.rival().cloned();
        let rival = named.as_ref().map(M::as_owner);
        let owner = rival.as_ref().map(|it| it.record);
        let has_leader = self.group.as_ref().is_some_and(M::has_leader);
        let is_owner = self.group.is_some_and(|it| !is_copy && map.merge(it, source));
        let polled = map.owner(self.shard).filter(|_| is_owner).map(|it| M::as_owner(&it));
        map.update_history(|it| it.hear(&self.own, polled, owner, self.history));
        for group in self.owners.into_iter().filter(|_| is_owner) {
            map.merge(group, ReportSource::Map);
        }
        // This node may have missed the answer of a shard that is down now.
        for party in self.disputing {
            let mapped = map.owner(party.shard.index()).filter(|it| !M::has_leader(it));
            if mapped.is_some_and(|it| M::as_owner(&it).record.owner == party.owner) {
                map.update_history(|it| it.add_disputing(party));
            }
        }
        // An old address may now belong to a test restore; ignore it while the real owner is live.
        // A group that is about to take over asks the real owner first.
        let is_untried = self.is_first_round && self.takeover != Takeover::Nobody;
        let may_run = |mapped| is_untried || M::is_live(&mapped);
        if is_own || !is_owner && map.owner(self.shard).is_some_and(may_run) {
            return (is_owner, None);
        }
        let is_ours = |(id, address)| self.own_grpc.get(id) == Some(address);
        let answer = Answer {
            party: self.party,
            listed: self.listed,
            owner,
            reaches_owner: named.as_ref().is_some_and(M::is_live),
            owner_has_leader: named.as_ref().is_some_and(M::has_leader),
            is_owner_reinstalled: rival.iter().flat_map(|it| &it.grpc).any(is_ours),
        };
        if let Some(claim) = self.own.claim()
            && (is_owner || map.owner(self.shard).is_none())
        {
            map.update_history(|it| it.note_dispute(&claim, &answer.party, rival));
        } else if let Some(rival) = rival {
            map.update_history(|it| it.note_rival(&self.own, rival, self.takeover));
        }
        // A group that is refused because of a copy must not claim while that copy restarts.
        if let Some(named) = named.filter(|_| is_copy && has_leader && self.own.claim().is_none()) {
            map.merge(named, ReportSource::Map);
        }
        (is_owner, Some(answer))
    }
}

/// The origin of a report about a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportSource {
    /// A node of the group, which this node has polled.
    Polled,
    /// A node of the group, which has polled this node. It may run on a copy of the disks.
    Caller,
    /// The shard map of a group that owns a shard.
    Map,
    /// This node's `SHARDS` file.
    File,
}

/// A group that has claimed a shard, or this node's group if it has a shard's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Claimant {
    pub record: ShardRecord,
    pub term: Term,
    pub has_leader: bool,
}

impl Claimant {
    /// Returns whether a report of `new` takes the place of `known` in this group's shard map.
    ///
    /// A leftover node has no leader, and so displaces no owner. A node without a leader accepts no
    /// new owner either: it may be cut off with a promotion that is later given up (rule 4).
    pub fn accepts(&self, new: &Self, known: Option<&Self>, source: ReportSource) -> bool {
        use ReportSource::{Caller, File, Map, Polled};
        if !self.is_in_deployment_of(&new.record) {
            return false;
        }
        let is_credible = matches!(source, Map | File) || new.has_leader;
        let may_replace = is_credible && (self.has_leader || source == File);
        let Some(known) = known else {
            return source != Caller && (may_replace || is_credible && new.record.epoch == 0);
        };
        // A copy that has joined its source's deployment learns the owners from the other shards.
        let is_heir = source == Map || is_same_succession(&new.record, &known.record);
        match compare(&new.record, &known.record) {
            Ordering::Greater if is_heir && new.record.epoch > known.record.epoch => may_replace,
            // The known claim comes from a copy. Only the copy itself gives way.
            Ordering::Greater => new.record.shard == self.record.shard && source != Caller,
            Ordering::Equal if source == Polled => {
                new.term >= known.term || !known.has_leader && is_credible
            }
            Ordering::Equal => !known.has_leader && new.has_leader && new.term > known.term,
            Ordering::Less => false,
        }
    }

    fn is_in_deployment_of(&self, other: &ShardRecord) -> bool {
        (self.record.deployment, self.record.shard.count())
            == (other.deployment, other.shard.count())
    }

    /// Returns whether a group with this claim, which answers at an address of this owner, would
    /// serve other data to the owner's clients (rule 7).
    pub fn is_displaced_by(&self, claim: &ShardRecord) -> bool {
        let is_successor = self.is_in_deployment_of(claim) && succeeds(claim, &self.record);
        claim.owner != self.record.owner && !is_successor
    }
}
