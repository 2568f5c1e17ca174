//! Online resharding: the replicated record of an attempt, its steps, and the requests of
//! `raftkv cluster reshard`. `docs/internals/resharding.md` describes the protocol.
//!
//! The log and snapshots store [`Step`] and [`Record`] as JSON, so their field names are a format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::members::{Addresses, ClusterStatus, MemberStatus, Roster};

/// A group's part in an attempt. A source goes through the first three, a target the next three.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Phase {
    Copying,
    Paused,
    Moved,
    Loading,
    Loaded,
    Active,
    Aborted,
}

impl Phase {
    pub fn serves(self) -> bool {
        matches!(self, Self::Copying | Self::Active | Self::Aborted)
    }

    pub fn is_loading(self) -> bool {
        matches!(self, Self::Loading | Self::Loaded)
    }

    pub fn is_committed(self) -> bool {
        matches!(self, Self::Moved | Self::Active)
    }

    pub fn is_decided(self) -> bool {
        self.is_committed() || self == Self::Aborted
    }
}

/// The addresses of a Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Group {
    pub cluster: String,
    /// The leader comes first, and then the other members to which clients may be sent.
    pub members: Vec<(String, Addresses)>,
    /// The number of those members.
    pub offered: usize,
}

impl Group {
    /// Returns the members in the form of [`Ancestry::nodes`].
    pub fn nodes(&self) -> impl Iterator<Item = [String; 3]> {
        self.members.iter().map(|(id, at)| [&self.cluster, id, &at.grpc].map(String::clone))
    }
}

impl From<ClusterStatus> for Group {
    fn from(ClusterStatus { cluster, leader, mut members, .. }: ClusterStatus) -> Self {
        let is_hidden = |it: &MemberStatus| {
            // Without a leader no member is ready, but clients still need nodes that they can ask.
            let is_replica = leader.as_ref().is_some_and(|id| *id != it.id);
            let is_unready_replica = is_replica && it.ready == Some(false);
            it.standby || it.health == MemberStatus::UNREACHABLE || is_unready_replica
        };
        members.sort_by_key(|it| (is_hidden(it), leader.as_ref() != Some(&it.id), !it.voter));
        let offered = members.partition_point(|it| !is_hidden(it));
        let members = members.into_iter().map(|it| (it.id, it.addresses)).collect();
        Self { cluster: cluster.unwrap_or_default(), members, offered }
    }
}

/// The chunks that a target has received from one source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Progress {
    pub received: u64,
    /// The chunks from this one on hold the beginning of a large value.
    pub decoded: u64,
    pub is_complete: bool,
}

/// The last attempt in which a group has taken part.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Record {
    /// The attempt's number. A later attempt has a higher one.
    pub id: u64,
    pub phase: Phase,
    /// The first source. Its log decides whether the attempt commits.
    pub coordinator: Group,
    /// How long the pause may last. Only the coordinator has it.
    pub pause_ms: Option<u64>,
    /// The groups of the other deployment, in the order of their slots.
    pub others: Vec<Group>,
    pub progress: BTreeMap<u16, Progress>,
    /// Whether a source has the record from a restore or a promotion, and so may lack later steps.
    #[serde(default)]
    pub is_inherited: bool,
    #[serde(default)]
    pub ancestry: Ancestry,
}

/// Where a target's data comes from. The records of later attempts keep it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ancestry {
    /// The attempt that has moved the data here. Without one, the other fields do not count.
    pub attempt: Option<u64>,
    /// The IDs of its ancestors.
    pub clusters: Vec<String>,
    /// The ancestors that redirect to it, and that it therefore never stops.
    pub sources: Vec<String>,
    /// The cluster, node ID and gRPC address of each member of its ancestors, as far as known.
    pub nodes: Vec<[String; 3]>,
}

/// A log entry that changes the record of the attempt with this number. It may be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Step {
    Begin(Box<Record>),
    Pause(u64),
    Commit(u64),
    Abort(u64),
}

pub const ENDED: &str = "the attempt was given up, its pause took longer than --max-pause, or an \
                         old shard was restored or promoted";
const INCOMPLETE: &str = "this group lacks a part of the data; to go back, and lose all writes \
                          since the switch, back up the old deployment with --stale, stop both \
                          deployments, and restore that backup without --fence-old-cluster";

impl Step {
    /// Returns the next record, or the reason why the step is refused.
    pub fn apply(&self, stored: Option<&Record>) -> Result<Record, &'static str> {
        use Phase::{Aborted, Active, Copying, Loaded, Loading, Moved, Paused};
        let id = match (self, stored) {
            (Self::Begin(new), _) if !matches!(new.phase, Copying | Loading) => {
                return Err("an attempt must begin in its first phase");
            }
            (Self::Begin(new), Some(old)) if old.id >= new.id => new.id,
            (Self::Begin(new), None | Some(Record { phase: Active | Aborted, .. })) => {
                let ancestry =
                    stored.filter(|_| new.phase == Copying).unwrap_or(new).ancestry.clone();
                return Ok(Record { ancestry, ..Record::clone(new) });
            }
            (Self::Begin(_), _) => return Err("this group takes part in another resharding"),
            (Self::Pause(id) | Self::Commit(id) | Self::Abort(id), _) => *id,
        };
        let stored = stored.filter(|it| it.id == id).ok_or(ENDED)?;
        let phase = match (self, stored.phase) {
            (Self::Abort(_), Moved | Active) => return Err("the switch has been committed"),
            (Self::Abort(_), _) => Aborted,
            (_, Aborted) => return Err(ENDED),
            (Self::Commit(_), Loading) => return Err(INCOMPLETE),
            (Self::Commit(_), Loaded) => Active,
            (Self::Commit(_), Copying | Paused) => Moved,
            (Self::Pause(_), Copying) => Paused,
            (_, unchanged) => unchanged,
        };
        let mut next = Record { phase, ..stored.clone() };
        if phase == Active {
            next.ancestry.attempt = Some(id);
        }
        Ok(next)
    }
}

/// The first line of the body of `POST /cluster/reshard`.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Returns the [`Facts`] as JSON, with the sizes for this number of new shards.
    Describe(u16),
    Step(Step),
    /// Returns one chunk for each target, and then 1 if the round has ended, or else 0. The pulls
    /// of an attempt go to one node, and are numbered from zero.
    Pull {
        id: u64,
        number: u64,
    },
    /// Logs the chunk that follows the line.
    Load,
}

/// A node's facts for the plan.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Facts {
    pub record: Option<Record>,
    /// The members of the clusters that this group has replaced, as in [`Ancestry::nodes`].
    pub replaced: Vec<[String; 3]>,
    pub ancestors: Vec<String>,
    /// The parent, if the group is an automatic restore.
    pub watched: Option<String>,
    pub last_request_ms: u64,
    pub keys: usize,
    pub is_empty: bool,
    /// The bytes of data that each new shard would get from this group.
    pub bytes: Vec<u64>,
    /// The digest of each function library.
    pub libraries: BTreeMap<String, u64>,
    /// Why the node cannot be part of a source.
    pub obstacle: Option<String>,
    pub forwards: bool,
    pub has_password: bool,
    pub value_bytes_max: u32,
    pub default_maxmemory: u64,
    pub configured_maxmemory: Option<u64>,
    /// The later of log time and the wall clock.
    pub time_ms: u64,
    pub applied: u64,
}

impl Facts {
    /// Returns the facts about a group's ancestry.
    pub fn of(roster: &Roster, record: Option<&Record>) -> Self {
        let fenced = roster.fenced.iter();
        Self {
            record: record.cloned(),
            replaced: fenced.map(|it| [it.0.to_string(), it.1.to_string(), it.2.clone()]).collect(),
            ancestors: roster.ancestors().map(|id| id.to_string()).collect(),
            watched: roster.watched().first().map(|it| it.0.to_string()),
            last_request_ms: roster.lineage.map_or(0, |it| it.last_request_ms()),
            ..Self::default()
        }
    }
}
