//! Node reports: the version, settings, clock and digests that members exchange outside of Raft.

use std::collections::BTreeSet;

use raftkv_raft::{ProgressState, Raft};
use raftkv_storage::health::{Health, Problem};
use raftkv_storage::keyspace::{FeatureLevel, View};
use raftkv_storage::members::{Addresses, Site};
use raftkv_storage::types::{EntryId, Index, NodeId, Term};

use super::latencies::Latencies;

/// The local settings that other members need to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The highest feature level that the node can apply.
    pub supported_level: FeatureLevel,
    /// Leadership moves to the healthy node with the highest priority.
    pub priority: u32,
    /// The most bytes of data that the node can hold; zero for no limit.
    pub maxmemory: u64,
    /// The bytes that its process may use; zero if they are unknown.
    pub node_memory: u64,
    /// As a learner, the node replaces a voter that has been dead for this long; zero for never.
    pub replace_after_ms: u64,
    /// The most voters among which its flags list enough nodes; zero for any number.
    pub voters_max: u64,
    /// Its `--site`.
    pub site: Option<Site>,
    /// Whether the node leads, and claims its priority, even while it is slower than another voter.
    pub keeps_slow_leader: bool,
}

impl Settings {
    /// Returns the highest `maxmemory` that CONFIG SET may give this node, if it has a bound. Two
    /// copies of the data must fit beside the buffers, unless its own flag is higher.
    pub(crate) fn maxmemory_max(self) -> Option<u64> {
        let memory = self.node_memory;
        let fitting = (memory.saturating_sub(192 << 20) / 2).max(memory / 4);
        (memory > 0 && self.maxmemory > 0).then_some(fitting.max(self.maxmemory))
    }

    /// Returns the highest `script-memory-limit` that CONFIG SET may give this node, if it has a
    /// bound. A script's heap and its reply may each reach that limit.
    pub(crate) fn script_memory_max(self) -> Option<u64> {
        (self.node_memory > 0).then_some(self.node_memory / 4)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            supported_level: FeatureLevel::LATEST,
            priority: 0,
            maxmemory: 0,
            node_memory: 0,
            replace_after_ms: 0,
            voters_max: 0,
            site: None,
            keeps_slow_leader: false,
        }
    }
}

/// Whether a node's disk takes log writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskState {
    /// It does, however slowly.
    #[default]
    Healthy,
    /// It has no space for the log.
    Full,
    /// It has completed no sync within the hang timeout.
    Hung,
    /// The log cannot grow, because snapshots fail or the disk has not kept up for seconds.
    Overloaded,
}

/// A node's description of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Its settings. The priority is zero while the node is too slow to lead.
    pub settings: Settings,
    /// The members of its configuration.
    pub members: BTreeSet<NodeId>,
    /// Its `--max-value-bytes`, or 8 MiB if that is automatic.
    pub value_bytes_max: u32,
    /// The largest entry that it accepts.
    pub entry_bytes_max: usize,
    /// Its wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
    /// The timestamp that it would give an entry, if it continues a leader's clock; otherwise zero.
    pub verified_ms: u64,
    /// The last entry of its log.
    pub last: EntryId,
    /// Whether it is fit to take over leadership.
    pub can_lead: bool,
    /// Its latest keyspace digests, oldest first.
    pub checkpoints: Vec<Checkpoint>,
    /// Its raftkv version; empty if it does not report one.
    pub version: String,
    /// The addresses that it advertises.
    pub addresses: Addresses,
    /// Whether it is catching up after a join or a disk loss, and does not vote yet.
    pub is_recovering: bool,
    /// Whether its members may differ from the cluster's founders.
    pub is_reconfigured: bool,
    /// Whether the node that asked for this report was removed from the cluster.
    pub is_recipient_removed: bool,
    /// The state of its disk.
    pub disk: DiskState,
    /// The members that it can connect to.
    pub reachable: BTreeSet<NodeId>,
    /// The least [`Settings::maxmemory`] with which another node can hold its data.
    pub required_maxmemory: u64,
    /// Its readiness and alarms; `None` until it has determined its readiness.
    pub health: Option<Box<HealthReport>>,
    /// The highest index that it knows to be in the log archive; `None` if it has no archive.
    pub archived: Option<Index>,
    /// How long ago each member with a site was last known to hold every committed entry.
    pub lags_ms: Vec<(NodeId, u64)>,
    /// The fingerprint of its cache flags.
    pub cache_flags: u64,
    /// The log time that its committed but unapplied entries span.
    pub apply_lag_ms: u64,
    /// How much longer than usual requests may take, because it runs or has just run a long script.
    pub script_delay_ms: u64,
    /// The speed of its disk, CPU and network.
    pub latencies: Box<Latencies>,
    /// The entries that it has not applied, and cannot apply.
    pub apply: ApplyReport,
}

/// The facts with which a leader decides about an entry that panics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApplyReport {
    /// The last terms that this process has led, and no longer leads.
    pub led_terms: Vec<Term>,
    /// The last entry that it has applied, or may apply unless a leader tells it of a later commit.
    pub reach: Index,
    /// Whether it cannot apply the entry after `reach`.
    pub is_halted: bool,
    /// Whether it has tried that entry only as a follower.
    pub would_retry: bool,
    /// Whether it is halted, and still has the data from before that entry.
    pub could_skip: bool,
    /// The fingerprints of the commands that it could not apply although a leader could.
    pub culprits: Vec<u64>,
}

impl ApplyReport {
    /// The most terms in a report.
    pub const TERMS_MAX: usize = 32;
    /// The most fingerprints in a report.
    pub const CULPRITS_MAX: usize = 32;
}

/// The part of a node's [`Health`] that the other members need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthReport {
    pub not_ready: Option<Problem>,
    pub alarms: Vec<Problem>,
    pub has_quorum: bool,
    pub failures_tolerated: u32,
    /// On a leader, the members that it does not hear from, or that need more than new entries.
    /// They get no read index.
    pub unserved: BTreeSet<NodeId>,
}

impl HealthReport {
    /// Returns `None` if `health` has no readiness.
    pub(crate) fn new(health: Health, raft: &Raft) -> Option<Self> {
        let readiness = health.readiness?;
        let is_unserved = |id: &NodeId| {
            raft.peer(*id).is_some_and(|peer| {
                !peer.active || matches!(peer.state, ProgressState::Snapshot | ProgressState::Lost)
            })
        };
        Some(Self {
            not_ready: readiness.not_ready.map(Problem::from),
            alarms: health.alarms.into_iter().map(Problem::from).collect(),
            has_quorum: readiness.quorum,
            failures_tolerated: readiness.failures_tolerated,
            unserved: raft.configuration().members().into_iter().filter(is_unserved).collect(),
        })
    }

    /// Returns the code of the reason why the node is not ready.
    pub(crate) fn code(&self) -> Option<&str> {
        self.not_ready.as_ref().map(|reason| reason.code.as_str())
    }
}

/// The result of asking a peer for its report.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly every value is a report")]
pub enum Polled {
    /// It answered.
    Report(Report),
    /// Its address has no report service. It runs the first release, or another program is there.
    NoReport,
    /// It did not answer.
    Unreachable,
}

/// The digest of a keyspace after one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The last command entry that was applied.
    pub index: Index,
    /// See [`View::digest`].
    pub digest: u128,
}

impl Checkpoint {
    /// The number of checkpoints that a replica keeps and reports.
    pub const KEPT: usize = 4;

    /// Hashes a view. Takes time in proportion to its size.
    #[must_use]
    pub fn of(view: View) -> Self {
        Self { index: view.applied(), digest: view.into_digest() }
    }
}
