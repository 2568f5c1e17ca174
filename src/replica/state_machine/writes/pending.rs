//! Pending writes: matches applied entries to the requests that proposed them (§8).
//!
//! A request gets replies only from the entry with its own index and term. If another entry is
//! applied at that index, the request is not done. If leadership is lost before the entry is known
//! to be committed, the outcome is unknown.

use std::collections::VecDeque;

use raftkv_raft::Raft;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::outcome::Error;
use raftkv_storage::types::EntryId;

use crate::state_machine::applier::{Applied, Part, PendingWrite};
use crate::state_machine::outbox::{Outbox, not_done};

/// The client requests that this node has proposed and not yet applied.
#[derive(Debug, Default)]
pub(super) struct PendingWrites {
    /// In log order.
    queue: VecDeque<PendingWrite>,
}

impl PendingWrites {
    pub(super) fn push(&mut self, write: PendingWrite) {
        let is_in_order = self.queue.back().is_none_or(|last| last.entry.index < write.entry.index);
        assert!(is_in_order, "pending writes must be in log order");
        self.queue.push_back(write);
    }

    /// Sets the replies of the write that was just proposed, in place of those of its entry.
    /// `served` are those of the blocked clients that were served on the fork.
    pub(super) fn set_replies_of_last(&mut self, replies: Vec<Reply>, served: Vec<Reply>) {
        let write = self.queue.back_mut().expect("a write was just proposed");
        (write.script_replies, write.served_replies) = (Some(replies), served);
    }

    /// Adds a request whose effects are in the entry that was just proposed.
    pub(super) fn add_to_last(&mut self, part: Part) {
        self.queue.back_mut().expect("a write was just proposed").parts.push(part);
    }

    /// Takes the write that proposed a committed entry, if this node has it.
    pub(super) fn take(
        &mut self,
        entry: EntryId,
        raft: &Raft,
        outbox: &mut Outbox,
    ) -> Option<PendingWrite> {
        while let Some(skipped) = self.queue.pop_front_if(|write| write.entry.index < entry.index) {
            // Not expected, since every index is applied. "Unknown" is always a safe answer.
            fail(skipped, &Error::Unknown, outbox);
        }
        let write = self.queue.pop_front_if(|write| write.entry.index == entry.index)?;
        if write.entry == entry {
            return Some(write);
        }
        // Another leader's entry was committed at this index, so ours never will be.
        fail(write, &not_done(raft.leader()), outbox);
        None
    }

    /// Undoes [`PendingWrites::take`].
    pub(super) fn put_back(&mut self, write: PendingWrite) {
        self.queue.push_front(write);
    }

    /// Ends the uncommitted writes as unknown, after a loss of leadership. Committed writes still
    /// get their replies when they are applied.
    pub(super) fn abandon_uncommitted(&mut self, raft: &Raft, outbox: &mut Outbox) {
        let committed = self.queue.partition_point(|write| write.entry.index <= raft.applied());
        for uncommitted in self.queue.split_off(committed) {
            fail(uncommitted, &Error::Unknown, outbox);
        }
    }

    /// Ends all writes as unknown, because a snapshot has replaced the log.
    pub(super) fn abandon_all(&mut self, outbox: &mut Outbox) {
        for write in std::mem::take(&mut self.queue) {
            fail(write, &Error::Unknown, outbox);
        }
    }
}

/// Distributes the replies of an applied entry to its clients.
pub(super) fn complete(applied: Applied, outbox: &mut Outbox) {
    let Applied { write, mut read_replies, mut replies, .. } = applied;
    let Some(write) = write else { return };
    let mut served_replies = write.served_replies;
    if served_replies.is_empty() {
        served_replies = replies.split_off(replies.len() - write.served.len());
    }
    assert_eq!(write.served.len(), served_replies.len(), "each served client needs one reply");
    for (request, reply) in write.served.into_iter().zip(served_replies) {
        outbox.respond(request, Ok(vec![reply]));
    }
    if !read_replies.is_empty() {
        read_replies.extend(replies);
        replies = read_replies;
    }
    let mut respond = |request, replies| {
        if let Some(report) = outbox.report(request) {
            report.set_entry(write.entry.index);
        }
        outbox.respond(request, Ok(replies));
    };
    respond(write.request, write.script_replies.unwrap_or(replies));
    for Part { request, replies, .. } in write.parts {
        respond(request, replies);
    }
}

/// Ends a write, and the blocked clients that it serves, with an error.
fn fail(write: PendingWrite, error: &Error, outbox: &mut Outbox) {
    let parts = write.parts.iter().map(|part| part.request);
    for request in std::iter::once(write.request).chain(write.served).chain(parts) {
        outbox.respond(request, Err(error.clone()));
    }
}
