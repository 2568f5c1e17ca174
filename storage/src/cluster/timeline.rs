//! The stored and the reported form of a cluster's timeline: its parent, and why it began.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::encoding::{Fields, put_cluster};
use crate::types::{ClusterId, INDEX_LIMIT, Index};

/// 2025-01-01, in Unix milliseconds.
pub const EPOCH_MS: u64 = 1_735_689_600_000;
/// Nodes round a served revision down to a multiple of this before they store and report it.
pub const VERSION_FLOOR_STEP: Index = 500_000;
/// No cluster gets this far. The limit keeps a damaged number from using up all versions.
pub const REVISION_MAX: Index = INDEX_LIMIT / 16 * 15;

/// Returns the *clock index* of a Unix time: the microseconds since 2025. No log grows by a million
/// entries a second, so it exceeds the revisions that any cluster has served until then.
#[must_use]
pub fn clock_index(time_ms: u64) -> Index {
    time_ms.saturating_sub(EPOCH_MS).saturating_mul(1_000)
}

/// The reason for which a timeline began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// Empty nodes have founded it.
    #[default]
    Original = 0,
    /// It takes the place of its parent, which must stop.
    Replacement = 1,
    /// It is a new deployment with its parent's data, and stops no cluster.
    Copy = 2,
    /// Empty nodes have restored it, because they run with `--archive-restore`.
    AutomaticRestore = 3,
}

impl Purpose {
    /// Returns the purpose of a restore or a recovery, with or without `--fence-old-cluster`.
    #[must_use]
    pub fn of_request(fences: bool) -> Self {
        if fences { Self::Replacement } else { Self::Copy }
    }

    /// Returns the purpose with this stored number.
    #[must_use]
    pub fn from_number(number: u32) -> Option<Self> {
        let all = [Self::Original, Self::Replacement, Self::Copy, Self::AutomaticRestore];
        all.into_iter().find(|purpose| *purpose as u32 == number)
    }
}

/// The beginning of a timeline that has a parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lineage {
    /// The first cluster of its deployment. For a copy, which begins a deployment of its own, it is
    /// the first cluster of the source.
    pub root: ClusterId,
    /// The cluster with whose data it began.
    pub parent: ClusterId,
    /// The last index of the parent's log that it has.
    pub parent_index: Index,
    /// The reason for which it began.
    pub purpose: Purpose,
    /// The time of the request in Unix milliseconds; zero until the first leader has logged it.
    pub requested_ms: u64,
    /// For an automatic restore: the time of the last request of an operator among its ancestors.
    pub inherited_ms: u64,
    /// For an automatic restore: the epoch of the parent's claim to its shard.
    pub parent_epoch: u64,
    /// For an automatic restore: the length of [`crate::members::Roster::watched`].
    pub watched: u8,
}

impl Lineage {
    /// Returns a lineage without a time.
    #[must_use]
    pub fn new(root: ClusterId, parent: ClusterId, parent_index: Index, purpose: Purpose) -> Self {
        let (requested_ms, inherited_ms, parent_epoch, watched) = Default::default();
        Self {
            root,
            parent,
            parent_index,
            purpose,
            requested_ms,
            inherited_ms,
            parent_epoch,
            watched,
        }
    }

    /// Returns the time of the last request of an operator that has led to this timeline.
    #[must_use]
    pub fn last_request_ms(&self) -> u64 {
        if self.purpose == Purpose::AutomaticRestore {
            self.inherited_ms
        } else {
            self.requested_ms
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_cluster(out, Some(self.root));
        put_cluster(out, Some(self.parent));
        out.extend([self.parent_index, self.requested_ms].into_iter().flat_map(u64::to_le_bytes));
        out.push(self.purpose as u8);
        if self.purpose == Purpose::AutomaticRestore {
            out.extend(
                [self.inherited_ms, self.parent_epoch].into_iter().flat_map(u64::to_le_bytes),
            );
            out.push(self.watched);
        }
    }

    pub(super) fn decode(fields: &mut Fields<'_>) -> Option<Self> {
        let (root, parent) = (fields.cluster()??, fields.cluster()??);
        let (parent_index, requested_ms) = (fields.u64()?, fields.u64()?);
        let purpose = Purpose::from_number(fields.u8()?.into())?;
        let mut lineage = Self { requested_ms, ..Self::new(root, parent, parent_index, purpose) };
        if purpose == Purpose::AutomaticRestore {
            (lineage.inherited_ms, lineage.parent_epoch) = (fields.u64()?, fields.u64()?);
            lineage.watched = fields.u8()?;
        }
        Some(lineage)
    }
}

/// A node's state in its timeline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// It has no log yet.
    #[default]
    Empty,
    /// The timeline is new, and waits for a majority of its nodes.
    Candidate,
    /// It serves whenever its cluster has a quorum.
    Serving,
    /// Another timeline has stopped it.
    Replaced,
}

/// A cluster's place in the history of its deployment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TimelineStatus {
    /// The ID that stays the same when a cluster is replaced.
    pub deployment: String,
    /// The reason for which the timeline began.
    pub purpose: Purpose,
    /// The cluster with whose data it began, if that is known.
    pub parent: Option<String>,
    /// The last index of the parent's log that it has, if that is known.
    pub parent_index: Option<u64>,
    /// The time of the restore, recovery or promotion, in Unix milliseconds.
    pub requested_ms: Option<u64>,
    /// The clusters that it stops.
    pub replaces: Vec<String>,
    /// The state of the reporting node.
    pub state: Phase,
    /// Whether the reporting node is carrying out `raftkv cluster promote-site`.
    pub holds_request: bool,
}

/// The point of a deployment's history that an export holds. It tells whether a later export may
/// replace the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExportOrigin {
    /// The first cluster of the deployment.
    pub deployment: ClusterId,
    /// The last log index that the export contains.
    pub index: Index,
    /// The index of the last flush that has deleted keys, or zero.
    pub flushed_at: Index,
    /// The cluster, which a restore changes.
    pub cluster: ClusterId,
}

impl ExportOrigin {
    /// The name of its auxiliary field in an RDB file.
    pub(crate) const FIELD: &str = "raftkv-origin";

    /// Decodes an auxiliary field. Returns `None` for any other field.
    #[must_use]
    pub fn parse(name: &[u8], value: &[u8]) -> Option<Self> {
        let text = str::from_utf8(value).ok().filter(|_| name == Self::FIELD.as_bytes())?;
        let mut words = text.split(' ');
        let deployment = ClusterId(u128::from_str_radix(words.next()?, 16).ok()?);
        let (index, flushed_at) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        let cluster = ClusterId(u128::from_str_radix(words.next()?, 16).ok()?);
        Some(Self { deployment, index, flushed_at, cluster })
    }
}
