//! Cancels the pre-vote calls that report an empty log, once that report is outdated.
//!
//! A call can wait for its connection while the peer loses its disk and restarts. The peer would
//! take the report for a current one, and might found a second cluster (`raft/recovery`). So the
//! call is cancelled before this node votes in a later term, or sends or acknowledges an entry.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use raftkv_raft::{Envelope, Message};
use raftkv_storage::types::Term;
use tokio::task::AbortHandle;

use crate::connection::responses::lock;

#[derive(Debug, Default)]
pub(crate) struct EmptyReports {
    /// Each call, with the term that it reports.
    calls: Mutex<Vec<(Term, AbortHandle)>>,
    /// Lets all other messages skip the lock.
    has_calls: AtomicBool,
}

impl EmptyReports {
    /// Returns the sender's term, if the message reports that its log is empty.
    pub(crate) fn reported_term(Envelope { term, message, .. }: &Envelope) -> Option<Term> {
        // A pre-vote names the next term. A bootstrap probe names the highest term, and its
        // sender is in term zero.
        matches!(message, Message::RequestVote { pre: true, last, .. } if last.index == 0)
            .then(|| if *term == Term::MAX { 0 } else { term.saturating_sub(1) })
    }

    pub(crate) fn add(&self, term: Term, call: AbortHandle) {
        let mut calls = lock(&self.calls);
        calls.retain(|(_, call)| !call.is_finished());
        calls.push((term, call));
        self.has_calls.store(true, Ordering::Release);
    }

    /// Cancels the reports that an outgoing message contradicts.
    pub(crate) fn cancel_outdated(&self, Envelope { term, message, .. }: &Envelope) {
        if !self.has_calls.load(Ordering::Acquire) {
            return;
        }
        let is_outdated = |(reported, _): &mut (Term, AbortHandle)| match message {
            Message::RequestVote { pre, .. } | Message::RequestVoteResponse { pre, .. } => {
                !pre && *term > *reported
            }
            // All other messages are from or to a leader, which has entries.
            _ => true,
        };
        let mut calls = lock(&self.calls);
        calls.extract_if(.., is_outdated).for_each(|(_, call)| call.abort());
        self.has_calls.store(!calls.is_empty(), Ordering::Release);
    }
}
