//! The history of each shard's owners, with their addresses.
//!
//! A former owner normally learns of its replacement from the other shards, but those may be down
//! or replaced too. The new owner therefore polls it (rule 4). A group that `--replace-shard` has
//! started has no old node in its roster, and gets the addresses from the other shards' histories.
//! If all shards were restored, only the former owners know the groups that began after the backup.
//!
//! The history also has the owners in a copy that another shard has named, for row 7e.

use std::collections::BTreeMap;

use raftkv_storage::keyspace::slots::ShardRecord;
use raftkv_storage::timeline::Purpose;
use raftkv_storage::types::{ClusterId, NodeId, Term};

use super::record::Timeline;
use super::shards::{GroupInfo, Takeover};
use super::succession::{is_copy_before_request, is_same_succession, succeeds};

/// The present owner, and eight former ones.
const OWNERS_PER_SUCCESSION_MAX: usize = 9;
const OWNERS_PER_SHARD_MAX: usize = 4 * OWNERS_PER_SUCCESSION_MAX;

/// Returns whether a starting node uses the shard map and the history that the group `writer` has
/// stored. A recovered copy must neither poll the live groups nor send clients to them (rules 4 and
/// 7), unless its flags ask it to replace `owner`, which is the owner of its shard in that map.
pub fn inherits(
    ours: &Timeline,
    writer: ClusterId,
    owner: Option<&ShardRecord>,
    takeover: Takeover,
) -> bool {
    // A node that has just joined a promoted site has no roster, and so looks like an original.
    let is_heir = ours.replaces.contains(&writer) || ours.purpose == Purpose::Original;
    writer == ours.cluster || is_heir || takeover.covers(owner)
}

/// Returns whether a node's answer shows that `contender` serves: the node is in that group, knows
/// a leader, and knows no successor. `map` has the owners in the node's shard map.
pub fn contender_serves(
    contender: ClusterId,
    party: &GroupInfo,
    has_leader: bool,
    map: impl IntoIterator<Item = ShardRecord>,
) -> bool {
    let is_contender = party.claim().is_some_and(|it| it.owner == Some(contender));
    let is_successor = |it: ShardRecord| it.shard == party.shard && it.owner != Some(contender);
    is_contender && has_leader && !map.into_iter().any(is_successor)
}

/// A group that has claimed a shard.
#[derive(Clone, Debug, Hash)]
pub struct Owner {
    pub record: ShardRecord,
    /// A term in which the group had these addresses.
    pub term: Term,
    pub grpc: BTreeMap<NodeId, String>,
}

impl Owner {
    /// Returns the group's nodes, each with its cluster and its gRPC address.
    pub fn nodes(&self) -> impl Iterator<Item = (ClusterId, NodeId, String)> {
        self.grpc.iter().filter_map(|(id, grpc)| Some((self.record.owner?, *id, grpc.clone())))
    }
}

#[derive(Clone, Debug, Default, Hash)]
pub struct Owners {
    /// The latest owners, by shard and epoch.
    latest: BTreeMap<u16, BTreeMap<(u64, Option<ClusterId>), Owner>>,
    /// The claims of the other shards' groups whose last answer has named a contender.
    pub disputing: BTreeMap<u16, ShardRecord>,
}

impl Owners {
    pub fn new(stored: impl IntoIterator<Item = Owner>) -> Self {
        let mut owners = Self::default();
        stored.into_iter().for_each(|owner| _ = owners.add(owner, false));
        owners
    }

    /// Records an answer to a poll, and returns whether that has changed anything. `polled` is the
    /// answering group, if this node's map names it. `rival` is the owner that the answer names for
    /// this group's shard, if that is another group.
    pub fn hear(
        &mut self,
        own: &GroupInfo,
        polled: Option<Owner>,
        rival: Option<ShardRecord>,
        mut history: Vec<Owner>,
    ) -> bool {
        let Some(claim) = own.claim() else { return false };
        // A node without a leader still names the owner that this group has replaced.
        if !rival.map_or(polled.is_some(), |rival| succeeds(&claim, &rival)) {
            return false;
        }
        history.retain(|it| polled.is_some() || it.record.shard == claim.shard);
        polled.is_some_and(|owner| self.add(owner, true)) | self.merge(&claim, history)
    }

    /// Adds the owners that another group knows, if they are in the deployment of `claim`. Returns
    /// whether that has changed anything.
    pub fn merge(&mut self, claim: &ShardRecord, mut history: Vec<Owner>) -> bool {
        history.retain(|Owner { record, .. }| {
            (record.deployment, record.shard.count()) == (claim.deployment, claim.shard.count())
        });
        history.into_iter().fold(false, |any, owner| self.add(owner, false) | any)
    }

    /// Records the owner that an answer names for this group's shard, if this group is about to
    /// replace it at the request of its flags. The answer's history may lack that owner.
    pub fn note_rival(&mut self, own: &GroupInfo, rival: Owner, takeover: Takeover) -> bool {
        takeover.covers(Some(&rival.record)) && own.claim().is_none() && self.add(rival, false)
    }

    /// Records whether `party`, the only group that this node knows for its shard, disputes `claim`
    /// by naming a `rival` in an earlier copy. Returns whether that has changed anything.
    pub(super) fn note_dispute(
        &mut self,
        claim: &ShardRecord,
        party: &GroupInfo,
        rival: Option<Owner>,
    ) -> bool {
        let shard = party.shard.index();
        match rival.filter(|it| is_copy_before_request(&it.record, claim)) {
            Some(rival) => {
                party.claim().is_some_and(|it| self.add_disputing(it)) | self.add(rival, false)
            }
            None => {
                self.is_disputing(shard, party.cluster) && self.disputing.remove(&shard).is_some()
            }
        }
    }

    /// Records that `party` has named a contender. Returns whether that has changed anything.
    pub fn add_disputing(&mut self, party: ShardRecord) -> bool {
        self.disputing.insert(party.shard.index(), party) != Some(party)
    }

    fn is_disputing(&self, shard: u16, group: Option<ClusterId>) -> bool {
        self.disputing.get(&shard).is_some_and(|it| it.owner == group)
    }

    /// Records a contender's successors, and its addresses if its leader has answered. Returns
    /// whether that has changed anything.
    pub fn hear_contender(
        &mut self,
        claim: &ShardRecord,
        polled: Option<Owner>,
        mut history: Vec<Owner>,
    ) -> bool {
        history.retain(|it| it.record.shard == claim.shard);
        polled.is_some_and(|owner| self.add(owner, true)) | self.merge(claim, history)
    }

    /// Keeps the addresses of the latest term. Within a term, the group's own answer counts.
    fn add(&mut self, new: Owner, is_polled: bool) -> bool {
        let owners = self.latest.entry(new.record.shard.index()).or_default();
        let (record, key) = (new.record, (new.record.epoch, new.record.owner));
        let is_newer = owners.get(&key).is_none_or(|known| {
            new.term > known.term || is_polled && new.term == known.term && new.grpc != known.grpc
        });
        if is_newer {
            owners.insert(key, new);
        }
        let mut succession = owners.iter().filter(|it| is_same_succession(&it.1.record, &record));
        if let Some((&oldest, _)) = succession.nth_back(OWNERS_PER_SUCCESSION_MAX) {
            owners.remove(&oldest);
        } else if owners.len() > OWNERS_PER_SHARD_MAX {
            owners.pop_first();
        }
        is_newer
    }

    pub fn of(&self, shard: u16) -> impl Iterator<Item = &Owner> {
        self.latest.get(&shard).into_iter().flat_map(BTreeMap::values)
    }

    /// Returns the groups that a serving owner must tell of its claim.
    pub fn replaced_by(&self, claim: &ShardRecord) -> impl Iterator<Item = &Owner> {
        self.of(claim.shard.index())
            .filter(|it| succeeds(claim, &it.record) && it.record.owner != claim.owner)
    }

    /// Returns the owners in earlier copies, beside which the owner of `claim` must not serve. Once
    /// `map` has an agreeing owner of every other shard, those copies are separate deployments.
    pub fn contenders(&self, claim: &ShardRecord, map: &BTreeMap<u16, ShardRecord>) -> Vec<Owner> {
        let agrees =
            |shard: u16| map.get(&shard).is_some_and(|it| !self.is_disputing(shard, it.owner));
        let is_settled = claim.shard.all().all(|it| it == claim.shard || agrees(it.index()));
        let owners = self.of(claim.shard.index()).filter(|_| !is_settled);
        owners.filter(|it| is_copy_before_request(&it.record, claim)).cloned().collect()
    }
}
