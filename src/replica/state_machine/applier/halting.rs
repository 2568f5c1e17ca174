//! The applier's transitions into and out of a [halt](super::halt), and its use of skip entries.

use raftkv_raft::{Envelope, Raft};
use raftkv_storage::keyspace::containment::Diagnosis;
use raftkv_storage::types::{Entry, EntryId, Index, Payload, Term};

use super::Applier;
use super::entry::{Applied, Done, Panicked, PendingWrite};
use super::halt::{Failure, Halt, Reload, Reloaded, Stage};
use crate::state_machine::outbox::Outbox;

/// The parts of the replica that the transitions need.
pub(crate) struct Situation<'a> {
    pub(crate) raft: &'a Raft,
    pub(in crate::state_machine) outbox: &'a mut Outbox,
    /// The monotonic time.
    pub(crate) now_ms: u64,
    /// The term in which this node leads, if it does.
    pub(crate) leader_term: Option<Term>,
}

/// How to apply the next entry, given the known panics and skips.
#[derive(Debug, Default)]
pub(crate) struct Guarded {
    /// The entry as the skips have changed it.
    pub(crate) resolved: Option<Entry>,
    /// Whether it must run on a worker's copy.
    pub(crate) needs_copy: bool,
    /// Set if the leader must skip some of its commands without running them.
    pub(crate) refusal: Option<Stage>,
}

impl Applier {
    /// Returns false while the keys are dropped. The keyspace then has only its cluster state.
    #[inline]
    pub(crate) fn has_data(&self) -> bool {
        self.containment.halt.as_ref().is_none_or(|halt| halt.failure().is_some())
    }

    /// Returns whether an entry has panicked, and the skip that follows has not been applied yet.
    #[inline]
    pub(crate) fn is_containing(&self, raft: &Raft) -> bool {
        self.containment.halt.is_some() || self.containment.has_skip_after(self.applied(raft))
    }

    /// Returns the last applied index at which a snapshot or an archive may end.
    pub(crate) fn settled(&self, raft: &Raft) -> Index {
        self.containment.skips.outside_ranges(self.applied(raft))
    }

    /// Keeps a follower from applying a part of a skip's range before it has the skip entry.
    #[inline]
    pub(crate) fn keep_commits_outside_skips(&self, messages: &mut [Envelope], raft: &Raft) {
        let skips = &self.containment.skips;
        for envelope in messages.iter_mut().filter(|_| !skips.is_empty()) {
            raft.lower_commit(&mut envelope.message, |index| skips.outside_ranges(index));
        }
    }

    /// Returns whether the next entry waits for the end of a halt, or for a skip entry to commit.
    #[inline]
    pub(super) fn awaits_resolution(&self) -> bool {
        let Self { containment, backlog, .. } = self;
        let awaits_commit = |(next, last): (&Entry, &Entry)| {
            containment.last_skip_of(next.id.index) > last.id.index
        };
        containment.halt.is_some()
            || containment.late_skip.is_some()
            || !containment.skips.is_empty()
                && backlog.front().zip(backlog.back()).is_some_and(awaits_commit)
    }

    /// Prepares the next entry and its `write`.
    #[inline]
    pub(crate) fn guard(
        &mut self,
        entry: &Entry,
        write: &mut Option<PendingWrite>,
        node: &Situation<'_>,
    ) -> Guarded {
        match self.containment.is_idle(entry.id.index) {
            true => Guarded::default(),
            false => self.examine(entry, write, node),
        }
    }

    #[inline(never)]
    fn examine(
        &mut self,
        entry: &Entry,
        write: &mut Option<PendingWrite>,
        node: &Situation<'_>,
    ) -> Guarded {
        let resolved = self.containment.skips.resolve(entry).map(|resolved| {
            self.fork = None;
            write.iter_mut().filter(|_| resolved.has_lost_effects).for_each(|it| it.lose_effects());
            resolved.entry
        });
        let (entry, refused) = (resolved.as_ref().unwrap_or(entry), &self.containment.refused);
        // In its own term, a leader can always prove that no other node has applied the entry.
        let may_refuse = !refused.is_empty() && node.leader_term == Some(entry.id.term);
        let refusal = match &entry.payload {
            Payload::Command(payload) if may_refuse => Diagnosis::of_known(
                (entry.id.index, payload),
                write.as_ref().map(|it| it.is_transaction),
                |it| refused.contains(&it.call) || refused.contains(&it.key),
            ),
            _ => None,
        };
        let last_skip = self.containment.last_skip_of(entry.id.index);
        let refusal = refusal.map(|diagnosis| failed(diagnosis, last_skip, node));
        Guarded { needs_copy: self.containment.needs_copy(entry), resolved, refusal }
    }

    /// Returns an entry to the front of the queue, and halts before it.
    #[cold]
    pub(crate) fn halt(&mut self, entry: Entry, stage: Stage, node: &mut Situation<'_>) {
        if matches!(stage, Stage::Unloaded(_)) {
            self.containment.retried = entry.id.index;
        }
        self.containment.begin(entry.id.index, stage, node.now_ms);
        self.backlog.push_front(entry);
        self.fork = None;
        node.outbox.request_iteration();
    }

    /// Takes the result of the worker. If the entry is not applied, returns its write, which is
    /// pending again.
    pub(crate) fn finish_offloaded(
        &mut self,
        Done { entry: id, result, keyspace }: Done,
        node: &mut Situation<'_>,
    ) -> Result<Applied, Option<Box<PendingWrite>>> {
        let is_current = self.offloaded.as_ref().is_some_and(|entry| entry.id == id);
        let has_new_skip = self.containment.last_skip_of(id.index) > self.offloaded_skip;
        let (write, diagnosis) = match result {
            Ok(applied) if is_current && has_new_skip => (applied.write, None),
            Ok(applied) => return Ok(self.take_back(applied, keyspace, node.outbox)),
            Err(Panicked { write, diagnosis }) => (write, Some(diagnosis)),
        };
        node.outbox.discard(Box::new(keyspace));
        match (self.offloaded.take_if(|_| is_current), diagnosis) {
            (Some(entry), Some(diagnosis)) => {
                self.containment.suspect(diagnosis.culprits.iter().map(|it| it.spec.id));
                self.containment.retried = 0;
                self.halt(entry, failed(diagnosis, self.offloaded_skip, node), node);
            }
            (Some(entry), None) => self.backlog.push_front(entry),
            (None, _) => {}
        }
        Err(write.map(Box::new))
    }

    /// Ends a halt if the log or a snapshot allows it, or begins one for a late skip. Returns
    /// whether a snapshot has replaced queued entries. All committed entries must be queued.
    #[inline]
    pub(crate) fn resolve_halt(&mut self, node: &mut Situation<'_>) -> bool {
        let Self { containment, .. } = self;
        (containment.halt.is_some() || containment.late_skip.is_some()) && self.advance_halt(node)
    }

    #[cold]
    fn advance_halt(&mut self, node: &mut Situation<'_>) -> bool {
        let is_adopted = self.adopt_staged(node);
        let (raft, now_ms) = (node.raft, node.now_ms);
        if self.containment.halt.as_ref().is_some_and(|halt| self.may_retry(halt, node)) {
            self.containment.retried = self.applied(raft) + 1;
            self.containment.halt = None;
        }
        // The keys hold writes that the cluster has agreed to skip.
        if self.has_data()
            && !self.is_offloaded()
            && self.containment.late_skip.take_if(|late| *late <= raft.applied()).is_some()
        {
            self.keyspace.drop_keys();
            self.keyspace.messages().note_gap();
            self.keyspace.revoke_feed();
            self.fork = None;
            self.containment.begin(self.applied(raft) + 1, Stage::Unloaded(0), now_ms);
        }
        is_adopted
    }

    /// A failed entry runs again with a committed skip, or once in each term that this node leads.
    ///
    /// Another leader may have relied on this node's report that it will not apply the entry. A
    /// commit in this node's own term shows that such a leader's skip is in this log, or is lost.
    fn may_retry(&self, halt: &Halt, node: &Situation<'_>) -> bool {
        let (Some(failure), raft) = (halt.failure(), node.raft) else { return false };
        if self.containment.has_untried_skip(halt) {
            return self.containment.last_skip_of(halt.index) <= raft.applied();
        }
        node.leader_term.is_some_and(|term| {
            failure.leader_term != Some(term) && raft.term_at(raft.applied()) == Some(term)
        })
    }

    /// Continues from the staged snapshot, if it covers the entry of the halt. The log stays.
    fn adopt_staged(&mut self, node: &mut Situation<'_>) -> bool {
        let Some(staged) = self.staged.take() else { return false };
        let (last, next) = (staged.0.last, self.applied(node.raft) + 1);
        let is_committed = self.backlog.iter().any(|entry| entry.id == last);
        if last.index < next || !is_committed || self.containment.halt.is_none() {
            node.outbox.discard(staged);
            return false;
        }
        self.backlog.retain(|entry| entry.id.index > last.index);
        self.containment.end_with_snapshot(last.index, node.now_ms);
        self.containment.adopted = last.index;
        self.replace_keyspace(staged.1, node.outbox);
        true
    }

    /// Starts the reload of dropped keys, once this node's disk has all applied entries.
    #[inline]
    pub(crate) fn start_reload(&mut self, node: &Situation<'_>) -> Option<Box<Reload>> {
        let (halt, raft) = (self.containment.halt.as_mut()?, node.raft);
        let index = halt.index - 1;
        let is_due = matches!(halt.stage, Stage::Unloaded(ms) if ms <= node.now_ms);
        if !is_due || raft.persisted_index() < index {
            return None;
        }
        halt.stage = Stage::Loading;
        let term = raft.term_at(index).expect("the last applied entry must be in memory");
        let mut skips = self.containment.skips.clone();
        skips.truncate(raft.applied() + 1);
        Some(Box::new(Reload { through: EntryId { term, index }, skips }))
    }

    pub(crate) fn finish_reload(&mut self, reloaded: Reloaded, node: &mut Situation<'_>) {
        match self.containment.finish_reload(reloaded, node.now_ms) {
            Ok(keyspace) => {
                node.outbox.discard(self.keyspace.replace_data(keyspace));
                // A client may have blocked on a key while it was missing.
                self.mark_all_changed();
            }
            Err(unused) => unused.into_iter().for_each(|it| node.outbox.discard(it)),
        }
    }
}

fn failed(diagnosis: Diagnosis, last_skip: Index, node: &Situation<'_>) -> Stage {
    Stage::Failed(Box::new(Failure { diagnosis, leader_term: node.leader_term, last_skip }))
}
