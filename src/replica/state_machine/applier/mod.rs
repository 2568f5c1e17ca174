//! Applier: applies committed entries to the keyspace, in log order.
//!
//! Cheap entries are applied on the event loop, within a budget per iteration. An expensive entry
//! is offloaded to a worker thread together with the keyspace. Raft keeps running meanwhile, and
//! later entries queue up:
//!
//! ```text
//!  iteration   committed 5 6 7    5 is applied; 6 is expensive and leaves as Work; 7 is queued
//!  iterations  committed 8 …      heartbeats, elections and replication continue; 8 is queued
//!  finish                         the keyspace returns with 6 applied
//!  iteration   committed …        7, 8 and later entries are applied
//! ```
//!
//! Until `finish`, reads and snapshots see the state before entry 6. A snapshot from the leader is
//! installed at once, and the keyspace that the worker returns is then discarded.
//!
//! An entry that panics stays at the front of the queue, and the applier [halts](halt).

mod audit;
mod budget;
mod entry;
mod fork;
mod halt;
mod halting;
mod key_counts;
mod origins;

use std::collections::VecDeque;
use std::sync::Arc;

use raftkv_raft::{Raft, Write};
use raftkv_storage::keyspace::acl::{Users, users_after};
use raftkv_storage::keyspace::cache::KeyId;
use raftkv_storage::keyspace::changes::{Change, Changes, NOBODY, Span};
use raftkv_storage::keyspace::command::{Reads, decode};
use raftkv_storage::keyspace::containment::Skips;
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::pubsub::{Audience, Message, Messages};
use raftkv_storage::keyspace::waits::BlockedCall;
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, Lookups};
use raftkv_storage::types::{Entry, Index, Payload, SnapshotMeta, Term};

use super::build_window::step_elements;
use super::outbox::Outbox;
use crate::limits::Limits;

use audit::Audit;
use budget::Budget;
use key_counts::KeyCounter;
use origins::ForwardedOrigins;

pub(super) use audit::audited_requester;
pub use audit::{AuditEvent, FlushEvent, Requester};
pub(super) use entry::{Applied, Part, PendingWrite};
pub use entry::{Done, Work};
pub(super) use fork::Fork;
pub(super) use halt::{Containment, Halt, Stage};
pub use halt::{Reload, ReloadError, Reloaded};
pub(super) use halting::{Guarded, Situation};
pub use key_counts::KeyCounts;

/// The keyspace, its apply queue, and the records of what was applied.
#[derive(Debug)]
pub(crate) struct Applier {
    keyspace: Keyspace,
    pub(super) fork: Option<Fork>,
    /// The entry that a worker thread is applying.
    offloaded: Option<Entry>,
    /// The last skip entry that the worker takes into account, or zero.
    offloaded_skip: Index,
    pub(super) containment: Containment,
    /// Committed entries that wait for the worker or for the next iteration.
    backlog: VecDeque<Entry>,
    /// A received snapshot, until Raft decides in this iteration whether to install it.
    staged: Option<Box<(SnapshotMeta, Keyspace)>>,
    /// Whether the replica's caller wants the changed keys.
    is_observed: bool,
    /// The changes that were taken from the keyspace in this iteration, and their entries.
    changes: Vec<Change>,
    spans: Vec<Span>,
    /// The messages that were collected when the worker finished, for the next iteration.
    messages: Messages,
    /// See [`Effects::publishers`](super::Effects::publishers).
    pub(super) publishers: Vec<(Index, usize)>,
    /// The messages for other shards, with the term of their entry.
    relayed: Vec<(Term, Message)>,
    forwarded_origins: ForwardedOrigins,
    /// The highest feature level in the entries that are known to precede the next proposal.
    logged_level: FeatureLevel,
    budget: Budget,
    key_counter: KeyCounter,
    pub(super) audit: Audit,
}

impl Applier {
    /// `skips` are those of the log in memory.
    pub(super) fn new(keyspace: Keyspace, skips: Skips, raft: &Raft) -> Self {
        let containment = Containment::new(skips, raft.applied());
        Self {
            keyspace,
            fork: None,
            offloaded: None,
            offloaded_skip: 0,
            containment,
            backlog: VecDeque::new(),
            staged: None,
            is_observed: false,
            changes: Vec::new(),
            spans: Vec::new(),
            messages: Messages::default(),
            publishers: Vec::new(),
            relayed: Vec::new(),
            forwarded_origins: ForwardedOrigins::default(),
            logged_level: FeatureLevel::V1,
            budget: Budget::default(),
            key_counter: KeyCounter::new(raft.last().index),
            audit: Audit::new(raft),
        }
    }

    pub(super) fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Returns the keyspace, for changes to its local state.
    pub(super) fn keyspace_mut(&mut self) -> &mut Keyspace {
        &mut self.keyspace
    }

    /// Returns the last index that the keyspace reflects.
    pub(super) fn applied(&self, raft: &Raft) -> Index {
        let next = self.offloaded.as_ref().or(self.backlog.front());
        next.map_or(raft.applied(), |entry| entry.id.index - 1)
    }

    pub(super) fn backlog_len(&self) -> usize {
        self.backlog.len()
    }

    /// Returns the time between the timestamps of the first and the last queued entry.
    pub(super) fn backlog_ms(&self) -> u64 {
        let mut times = self.backlog.iter().filter_map(|entry| match &entry.payload {
            Payload::Command(payload) => Some(decode(payload).ok()?.0.time_ms),
            Payload::Noop | Payload::Configuration(_) => None,
        });
        times.next().zip(times.next_back()).map_or(0, |(first, last)| last.saturating_sub(first))
    }

    /// Returns the log entries that the keyspace does not reflect, an offloaded one included.
    pub(super) fn unapplied<'a>(&'a self, raft: &'a Raft) -> impl Iterator<Item = &'a Entry> {
        self.offloaded.iter().chain(&self.backlog).chain(raft.unapplied())
    }

    pub(super) fn users(&self) -> &Users {
        &self.keyspace.cluster().users
    }

    /// Returns the users after all entries of the log, if the unapplied ones change them.
    pub(super) fn logged_users(&self, raft: &Raft) -> Option<Users> {
        let payloads = self.unapplied(raft).filter_map(|entry| match &entry.payload {
            Payload::Command(payload) => Some(&payload[..]),
            Payload::Noop | Payload::Configuration(_) => None,
        });
        users_after(self.users(), payloads)
    }

    /// Returns the feature level at which an entry that is proposed now will be applied.
    pub(super) fn proposal_level(&self) -> FeatureLevel {
        self.keyspace.cluster().level.max(self.logged_level)
    }

    /// Returns whether the applied feature level is too low to serve clients.
    #[inline]
    pub(super) fn has_old_level(&self) -> bool {
        self.keyspace.cluster().level < FeatureLevel::PREVIOUS
    }

    /// Records an unapplied upgrade. A follower does so too, while the entry is offloaded.
    pub(super) fn note_upgrade(&mut self, level: FeatureLevel) {
        self.logged_level = self.logged_level.max(level);
    }

    /// Forgets the unapplied upgrades, which may be overwritten after a change of leadership.
    pub(super) fn forget_upgrades(&mut self) {
        self.logged_level = FeatureLevel::V1;
    }

    pub(super) fn is_offloaded(&self) -> bool {
        self.offloaded.is_some()
    }

    /// Returns whether an entry is queued, no worker has the keyspace, and no panic is unresolved.
    pub(super) fn can_apply(&self) -> bool {
        !self.is_offloaded() && !self.backlog.is_empty() && !self.awaits_resolution()
    }

    pub(super) fn enqueue(&mut self, committed: Vec<Entry>) {
        if self.backlog.is_empty() {
            self.backlog = committed.into();
        } else {
            self.backlog.extend(committed);
        }
    }

    pub(super) fn reset_budget(&mut self) {
        self.budget = Budget::default();
    }

    /// Takes the next entry for this iteration. The caller must apply or offload it.
    pub(super) fn next_entry(&mut self, limits: &Limits) -> Option<Entry> {
        let may_apply = self.budget.allows_entry(limits) && !self.is_offloaded();
        if may_apply { self.backlog.pop_front() } else { None }
    }

    /// Returns whether this iteration may run more reads.
    pub(super) fn has_read_budget(&self, limits: &Limits) -> bool {
        self.budget.allows_read(limits)
    }

    /// Charges reads to the budget. Returns false if they are too expensive for the event loop.
    /// `call` is their blocking command, if any.
    pub(super) fn admit_reads(
        &mut self,
        reads: &Reads,
        call: Option<&BlockedCall>,
        limits: &Limits,
    ) -> bool {
        self.budget.charge_reads(reads, call, &self.keyspace, limits)
    }

    /// Counts visited elements toward the reads of this iteration.
    pub(super) fn charge_read(&mut self, cost: usize) {
        self.budget.charge_read(cost);
    }

    /// Applies an entry and takes its `write`, unless it is too expensive for the event loop. After
    /// a panic, the keys are gone, and the caller must [halt](Applier::halt).
    #[inline(always)]
    pub(super) fn apply(
        &mut self,
        entry: &Entry,
        write: &mut Option<PendingWrite>,
        clock_ms: u64,
        limits: &Limits,
    ) -> Result<Option<Applied>, Stage> {
        self.fork.take_if(|fork| !fork.reflects(entry.id));
        self.keyspace.changes().attribute(write.as_ref().map_or(NOBODY, |it| it.origin));
        if self.is_observed {
            attribute(self.keyspace.changes(), entry, write.as_ref(), &self.forwarded_origins);
        }
        let cost_max = Some(limits.entries_on_loop());
        let apply = |keyspace: &mut _| entry::apply(keyspace, entry, write, clock_ms, cost_max);
        let applied = self.keyspace.contain(&entry.payload, apply).map_err(|panic| {
            // If the reload fails, only the command's next panic, on a copy, can be diagnosed.
            self.containment.suspect(panic.command());
            Stage::Unloaded(0)
        })?;
        let Some(applied) = applied else { return Ok(None) };
        self.budget.charge_entry(entry, applied.cost);
        if applied.cost >= step_elements(limits) && self.keyspace.is_building_index() {
            self.budget.exhaust_entries(limits);
        }
        Ok(Some(applied))
    }

    /// Adds an applied entry to the audit events, the key statistics and the relayed messages.
    pub(super) fn record(
        &mut self,
        applied: &mut Applied,
        leader_term: Option<Term>,
        outbox: &mut Outbox,
    ) {
        if let Some(unused) = self.audit.note_applied(applied.entry, applied.audited.take()) {
            outbox.discard(unused);
        }
        self.key_counter.add_entry(applied, leader_term);
        let messages = self.messages.list.len() + self.keyspace.messages().count();
        if messages > self.publishers.last().map_or(0, |(_, end)| *end) {
            self.publishers.push((applied.entry.index, messages));
        }
        // Only the leader of the entry's term relays, and a restart ends its term: no duplicates.
        if let Some(messages) = self.keyspace.messages().take_relayed()
            && leader_term == Some(applied.entry.term)
        {
            self.relayed.extend(messages.into_iter().map(|it| (applied.entry.term, it)));
        }
    }

    pub(super) fn add_lookups(&mut self, lookups: Lookups) {
        self.key_counter.add_lookups(lookups);
    }

    pub(super) fn set_forwarded_origin(&mut self, id: DedupId, origin: u64) {
        self.forwarded_origins.insert(id, origin, self.is_observed);
    }

    /// Packs an entry and the keyspace for a worker thread. A read-only copy stays here.
    /// `resolved` replaces the entry if a skip has changed it.
    pub(super) fn offload(
        &mut self,
        entry: Entry,
        resolved: Option<Entry>,
        write: Option<PendingWrite>,
        clock_ms: u64,
    ) -> Work {
        self.fork.take_if(|fork| !fork.reflects(entry.id));
        self.offloaded_skip = self.containment.last_skip_of(entry.id.index);
        self.offloaded = Some(entry.clone());
        let entry = resolved.unwrap_or(entry);
        let mut keyspace = self.keyspace.offload();
        attribute(keyspace.changes(), &entry, write.as_ref(), &self.forwarded_origins);
        Work { entry, write, clock_ms, keyspace }
    }

    /// Takes the keyspace back from the worker, unless a snapshot has replaced it.
    fn take_back(
        &mut self,
        applied: Applied,
        mut keyspace: Keyspace,
        outbox: &mut Outbox,
    ) -> Applied {
        if self.offloaded.take_if(|entry| entry.id == applied.entry).is_some() {
            std::mem::swap(&mut self.keyspace, &mut keyspace);
            self.keyspace.feed().prepend(keyspace.feed());
            keyspace.messages().drain_into(&mut self.messages);
            self.changes.append(&mut keyspace.changes().take());
        } else {
            // The entry's clients saw the old keyspace, and may have missed the snapshot's changes.
            self.mark_all_changed();
        }
        outbox.discard(Box::new(keyspace));
        applied
    }

    /// Holds a received snapshot until it is installed or discarded.
    pub(super) fn stage_snapshot(
        &mut self,
        meta: SnapshotMeta,
        keyspace: Keyspace,
        outbox: &mut Outbox,
    ) {
        self.discard_staged(outbox);
        self.staged = Some(Box::new((meta, keyspace)));
    }

    /// Installs the staged snapshot if Raft has accepted it. Otherwise only a halt has a use for
    /// it. `applied` is the last index that the keyspace reflected before this iteration.
    pub(super) fn observe(
        &mut self,
        write: &Write,
        applied: Index,
        raft: &Raft,
        outbox: &mut Outbox,
    ) {
        match &write.snapshot {
            Some(meta) => self.install_staged(meta, outbox),
            None if self.containment.halt.is_none() => self.discard_staged(outbox),
            None => {}
        }
        let applied = write.snapshot.as_ref().map_or(applied, |meta| meta.last.index);
        self.containment.observe(&write.entries, applied, raft);
        self.audit.follow_recovery(raft);
    }

    /// Replaces the keyspace and all queued entries by the staged snapshot.
    fn install_staged(&mut self, meta: &SnapshotMeta, outbox: &mut Outbox) {
        let (staged, keyspace) = *self.staged.take().expect("an installed snapshot must be staged");
        assert!(staged == *meta, "the installed snapshot must be the staged one");
        self.backlog.clear();
        self.containment.skips.truncate(0);
        (self.containment.halt, self.containment.late_skip) = (None, None);
        self.replace_keyspace(keyspace, outbox);
    }

    /// Continues with a keyspace that the published changes, events and messages do not lead to.
    fn replace_keyspace(&mut self, keyspace: Keyspace, outbox: &mut Outbox) {
        (self.offloaded, self.fork) = (None, None);
        let mut old = std::mem::replace(&mut self.keyspace, keyspace);
        self.keyspace.record_feed(old.feed().capacity());
        std::mem::swap(self.keyspace.changes(), old.changes());
        self.keyspace.changes().reset();
        std::mem::swap(self.keyspace.messages(), old.messages());
        self.keyspace.messages().note_gap();
        outbox.discard(Box::new(old));
    }

    fn discard_staged(&mut self, outbox: &mut Outbox) {
        if let Some(staged) = self.staged.take() {
            outbox.discard(staged);
        }
    }

    pub(super) fn set_observed(&mut self, is_observed: bool) {
        self.is_observed = is_observed;
    }

    /// Records this iteration's changed keys only if an observer or a blocked client needs them.
    pub(super) fn record_changes(&mut self, has_blocked_clients: bool) {
        self.keyspace.changes().set_enabled(self.is_observed || has_blocked_clients);
    }

    fn mark_all_changed(&mut self) {
        self.keyspace.changes().note_all();
    }

    /// Assigns the changes since the last call to the last applied entry, if they are observed.
    #[inline]
    pub(super) fn end_span(&mut self, raft: &Raft) {
        if self.is_observed {
            let index = self.applied(raft);
            let span = self.keyspace.changes().drain_into(&mut self.changes, index);
            if span.end > self.spans.last().map_or(0, |last| last.end) {
                self.spans.push(span);
            }
        }
    }

    #[inline]
    pub(super) fn take_spans(&mut self) -> Vec<Span> {
        std::mem::take(&mut self.spans)
    }

    #[inline]
    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        let mut latest = self.keyspace.changes().take();
        if self.changes.is_empty() {
            return latest;
        }
        self.changes.append(&mut latest);
        std::mem::take(&mut self.changes)
    }

    pub(super) fn set_audience(&mut self, audience: Arc<dyn Audience>) {
        self.keyspace.messages().set_audience(audience);
    }

    pub(crate) fn take_messages(&mut self) -> Messages {
        self.keyspace.messages().drain_into(&mut self.messages);
        std::mem::take(&mut self.messages)
    }

    pub(super) fn take_relayed(&mut self) -> Vec<(Term, Message)> {
        std::mem::take(&mut self.relayed)
    }

    pub(crate) fn take_key_counts(&mut self) -> KeyCounts {
        self.key_counter.take()
    }

    /// Takes the cache keys that clients have read; `None` while a worker has the keyspace.
    pub(super) fn take_cache_reads(&mut self) -> Option<Vec<KeyId>> {
        if self.is_offloaded() { None } else { self.keyspace.take_cache_reads() }
    }

    /// Moves large deleted values to the outbox.
    pub(super) fn collect_garbage(&mut self, outbox: &mut Outbox) {
        while let Some(unlinked) = self.keyspace.take_garbage() {
            outbox.discard(unlinked);
        }
    }
}

/// Attributes the changes of each request in an entry to the client of this node that has sent it.
fn attribute(
    changes: &mut Changes,
    entry: &Entry,
    write: Option<&PendingWrite>,
    forwarded: &ForwardedOrigins,
) {
    let origin_of = |id| forwarded.get(id);
    if let Some(write) = write {
        let later = write.parts.iter().map(|part| part.origin);
        changes.attribute_parts([write.origin].into_iter().chain(later));
    } else if let Payload::Command(payload) = &entry.payload
        && let Ok((_, commands)) = decode(payload)
    {
        changes.attribute_parts(
            commands.dedup_ids().map(|id| id.and_then(origin_of).unwrap_or(NOBODY)),
        );
    }
}
