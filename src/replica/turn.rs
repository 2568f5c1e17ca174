//! A turn: what the core has decided, and what comes of applying what is committed.

use raftkv_storage::keyspace::Garbage;
use raftkv_storage::keyspace::changes::Change;

use super::{HeavyReads, Outcome, Replica, RequestId, Work};
use crate::raft::{Envelope, Ready, Role, Write};

/// What a turn has brought about, to be carried out in the order of [`Ready`](crate::raft::Ready).
#[derive(Debug, Default)]
pub struct Turn {
    /// To be sent at once.
    pub messages: Vec<Envelope>,
    /// To be made durable.
    pub write: Write,
    /// To be sent when `write` and all writes before it are durable. One that is addressed to this
    /// server itself is stepped back into the replica then.
    pub promises: Vec<Envelope>,
    /// Requests that found nothing, and wait from now on ([`Replica::wait`]).
    pub begun: Vec<RequestId>,
    /// Requests that ended.
    pub outcomes: Vec<(RequestId, Outcome)>,
    /// Reads that are confirmed and may take long: to be carried out on their view, away from the
    /// loop.
    pub heavy: Vec<HeavyReads>,
    /// An entry that takes long to apply: to be carried out away from the loop, and given back
    /// ([`Replica::finish`]).
    pub work: Option<Work>,
    /// Which keys have changed, if somebody wants to know: before `outcomes` are told.
    pub changes: Vec<Change>,
    /// Large structures nobody needs any more, to be dropped away from the loop.
    pub garbage: Vec<Garbage>,
}

impl Replica {
    /// Takes the effects of all events since the last turn. `now_us` reads the clock of
    /// [`Replica::set_now`].
    pub fn turn(&mut self, now_us: impl FnOnce() -> u64) -> Turn {
        let ready = self.begin_turn();
        self.end_turn(ready, now_us)
    }

    /// Begins a turn. What is to be sent and written may be taken out of what the core has decided
    /// and be on its way while [`Replica::end_turn`] does the rest.
    pub fn begin_turn(&mut self) -> Ready {
        self.keyspace.changes().want(self.tells_changes || !self.waiters.is_empty());
        if self.raft.role() == Role::Leader {
            self.note_leadership();
        }
        self.decide_admin_requests();
        self.replicate_maxmemory();
        self.move_time();
        self.try_again();
        self.has_more = false;
        self.walked = 0;
        let ready = self.raft.ready();
        if let Some(meta) = &ready.write.snapshot {
            self.restore(meta);
        }
        self.discard_incoming();
        ready
    }

    /// Ends a turn: applies what is committed, and answers.
    pub fn end_turn(&mut self, ready: Ready, now_us: impl FnOnce() -> u64) -> Turn {
        let work = self.apply_committed(ready.committed);
        // A new leader may have entries of the last one still to apply, stamped by a clock that was
        // ahead of its own.
        self.clock.catch_up(self.keyspace.time_ms(), self.applied());
        self.answer_reads(&ready.reads);
        self.refuse_reads(&ready.refused);
        self.answer_on_lease(&ready.leased, now_us);
        self.note_leadership();
        self.changes.append(&mut self.keyspace.changes().take());
        let changes = std::mem::take(&mut self.changes);
        self.waiters.note(&changes);
        self.settle_waiters();
        if self.leads.is_none() {
            // An attempt may have ended in the turn in which leadership was lost.
            self.end_waiting();
        }
        while let Some(unlinked) = self.keyspace.take_garbage() {
            self.garbage.push(unlinked);
        }
        Turn {
            messages: ready.messages,
            write: ready.write,
            promises: ready.promises,
            begun: self.waiters.take_begun(),
            outcomes: std::mem::take(&mut self.outcomes),
            heavy: std::mem::take(&mut self.heavy),
            work,
            changes,
            garbage: std::mem::take(&mut self.garbage),
        }
    }
}
