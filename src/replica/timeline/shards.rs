//! The ownership of a shard: whether a Raft group serves its slots, claims them, or refuses (rows
//! 7a to 7c and 7e of the guard's table). It claims only if its flags agree with those of the other
//! shards.
//!
//! A group that has claimed its slots needs no other shard, and stops only if the others know
//! another owner. They accept a new owner only if the operator has asked for that.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::health::Alarm;
use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::keyspace::slots::{Shard, ShardRecord};
use raftkv_storage::outcome::ShardRefusal::{self, Conflict, Waiting};
use raftkv_storage::timeline::EPOCH_MS;
use raftkv_storage::timeline::Purpose;
use raftkv_storage::types::{ClusterId, NodeId};

use super::guard::CONTACT_MS;
use super::record::Timeline;
use super::succession::{self, compare, is_copy_of, is_same_succession};

/// The slots whose keys a data directory holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Data {
    #[default]
    Empty,
    Unsharded,
    Of(Shard),
}

impl Data {
    pub fn of(keyspace: &Keyspace) -> Self {
        match keyspace.cluster().shard {
            Some(record) => Self::Of(record.shard),
            None if keyspace.view().is_empty() => Self::Empty,
            None => Self::Unsharded,
        }
    }

    /// Fails unless the flags describe this data.
    pub fn check(self, flags: Option<Shard>) -> Result<(), String> {
        let stored = match self {
            Self::Of(shard) if flags != Some(shard) => shard.to_string(),
            Self::Unsharded if flags.is_some() => "an unsharded cluster".to_owned(),
            _ => return Ok(()),
        };
        let named = flags.map_or_else(|| "no shard".to_owned(), |shard| shard.to_string());
        Err(format!(
            "this node's data belongs to {stored}, but the flags name {named}; check --shard, \
             --shards and --data-dir. To change the number of shards, take a backup and run \
             'raftkv restore --shards'"
        ))
    }
}

/// A group, as one of its nodes describes it.
#[derive(Clone, Debug, Hash)]
pub struct GroupInfo {
    /// The shard that the node's flags name.
    pub shard: Shard,
    pub cluster: Option<ClusterId>,
    pub record: Option<ShardRecord>,
    pub members: BTreeSet<NodeId>,
}

impl GroupInfo {
    /// Returns the record if it is this group's own claim, and not part of restored data.
    pub fn claim(&self) -> Option<ShardRecord> {
        self.record.filter(|it| it.owner.is_some() && it.owner == self.cluster)
    }
}

/// Another shard's answer to a poll.
#[derive(Clone, Debug, Hash)]
pub struct Answer {
    pub party: GroupInfo,
    /// The nodes that its flags list for our shard.
    pub listed: BTreeSet<NodeId>,
    /// The owner that it knows for our shard, if that is another group.
    pub owner: Option<ShardRecord>,
    /// Whether the answering shard can reach a node of `owner`.
    pub reaches_owner: bool,
    pub owner_has_leader: bool,
    /// Whether one of our nodes has the same id and address as a node of `owner`.
    pub is_owner_reinstalled: bool,
}

/// The owner that a node's flags ask its group to replace (rule 1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Takeover {
    Nobody,
    /// `--replace-shard`.
    AnyOwner,
    /// `--replace-shard-group`.
    Group(ClusterId),
}

impl Takeover {
    pub fn covers(self, owner: Option<&ShardRecord>) -> bool {
        match self {
            Self::Group(group) => owner.is_some_and(|it| it.owner == Some(group)),
            _ => self == Self::AnyOwner,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Facts {
    pub own: GroupInfo,
    /// The owners in this node's map.
    pub owners: BTreeMap<u16, ShardRecord>,
    /// The answer of each polled shard; `None` if all its nodes were tried, and none answered.
    pub answers: BTreeMap<u16, Option<Answer>>,
    /// The [owners in earlier copies](super::owners::Owners::contenders).
    pub contenders: Vec<ClusterId>,
    /// The contenders that this node has found serving; `None` until its first polls have ended.
    pub serving_contenders: Option<BTreeSet<ClusterId>>,
    pub takeover: Takeover,
    pub archive_restore: bool,
    pub wall_ms: u64,
}

/// The record that the leader must log, or `None` if the group serves. `/readyz` shows a refusal to
/// anyone, so it names no address.
pub type Decision = Result<Option<ShardRecord>, ShardRefusal>;

/// The part of the guard's state that concerns the node's shard.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Ownership {
    /// Whether a later claim has replaced this group's.
    pub(super) is_lost: bool,
    /// The time for which another owner still counts as running. A failover is shorter.
    rival_ms: u64,
    /// The contender that pauses this group, and the time for which it still counts as serving.
    pub(super) pause: Option<(ClusterId, u64)>,
    /// The last serving rival that this node has met, if that was requested earlier.
    pub(super) earlier_rival: Option<ClusterId>,
}

impl Ownership {
    pub(super) fn pass_time(&mut self, elapsed_ms: u64) {
        self.rival_ms = self.rival_ms.saturating_sub(elapsed_ms);
        self.pause = self.pause.and_then(|(id, ms)| Some((id, ms.checked_sub(elapsed_ms)?)));
    }

    pub(super) fn step(&mut self, facts: &Facts, timeline: Option<&Timeline>) -> Decision {
        let GroupInfo { shard, cluster, record, .. } = facts.own;
        if facts.answered().any(|answer| answer.reaches_owner) {
            self.rival_ms = CONTACT_MS;
        }
        let cluster =
            cluster.ok_or_else(|| Waiting("this group has not been founded yet".into()))?;
        let rival =
            facts.owners.get(&shard.index()).copied().filter(|it| it.owner != Some(cluster));
        if let Some(own) = facts.own.claim() {
            let winner = rival.filter(|rival| compare(rival, &own).is_gt());
            // Row 7a. If the winner has the earlier claim, this group is a copy, and has no claim.
            self.is_lost = winner.is_some_and(|it| it.claimed_ms >= own.claimed_ms);
            if self.is_lost {
                return Err(Conflict(format!(
                    "another group has replaced this one as {shard}; stop these nodes, or after a \
                     promotion run 'raftkv cluster rejoin-site'; if that group is lost, run \
                     'raftkv recover' here, and start with --replace-shard"
                )));
            } else if winner.is_none() {
                return self.check_contenders(facts).map(|()| None);
            }
        }
        let deployment = facts.check_answers()?;
        // Row 7b.
        let replacement = timeline.filter(|it| it.purpose == Purpose::Replacement);
        let rivals = facts.answered().filter_map(|answer| answer.owner).chain(rival);
        let rivals = Vec::from_iter(rivals.filter(|it| it.owner != Some(cluster)));
        let rival = rivals.iter().copied().max_by(compare);
        if let Some(advice) = rival.and_then(|it| advise_on_copy(facts.answered(), &it)) {
            return Err(Conflict(advice));
        }
        if let Some(rival) =
            rival.filter(|it| !replacement.is_some_and(|ours| self.outranks(ours, record, it)))
        {
            facts.check_request(&rival, self.rival_ms > 0)?;
        }
        facts.check_all_answer(record.is_some() || rival.is_some())?;
        if record.is_none() && !(facts.takeover.covers(rival.as_ref()) && deployment.is_some()) {
            facts.check_founding(deployment)?;
        }
        // Row 7c.
        let mut claim = ShardRecord::new(shard, deployment.unwrap_or(cluster));
        let epoch = record.iter().chain(&rivals).map(|it| it.epoch).max().unwrap_or(0);
        claim.epoch = match replacement {
            // Rivals must rank the same in the shard map as they do among themselves (rule 6).
            Some(timeline) => epoch.saturating_add(1).max(timeline.requested_ms),
            None if rival.is_none() => epoch,
            None if facts.takeover.covers(rival.as_ref()) => {
                epoch.saturating_add(1).max(facts.wall_ms)
            }
            // An automatic restore is no request, and must not outrank one.
            None => epoch.saturating_add(1),
        };
        claim.owner = Some(cluster);
        let is_copy = timeline.is_some_and(|it| it.purpose == Purpose::Copy);
        claim.founded_ms =
            succession::of_new_claim(claim.epoch, record, rival, is_copy, facts.wall_ms);
        Ok(Some(claim))
    }

    /// Row 7e. After this group's claim, another shard has named an owner in an earlier copy. Only
    /// the operator knows whether that copy is the production or a trial, so this group refuses
    /// while this node or another shard finds that owner serving.
    fn check_contenders(&mut self, facts: &Facts) -> Result<(), ShardRefusal> {
        let reported = facts.answered().filter(|it| it.owner_has_leader);
        let reported = reported.filter_map(|it| it.owner?.owner);
        let serving = facts.serving_contenders.iter().flatten().copied().chain(reported);
        let mut causes = serving.map(|id| (id, CONTACT_MS)).chain(self.pause);
        self.pause = causes.find(|(id, _)| facts.contenders.contains(id));
        match (self.pause, facts.contenders.first()) {
            (Some((id, _)), _) => Err(Conflict(format!(
                "another shard has named the running group {id} as the owner of {}, and that group \
                 has other data; this node's log lists its addresses; stop that group or this one, \
                 whichever has the writes that you can discard",
                facts.own.shard
            ))),
            (None, Some(id)) if facts.serving_contenders.is_none() => {
                Err(Waiting(format!("this node is checking whether the group {id} runs; wait")))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether a replacement takes the shard from its owner: from an ancestor (rule 4), or
    /// from an earlier rival (rule 6). A claim does not name its ancestors, so an earlier
    /// replacement that this node has not met must be down. The epoch of a request is a time.
    fn outranks(&self, ours: &Timeline, data: Option<ShardRecord>, owner: &ShardRecord) -> bool {
        let is_earlier = ours.requested_ms > owner.epoch.max(owner.claimed_ms)
            && data.is_none_or(|it| is_same_succession(&it, owner));
        ours.replaces.iter().chain(&self.earlier_rival).any(|id| owner.owner == Some(*id))
            || owner.epoch >= EPOCH_MS && is_earlier && self.rival_ms == 0
    }
}

impl Facts {
    fn answered(&self) -> impl Iterator<Item = &Answer> {
        self.answers.values().flatten()
    }

    /// Returns the alarms of a group that serves.
    pub fn alarms(&self) -> Vec<Alarm> {
        let armed = "this group owns its shard, and this node still runs with --replace-shard, so \
                     it would replace the group again if it started with an empty data directory; \
                     remove the flag";
        let is_armed = self.takeover == Takeover::AnyOwner;
        let armed = is_armed.then(|| Alarm::new("replace_shard_armed", None, armed.to_owned()));
        let split = self.answered().find(|it| it.reaches_owner).map(|Answer { party, .. }| {
            let message = format!(
                "the node at the address of {} knows another running owner of this shard, so it \
                 belongs to a restored copy or to another deployment; stop one of the two",
                party.shard
            );
            Alarm::new("split_cluster", None, message)
        });
        // This group has claimed its slots while the only shards that knew their owner were down.
        let unmapped =
            self.answered().filter(|it| !self.owners.contains_key(&it.party.shard.index()));
        let advice = self.own.record.and_then(|own| advise_on_copy(unmapped, &own));
        let split = advice.map(|it| Alarm::new("split_cluster", None, it)).or(split);
        armed.into_iter().chain(split).collect()
    }

    /// Checks that the groups' flags agree. Returns the deployment's ID, if any group has one.
    fn check_answers(&self) -> Result<Option<ClusterId>, ShardRefusal> {
        let own = &self.own;
        let mut deployment = own.record.map(|record| record.deployment);
        for expected in own.shard.all() {
            let Some(Some(Answer { party, .. })) = self.answers.get(&expected.index()) else {
                continue;
            };
            if party.shard != expected {
                let fault = match party.shard.count() == expected.count() {
                    true => "the slots of two groups overlap",
                    false => "the shard counts differ",
                };
                return Err(Conflict(format!(
                    "{fault}: a node listed for {expected} runs as {}; check --shard, --shards \
                     and --shard-peers",
                    party.shard
                )));
            }
            if let Some(id) = party.members.intersection(&own.members).next() {
                return Err(Conflict(format!(
                    "{expected} has a node {id} too; node ids must differ across all shards"
                )));
            }
            if party
                .record
                .is_some_and(|it| *deployment.get_or_insert(it.deployment) != it.deployment)
            {
                return Err(Conflict(format!(
                    "{expected} belongs to another deployment; check --shard-peers, and restore \
                     all shards from one backup"
                )));
            }
        }
        Ok(deployment)
    }

    /// Fails unless the flags ask this group to replace `rival`, and that group is down.
    fn check_request(&self, rival: &ShardRecord, is_live: bool) -> Result<(), ShardRefusal> {
        // A test restore has `--archive-restore` too, so also require the old owner's address.
        let is_in_place =
            self.own.record.is_some() && self.answered().any(|it| it.is_owner_reinstalled);
        let is_intended = self.takeover.covers(Some(rival)) || self.archive_restore && is_in_place;
        if is_intended && !is_live {
            return Ok(());
        }
        let id = rival.owner.map(|id| id.to_string()).unwrap_or_default();
        let advice = match is_live {
            true => {
                "that group still runs: check --shard, or join it with empty data directories; if \
                 it has lost its quorum, recover one of its nodes, or stop them all, standbys too"
            }
            false => &format!(
                "start that group; if it is lost, restore its data, and add \
                 --replace-shard-group {id}"
            ),
        };
        let shard = self.own.shard;
        Err(Conflict(format!("the slots overlap with another group that owns {shard}; {advice}")))
    }

    /// A restored or replaced shard need not wait for all shards that are down.
    fn check_all_answer(&self, is_replacing: bool) -> Result<(), ShardRefusal> {
        let may_skip = is_replacing && self.answered().next().is_some();
        let is_missing = |other: &Shard| match self.answers.get(&other.index()) {
            Some(answer) => answer.is_none() && !may_skip,
            None => *other != self.own.shard,
        };
        self.own.shard.all().find(is_missing).map_or(Ok(()), |other| {
            Err(Waiting(format!("no node of {other} answers; start it, or check --shard-peers")))
        })
    }

    /// Checks an empty group. Shard 0 claims first, and its cluster id becomes the deployment's.
    fn check_founding(&self, deployment: Option<ClusterId>) -> Result<(), ShardRefusal> {
        let shard = self.own.shard;
        let first = self.answered().map(|it| &it.party).find(|it| it.shard.index() == 0);
        let founder = first.unwrap_or(&self.own).cluster;
        if deployment.zip(founder).is_some_and(|(deployment, founder)| deployment != founder) {
            return Err(Conflict(format!(
                "{shard} is empty, but the other shards have earlier data; restore it too, or add \
                 --replace-shard to start it empty"
            )));
        }
        let lacks_majority =
            |it: &&Answer| 2 * it.listed.intersection(&self.own.members).count() <= it.listed.len();
        if let Some(Answer { party, listed, .. }) = self.answered().find(lacks_majority) {
            let listed = Vec::from_iter(listed.iter().map(NodeId::as_str)).join(", ");
            return Err(Waiting(format!(
                "{} expects {shard} on the nodes {listed}; without most of them, this group's \
                 slots could overlap with theirs",
                party.shard
            )));
        }
        match first.is_some() && deployment.and(founder).is_none() {
            true => Err(Waiting("shard 0 has not claimed its slots yet; see its /readyz".into())),
            false => Ok(()),
        }
    }
}

/// Returns advice if these shards are a later copy, and so accept no claim in the succession of
/// `claim`. That happens if this group's data is older than the copy.
fn advise_on_copy<'a>(
    answers: impl Iterator<Item = &'a Answer>,
    claim: &ShardRecord,
) -> Option<String> {
    let named = answers.filter_map(|it| it.owner).max_by(compare);
    let id = named.filter(|it| is_copy_of(it, claim))?.owner?;
    Some(format!(
        "another shard belongs to a later copy of this group's deployment; check --shard-peers, or \
         to join that copy, first stop all nodes of every shard with this message; then run \
         'raftkv recover' on the last leader without --fence-old-cluster, give the other nodes \
         empty directories, and start with --replace-shard-group {id}"
    ))
}
