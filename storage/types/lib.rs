//! Raft types shared by all layers: terms, indexes, node ids, entries and configurations.
//!
//! They have their own crate so that the Raft core and the storage layer need not depend on each
//! other. Commands are opaque here, and quorums are computed elsewhere. Programs should use them
//! through `raftkv_storage::types`.

pub mod random;
#[allow(missing_docs, reason = "its methods are those of `BTreeMap`")]
pub mod small_map;

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use bytes::Bytes;

/// A Raft term (§5.1). Zero is before the first election.
pub type Term = u64;

/// The position of an entry in the log. The first entry has index one; zero means before the first.
pub type Index = u64;

/// An upper bound on log indexes: 142 years at a million entries per second. A higher index in any
/// input is invalid.
pub const INDEX_LIMIT: Index = 1 << 52;

/// A restore or forced recovery raises the term by this much. Elections alone do not reach it, so a
/// term at or above it identifies a restored or recovered cluster.
pub const RESTORE_TERM_GAP: Term = 1_000_000;

/// The name of a server, as given by `--node-id`: 1 to 32 characters out of `A-Z a-z 0-9 _ . -`.
///
/// It is stored inline, so that it is `Copy`, and is ordered by its text.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct NodeId([u8; Self::MAX_LEN]);

/// Compares eight bytes at a time. The derived order calls `memcmp` in every map look-up.
impl Ord for NodeId {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let mut words = self.0.as_chunks::<8>().0.iter().zip(other.0.as_chunks::<8>().0);
        let difference = words.find(|(own, other)| own != other);
        difference.map_or(Ordering::Equal, |(own, other)| {
            u64::from_be_bytes(*own).cmp(&u64::from_be_bytes(*other))
        })
    }
}

impl PartialOrd for NodeId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl NodeId {
    /// The longest name in bytes.
    pub const MAX_LEN: usize = 32;

    /// Returns the name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        let end = self.0.iter().position(|byte| *byte == 0).unwrap_or(Self::MAX_LEN);
        std::str::from_utf8(&self.0[..end])
            .expect("a node id is ASCII: from_str admits nothing else")
    }
}

impl FromStr for NodeId {
    type Err = InvalidNodeId;

    fn from_str(name: &str) -> Result<Self, InvalidNodeId> {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
        if name.is_empty() || name.len() > Self::MAX_LEN || !name.bytes().all(allowed) {
            return Err(InvalidNodeId(name.chars().take(64).collect()));
        }
        let mut bytes = [0; Self::MAX_LEN];
        bytes[..name.len()].copy_from_slice(name.as_bytes());
        Ok(Self(bytes))
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The error for an invalid node id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid node id {0:?}: expected 1 to 32 characters out of A-Z a-z 0-9 _ . -")]
pub struct InvalidNodeId(String);

/// The identity of a cluster: 128 random bits, drawn once by its first leader and carried by the
/// log and every snapshot.
///
/// Two servers with different known ids reject each other's messages.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// The term and index of an entry. Entries with the same id hold the same command (Log Matching,
/// §5.3).
///
/// Ids are ordered as in §5.4.1: the log with the greater last id is more up-to-date. Displayed as
/// `index@term`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// Its position in the log.
    pub index: Index,
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

/// One entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// Term and index.
    pub id: EntryId,
    /// The content to apply once it is committed.
    pub payload: Payload,
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Payload {
    /// A no-op, which a new leader commits to learn the commit index (§8).
    Noop,
    /// Bytes that only the state machine understands.
    Command(Bytes),
    /// The members of the cluster from this entry on. In force as soon as it is in the log,
    /// committed or not (§6).
    Configuration(Configuration),
}

impl Payload {
    /// Returns the approximate size of the payload in memory and on disk, for limits and flow
    /// control.
    #[must_use]
    pub fn size(&self) -> usize {
        match self {
            Self::Noop => 0,
            Self::Command(bytes) => bytes.len(),
            Self::Configuration(configuration) => {
                let members = configuration.voters.len()
                    + configuration.outgoing.len()
                    + configuration.learners.len();
                size_of::<ClusterId>() + members * size_of::<NodeId>()
            }
        }
    }
}

/// The members of a cluster.
///
/// `outgoing` is non-empty only during joint consensus (§6), when every decision needs a majority
/// of `voters` and a majority of `outgoing`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Configuration {
    /// The cluster id. `None` only until the first leader has chosen it.
    pub cluster: Option<ClusterId>,
    /// The servers that vote (during a change: the new ones).
    pub voters: BTreeSet<NodeId>,
    /// During a change, the servers that voted before it; otherwise empty.
    pub outgoing: BTreeSet<NodeId>,
    /// Servers that receive the log, but neither vote nor count toward a quorum. One that is also
    /// `outgoing` votes until the change ends.
    pub learners: BTreeSet<NodeId>,
}

impl Configuration {
    /// Returns the configuration a cluster starts with: these voters, no learners, no cluster id
    /// yet.
    #[must_use]
    pub fn bootstrap(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            cluster: None,
            voters: voters.into_iter().collect(),
            outgoing: BTreeSet::new(),
            learners: BTreeSet::new(),
        }
    }

    /// Returns every member once, in order.
    #[must_use]
    pub fn members(&self) -> BTreeSet<NodeId> {
        let mut members = self.voters.clone();
        members.extend(self.outgoing.iter().chain(&self.learners));
        members
    }

    /// Returns whether the server is a voter in the old or the new configuration.
    #[must_use]
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }
}

/// The term and vote (Figure 2, "persistent state"). They must be durable before any message that
/// relies on them is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HardState {
    /// The latest term this server has seen.
    pub term: Term,
    /// The candidate that it voted for in that term.
    pub vote: Option<NodeId>,
}

/// The metadata of a snapshot, which covers the log up to `last` (§7).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SnapshotMeta {
    /// The last entry that the snapshot covers.
    pub last: EntryId,
    /// The configuration in force at that entry; it carries the cluster id.
    pub configuration: Configuration,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_ids_are_ordered_by_their_text() {
        let long = "n".repeat(NodeId::MAX_LEN - 1);
        let (first, last) = (format!("{long}a"), format!("{long}b"));
        let names = ["A", "B", "ab", "ba", "raftkv-1", "raftkv-10", "raftkv-2", &first, &last];
        let id = |name: &str| name.parse::<NodeId>().expect("the name is valid");
        for (one, other) in names.iter().flat_map(|one| names.map(|other| (*one, other))) {
            assert_eq!(id(one).cmp(&id(other)), one.cmp(other), "{one} and {other}");
        }
    }
}
