//! The options of a replica, which its caller sets before the first input.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftkv_raft::Replayed;
use raftkv_storage::keyspace::ClusterSettings;
use raftkv_storage::keyspace::pubsub::{Audience, Message};
use raftkv_storage::members::Incarnation;
use raftkv_storage::types::{Index, NodeId, Term};

use super::Replica;
use super::peers::report::Settings;
use super::writes::ScriptControl;
use crate::limits::Limits;
use crate::timeline::{Start, Stored};

impl Replica {
    /// Replaces the default limits.
    #[must_use]
    pub fn with_limits(mut self, limits: Limits) -> Self {
        self.common.limits = limits;
        self
    }

    /// Turns on node reports. The caller must then poll every peer for its [`Replica::report`],
    /// several times a second, and pass each result to [`Input::Polled`](super::Input::Polled).
    /// Also turns on [disk loss detection](raftkv_raft::Raft::with_disk_loss_detection).
    #[must_use]
    pub fn with_settings(mut self, settings: Settings) -> Self {
        self.control.monitor.enable_reports(settings);
        self.common.raft = self.common.raft.with_disk_loss_detection();
        self
    }

    /// Sets this node's flags for the replicated settings, such as the keys that are a cache. They
    /// are replicated once the voters agree.
    #[must_use]
    pub fn with_flags(mut self, flags: ClusterSettings) -> Self {
        self.control.monitor.set_cache_flags(flags);
        self
    }

    /// Restores [`Replica::diverged_at`] from before a restart.
    #[must_use]
    pub fn with_diverged_at(mut self, index: Option<Index>) -> Self {
        self.control.monitor.set_diverged_at(index, &mut self.common.raft);
        self
    }

    /// See [`Raft::with_stored_log`](raftkv_raft::Raft::with_stored_log). The caller must then
    /// perform [`Effects::log_reads`](super::Effects::log_reads).
    #[must_use]
    pub fn with_stored_log(mut self, replayed: Replayed) -> Self {
        self.writes.note_replayed(&replayed);
        // As the leader, this node may send the ranges of these skip entries to a follower.
        replayed.kept.iter().for_each(|entry| _ = self.applier.containment.skips.note(entry));
        self.common.raft = self.common.raft.with_stored_log(replayed);
        self
    }

    /// Makes an empty node listen for an existing cluster before it founds one, and wait until all
    /// other founders are known to be empty.
    #[must_use]
    pub fn with_founding_guard(mut self) -> Self {
        self.control.guard_founding(&mut self.common.raft);
        self
    }

    /// Says whether this node recovers because its directory is a copy. Such a node also votes
    /// again without a leader, once all other voters have reported their logs.
    #[must_use]
    pub fn with_copied_log(mut self, is_copy: bool) -> Self {
        if is_copy {
            self.control.monitor.note_copied_log();
        }
        self
    }

    /// Makes the leader of a new cluster hold requests until these nodes can vote, for at most
    /// 3 s. It needs [`Replica::with_settings`], and has no effect on a node that has data.
    #[must_use]
    pub fn with_founder_wait(mut self, founders: BTreeSet<NodeId>) -> Self {
        self.control.await_founders(founders, &self.common.raft);
        self
    }

    /// Turns on the timeline's guard. The caller must then also poll the peers that it awaits.
    pub fn with_timeline(mut self, start: Start, stored: Stored) -> Self {
        self.control.guard_timeline(start, stored, &self.common.raft, self.applier.keyspace());
        self
    }

    /// Sets the nodes that a restored node waits for. Call it after the timeline is set.
    #[must_use]
    pub fn with_electorate(mut self, electorate: crate::timeline::Electorate) -> Self {
        self.control.timeline.guard.set_electorate(electorate);
        self
    }

    /// Sets the stored incarnation of this node, and lets removed ids join again.
    ///
    /// The caller must then send [`Replica::incarnation`] with every message and report, step only
    /// what [`Replica::admits`], and ignore the reports of lower incarnations than the roster's.
    #[must_use]
    pub fn with_incarnation(mut self, incarnation: Incarnation) -> Self {
        self.control.set_incarnation(incarnation, &mut self.common.raft);
        self
    }

    /// Turns on the bookkeeping for a log archive. After each tick, the caller must then perform
    /// [`Replica::archive_task`], and keep the log above its `log_floor`.
    pub fn enable_archive(&mut self) {
        self.control.archiving = Some(Default::default());
    }

    /// Lets commands such as SCRIPT KILL reach the running script.
    pub fn set_script_control(&mut self, control: Arc<dyn ScriptControl>) {
        self.writes.set_script_control(control);
    }

    /// Sets the subscribers for which pub/sub messages are recorded.
    pub fn set_audience(&mut self, audience: Arc<dyn Audience>) {
        self.applier.set_audience(audience);
    }

    /// Starts recording the messages that this node must relay to other shards.
    pub fn record_relayed(&mut self) {
        self.applier.keyspace_mut().messages().record_relayed();
    }

    /// Takes the messages to relay to other shards, in log order and with their entry's term.
    pub fn take_relayed(&mut self) -> Vec<(Term, Message)> {
        self.applier.take_relayed()
    }

    /// Starts recording the change feed; see `Keyspace::record_feed`.
    pub fn record_feed(&mut self, capacity: usize) {
        self.applier.keyspace_mut().record_feed(capacity);
    }
}
