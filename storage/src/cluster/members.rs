//! Cluster members: the replicated roster of their addresses, and the types of membership requests.
//!
//! Raft's [`Configuration`] decides which nodes vote. The [`Roster`]
//! holds the rest, and only follows the configuration: no quorum depends on it.
//!
//! ```text
//! roster    = kind u8 | [lineage] | [former] | count u16 | member* | count u16 | removed node*
//!             | [returns] | [fenced]
//! kind      = 1: is reconfigured; from feature level 7, 2: has a predecessor, 4: is tentative;
//!             from feature level 8, 8: has a lineage
//! lineage   = root cluster | parent cluster | index u64 | time u64 | purpose u8 | [time u64]
//!             purpose has the flags 0x40: may be a trial, 0x80: an inherited time follows
//! former    = term u64 | index u64 | time u64 | count u16 | member*            the predecessor
//! returns   = count u16 | (node | incarnation u32)*                            feature level 6
//! fenced    = (cluster | node | length u16 | gRPC address)+                    feature level 7
//! member    = node | flags u8 | addresses | founding addresses | [site]        ids ascend
//! flags     = 1: awaits promotion; from feature level 7, 2: has a site, 4: has voted there
//! addresses = (length u16 | UTF-8){3}                                          gRPC, HTTP, RESP
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::health::Problem;
use super::timeline::{Lineage, Purpose, TimelineStatus};
use crate::encoding::{Fields, put_cluster, put_node};
use crate::types::{ClusterId, Configuration, EntryId, Index, NodeId, Term};

/// A cluster with this many members, learners included, accepts no further ones.
pub const MEMBERS_MAX: usize = 64;
/// The number of removed node ids that are remembered.
const REMOVED_MAX: usize = 4096;

/// Tells apart the members that have had one node id: the number of its earlier removals.
pub type Incarnation = u32;

/// The name of a region or data centre, from `--site`. It has the syntax of a node id.
pub type Site = NodeId;

/// Parses the name of a site.
///
/// # Errors
///
/// The rule that the name breaks.
pub fn parse_site(name: &str) -> Result<Site, &'static str> {
    name.parse().map_err(|_| "a site's name has 1 to 32 characters out of A-Z a-z 0-9 _ . -")
}

/// The addresses that a node advertises. An empty one is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Addresses {
    /// For peers, as `HOST:PORT`.
    pub grpc: String,
    /// For HTTP clients, as a URL. A wildcard host stands for the gRPC host.
    pub http: String,
    /// For Redis clients, as `HOST:PORT`. A wildcard host stands for the gRPC host.
    pub resp: String,
}

impl Addresses {
    /// The maximum length of one address.
    pub const BYTES_MAX: usize = 1024;

    fn all(&self) -> [&String; 3] {
        [&self.grpc, &self.http, &self.resp]
    }

    /// Returns these addresses, with those of `fallback` replacing empty and overlong ones.
    #[must_use]
    pub fn or(&self, fallback: &Self) -> Self {
        let choose = |own: &String, other: &String| {
            if (1..=Self::BYTES_MAX).contains(&own.len()) { own.clone() } else { other.clone() }
        };
        Self {
            grpc: choose(&self.grpc, &fallback.grpc),
            http: choose(&self.http, &fallback.http),
            resp: choose(&self.resp, &fallback.resp),
        }
    }

    fn decode(fields: &mut Fields<'_>) -> Option<Self> {
        let mut next = || Self::decode_one(fields);
        Some(Self { grpc: next()?, http: next()?, resp: next()? })
    }

    fn decode_one(fields: &mut Fields<'_>) -> Option<String> {
        let length = fields.u16().map(usize::from).filter(|bytes| *bytes <= Self::BYTES_MAX)?;
        Some(str::from_utf8(fields.bytes(length)?).ok()?.to_owned())
    }
}

/// One member in the roster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MemberRecord {
    /// The addresses that it advertised last.
    pub addresses: Addresses,
    /// The first addresses of a founder; empty for a node that joined. The peer flags of other
    /// founders override an address only while it still equals the one here.
    pub founding: Addresses,
    /// Whether it is a learner that is to be promoted once it has caught up.
    pub awaits_promotion: bool,
    /// The site that the member last reported.
    pub site: Option<Site>,
    /// Whether it has been a voter in that site. A switch back to the site prefers such members.
    pub has_voted: bool,
}

/// The cluster that a promoted standby site has replaced.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Predecessor {
    /// The last entry of the replaced cluster that the standby site had.
    pub last: EntryId,
    /// The log time at that entry, in Unix milliseconds.
    pub time_ms: u64,
    /// The members of the replaced cluster, and those of its own predecessors.
    pub members: BTreeMap<NodeId, MemberRecord>,
    /// Whether a leader has yet to confirm the promotion. Until then the site does not serve.
    pub is_tentative: bool,
}

impl Predecessor {
    #[must_use]
    pub fn new(last: EntryId, time_ms: u64, members: BTreeMap<NodeId, MemberRecord>) -> Self {
        Self { last, time_ms, members, is_tentative: true }
    }
}

/// The addresses of the members, and the ids of removed nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Roster {
    /// Whether the members may differ from the founders. It is logged before the first change.
    pub is_reconfigured: bool,
    /// The members by id.
    pub members: BTreeMap<NodeId, MemberRecord>,
    /// The members of the clusters that this one has replaced, with their gRPC addresses. They are
    /// told to stop serving, except for the [watched](Self::watched) ones at the start of the list.
    pub fenced: Vec<(ClusterId, NodeId, String)>,
    /// Present if `raftkv cluster promote-site` has created this cluster.
    pub predecessor: Option<Predecessor>,
    /// Present if a restore, a recovery or a promotion at feature level 8 has created this cluster.
    pub lineage: Option<Lineage>,
    /// Oldest first.
    removed: VecDeque<NodeId>,
    /// The incarnation that each id had when it last joined, unless that is zero.
    returns: BTreeMap<NodeId, Incarnation>,
}

impl Roster {
    /// Returns the roster of a cluster that was restored or recovered, and has no founders.
    #[must_use]
    pub fn without_founders() -> Self {
        Self { is_reconfigured: true, ..Self::default() }
    }

    /// Returns whether a node was removed, and its id has not joined again.
    #[must_use]
    pub fn is_removed(&self, id: NodeId) -> bool {
        self.removed.contains(&id)
    }

    /// Returns a node's record in the predecessor, unless this cluster has ever removed the node.
    #[must_use]
    pub fn former(&self, id: NodeId) -> Option<&MemberRecord> {
        self.predecessor.as_ref()?.members.get(&id).filter(|_| self.incarnation(id) == 0)
    }

    /// Returns a member's site.
    #[must_use]
    pub fn site(&self, id: NodeId) -> Option<Site> {
        self.members.get(&id)?.site
    }

    /// Returns whether a member is in a site that has no voter.
    #[must_use]
    pub fn is_standby(&self, id: NodeId, configuration: &Configuration) -> bool {
        let mut voters = configuration.voters.iter().chain(&configuration.outgoing);
        self.site(id).is_some_and(|site| voters.all(|voter| self.site(*voter) != Some(site)))
    }

    /// Replaces a member's record by a tombstone.
    pub fn remove(&mut self, id: NodeId) {
        self.members.remove(&id);
        if self.removed.len() >= REMOVED_MAX
            && let Some(oldest) = self.removed.pop_front()
        {
            self.returns.remove(&oldest);
        }
        self.removed.push_back(id);
    }

    /// Drops the tombstone of an id that is a member again. Its incarnation stays the same.
    pub fn readmit(&mut self, id: NodeId) {
        if self.is_removed(id) {
            self.returns.insert(id, self.incarnation(id));
            self.removed.retain(|removed| *removed != id);
        }
    }

    /// Returns the incarnation of the present or next member with this id. All lower ones are
    /// removed.
    #[must_use]
    pub fn incarnation(&self, id: NodeId) -> Incarnation {
        self.returns.get(&id).map_or(0, |last| *last).saturating_add(self.is_removed(id).into())
    }

    /// Returns the known ancestors within this cluster's deployment. The earliest comes last.
    pub fn ancestors(&self) -> impl Iterator<Item = ClusterId> {
        let lineage = self.lineage.filter(|it| it.purpose != Purpose::Copy);
        self.fenced.iter().map(|it| it.0).chain(lineage.map(|it| it.root))
    }

    /// Returns the members of the ancestors that no operator has asked to stop, because only
    /// automatic restores have followed them. This cluster pauses while one of them serves.
    #[must_use]
    pub fn watched(&self) -> &[(ClusterId, NodeId, String)] {
        &self.fenced[..self.lineage.map_or(0, |it| self.fenced.len().min(it.watched.into()))]
    }

    /// Returns the cluster of each old member that must stop serving.
    pub fn replaced(&self) -> impl Iterator<Item = ClusterId> {
        self.fenced[self.watched().len()..].iter().map(|it| it.0)
    }

    /// Returns each [`Roster::incarnation`] that is not zero.
    #[must_use]
    pub fn incarnations(&self) -> BTreeMap<NodeId, Incarnation> {
        let mut all = self.returns.clone();
        for id in &self.removed {
            all.insert(*id, self.returns.get(id).map_or(1, |last| last.saturating_add(1)));
        }
        all
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.is_reconfigured.into()];
        if let Some(lineage) = &self.lineage {
            out[0] |= 8;
            lineage.encode(&mut out);
        }
        if let Some(Predecessor { last, time_ms, members, is_tentative }) = &self.predecessor {
            out[0] |= 2 | u8::from(*is_tentative) << 2;
            out.extend([last.term, last.index, *time_ms].into_iter().flat_map(u64::to_le_bytes));
            encode_members(&mut out, members);
        }
        encode_members(&mut out, &self.members);
        out.extend(length(self.removed.len()));
        self.removed.iter().for_each(|id| put_node(&mut out, Some(*id)));
        if !self.returns.is_empty() || !self.fenced.is_empty() {
            out.extend(length(self.returns.len()));
            for (id, incarnation) in &self.returns {
                put_node(&mut out, Some(*id));
                out.extend(incarnation.to_le_bytes());
            }
        }
        for (cluster, id, address) in &self.fenced {
            put_cluster(&mut out, Some(*cluster));
            put_node(&mut out, Some(*id));
            out.extend(length(address.len()));
            out.extend(address.as_bytes());
        }
        out
    }

    /// Returns `None` unless [`Roster::encode`] produces exactly these bytes.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let fields = &mut Fields(bytes);
        let kind = fields.u8()?;
        let mut roster = Self { is_reconfigured: kind & 1 != 0, ..Self::default() };
        if kind & 8 != 0 {
            roster.lineage = Some(Lineage::decode(fields)?);
        }
        if kind & 2 != 0 {
            let last = EntryId { term: fields.u64()?, index: fields.u64()? };
            let (time_ms, members, is_tentative) =
                (fields.u64()?, decode_members(fields)?, kind & 4 != 0);
            roster.predecessor = Some(Predecessor { last, time_ms, members, is_tentative });
        }
        roster.members = decode_members(fields)?;
        for _ in 0..fields.u16()? {
            roster.remove(fields.node()??);
        }
        for _ in 0..fields.u16().unwrap_or(0) {
            roster.returns.insert(fields.node()??, fields.u32()?);
        }
        while let Some(cluster) = fields.cluster() {
            roster.fenced.push((cluster?, fields.node()??, Addresses::decode_one(fields)?));
        }
        (roster.encode() == bytes).then_some(roster)
    }
}

fn length(length: usize) -> [u8; 2] {
    u16::try_from(length).expect("roster lists and addresses are bounded").to_le_bytes()
}

fn encode_members(out: &mut Vec<u8>, members: &BTreeMap<NodeId, MemberRecord>) {
    out.extend(length(members.len()));
    for (id, member) in members {
        put_node(out, Some(*id));
        let flags = [member.has_voted, member.site.is_some(), member.awaits_promotion];
        out.push(flags.into_iter().fold(0, |bits, flag| bits << 1 | u8::from(flag)));
        for address in member.addresses.all().into_iter().chain(member.founding.all()) {
            out.extend(length(address.len()));
            out.extend(address.as_bytes());
        }
        if member.site.is_some() {
            put_node(out, member.site);
        }
    }
}

fn decode_members(fields: &mut Fields<'_>) -> Option<BTreeMap<NodeId, MemberRecord>> {
    let mut members = BTreeMap::new();
    for _ in 0..fields.u16()? {
        let (id, flags) = (fields.node()??, fields.u8()?);
        let [awaits_promotion, has_site, has_voted] = [1, 2, 4].map(|bit| flags & bit != 0);
        let (addresses, founding) = (Addresses::decode(fields)?, Addresses::decode(fields)?);
        let site = if has_site { fields.node()? } else { None };
        let member = MemberRecord { addresses, founding, awaits_promotion, site, has_voted };
        members.insert(id, member);
    }
    Some(members)
}

/// A request to the leader about the members. Repeating it is harmless.
///
/// The reply is 1 once the change is committed, 0 if there was nothing to do, or an error that
/// gives the reason for a refusal and the next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberRequest {
    /// Add a node that has no data yet, as a learner.
    Join {
        /// The new node.
        id: NodeId,
        /// Its addresses.
        addresses: Addresses,
        /// Whether it stays a learner until an operator promotes it.
        stays_learner: bool,
    },
    /// Remove a member. A leader transfers leadership, then redirects the request.
    Remove(NodeId),
    /// Make a learner a voter.
    Promote(NodeId),
    /// Transfer leadership to this voter, or else to the most up-to-date one.
    TransferLeader(Option<NodeId>),
    /// Move the voters to this site, and make all others learners.
    SwitchSite(Site),
    /// Reply as [`MemberRequest::SwitchSite`] would, but change nothing.
    CheckSite(Site),
}

/// The members of a cluster, as one node sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ClusterStatus {
    /// The cluster id in hexadecimal, once it is known.
    pub cluster: Option<String>,
    /// The node whose view this is.
    pub reported_by: String,
    /// The leader, if one is known.
    pub leader: Option<String>,
    /// The current term.
    #[schema(value_type = u64)]
    pub term: Term,
    /// The commit index.
    #[schema(value_type = u64)]
    pub commit_index: Index,
    /// The cluster feature level.
    pub feature_level: u32,
    /// Whether a membership change has begun and is not committed yet.
    pub change_in_progress: bool,
    /// The number of changes to the users so far. Only the leader reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users_revision: Option<u64>,
    /// Whether a majority of the voters works.
    pub quorum: Option<bool>,
    /// How many more voters may fail without an outage.
    pub failures_tolerated: Option<u32>,
    /// The least `--maxmemory`, in bytes, with which a new node can hold the data. Only the leader
    /// reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub required_maxmemory: Option<u64>,
    /// The members, ordered by id.
    pub members: Vec<MemberStatus>,
    /// How often each id has been removed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removals: BTreeMap<String, u32>,
    /// The cluster's timeline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeline: Option<TimelineStatus>,
    /// The highest index that the log archive can restore, if any member has an archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archived_index: Option<u64>,
    /// The proxies that have probed the asked node in the last seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub proxies: Vec<ProxyStatus>,
}

/// A proxy, as it describes itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ProxyStatus {
    /// The IP address from which it connects.
    pub address: String,
    /// The name of its host. A node of release 0.2.0 does not know it for an older proxy.
    pub host: Option<String>,
    /// Its release.
    pub version: String,
    /// The highest feature level of that release.
    pub supported_feature_level: u32,
    /// Its open client connections. A node of release 0.2.0 does not know them for an older proxy.
    pub clients: Option<u64>,
}

/// One row of a [`ClusterStatus`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MemberStatus {
    /// The node id.
    pub id: String,
    /// `leader`, `follower` or `learner`.
    pub role: String,
    /// Whether it counts toward a quorum.
    pub voter: bool,
    /// Whether it is a learner that becomes a voter once it has caught up.
    pub awaits_promotion: bool,
    /// Its `--site`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// Whether its site has no voter.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
    /// `healthy`, `catching_up`, `degraded` (not ready, or unfit to lead) or `unreachable`.
    pub health: String,
    /// Whether it is ready. Unknown if it is unreachable.
    pub ready: Option<bool>,
    /// The reason why it is not ready.
    pub not_ready: Option<Problem>,
    /// Its alarms, if it is reachable.
    #[serde(default)]
    pub alarms: Vec<Problem>,
    /// The number of committed entries that it lacks, if known.
    pub lag: Option<u64>,
    /// For a standby member, how long ago it was last known to have every committed entry on disk.
    /// Absent while that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<f64>)]
    pub lag_seconds: Option<Seconds>,
    /// Its raftkv version, if known.
    pub version: Option<String>,
    /// Its addresses.
    #[serde(flatten)]
    pub addresses: Addresses,
}

impl MemberStatus {
    /// The [`health`](Self::health) of a member that does not answer.
    pub const UNREACHABLE: &'static str = "unreachable";
}

/// A duration that JSON and text show in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "f64", into = "f64")]
pub struct Seconds {
    /// The duration in milliseconds.
    pub ms: u64,
}

impl From<f64> for Seconds {
    fn from(seconds: f64) -> Self {
        Self { ms: (seconds * 1e3).round() as u64 }
    }
}

impl From<Seconds> for f64 {
    fn from(seconds: Seconds) -> Self {
        seconds.ms as Self / 1e3
    }
}

impl fmt::Display for Seconds {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{:03}", self.ms / 1_000, self.ms % 1_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roster_round_trips_and_rejects_every_truncation() {
        let mut roster = Roster::without_founders();
        let addresses = Addresses { grpc: "a:1".into(), ..Addresses::default() };
        let member = MemberRecord { addresses, awaits_promotion: true, ..MemberRecord::default() };
        roster.members.insert("A".parse().unwrap(), member);
        let site = parse_site("eu-west").ok();
        let member = MemberRecord { site, has_voted: true, ..MemberRecord::default() };
        roster.members.insert("C".parse().unwrap(), member);
        roster.remove("B".parse().unwrap());
        let last = EntryId { term: 1, index: 2 };
        roster.predecessor = Some(Predecessor::new(last, 3, roster.members.clone()));
        let lineage = Lineage::new(ClusterId(3), ClusterId(4), 5, Purpose::AutomaticRestore);
        roster.lineage = Some(Lineage { inherited_ms: 6, parent_epoch: 7, watched: 8, ..lineage });
        let bytes = roster.encode();
        assert_eq!(Roster::decode(&bytes), Some(roster));
        assert!((0..bytes.len()).all(|end| Roster::decode(&bytes[..end]).is_none()));
        assert_eq!(Roster::decode(&[&bytes[..], &[0]].concat()), None);
    }

    #[test]
    fn incarnation_counts_removals_until_the_tombstone_is_dropped() {
        let (mut roster, id) = (Roster::default(), "D".parse().unwrap());
        for expected in [1, 2] {
            roster.remove(id);
            assert_eq!(roster.incarnations(), [(id, expected)].into());
            roster.readmit(id);
            assert_eq!((roster.incarnation(id), roster.is_removed(id)), (expected, false));
            assert_eq!(Roster::decode(&roster.encode()).as_ref(), Some(&roster));
        }
        let remove_others = |roster: &mut Roster| {
            (0..REMOVED_MAX).for_each(|n| roster.remove(format!("n{n}").parse().unwrap()));
        };
        let mut with_member = roster.clone();
        remove_others(&mut with_member);
        assert_eq!(with_member.incarnation(id), 2);
        roster.remove(id);
        remove_others(&mut roster);
        assert_eq!(roster.incarnation(id), 0);
    }
}
