//! Suspends a conversation for a reload, and continues it in the proxy's next program.
//!
//! For the client a reload is a move: its stream ends, and a new one restores the session and
//! settles the request in doubt. Only the state in between is stored.

use raftkv_storage::keyspace::dedup::DedupId;
use serde::{Deserialize, Serialize};

use super::{Conversation, Ending, Held, Input, Phase, Request};
use crate::queue::Kind;
use crate::session::Session;
use crate::values::strings;

/// A reload waits this long for a request in flight, which then needs no log entry to settle it.
const REQUEST_WAIT_MS: u64 = 250;
/// It waits this long for a request or a reply whose interruption would close the connection. The
/// other clients wait meanwhile, so it is well below their timeouts.
const OBSTACLE_WAIT_MS: u64 = 750;

/// A conversation without a stream. The next release must be able to read it, with all its parts.
#[derive(Debug, Serialize, Deserialize)]
pub struct Suspended {
    output: Vec<u8>,
    commands: Vec<Vec<u8>>,
    in_doubt: Option<InDoubt>,
    session: Session,
    last_id: DedupId,
    input: Input,
    served_streams: u64,
    is_unreachable: bool,
    may_be_gone: bool,
    is_cut: bool,
    has_ended: bool,
    first_sent_ms: Option<u64>,
    failing_ms: Option<u64>,
    waiting_ms: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
struct InDoubt {
    id: DedupId,
    commands: usize,
    delivered: usize,
    is_held: bool,
}

impl Conversation {
    /// Begins no further request, so that the conversation soon [may be
    /// suspended](Conversation::may_suspend).
    pub fn prepare_to_suspend(&mut self, now_ms: u64) {
        self.suspending_ms.get_or_insert(now_ms);
    }

    #[must_use]
    pub fn may_suspend(&self, now_ms: u64) -> bool {
        self.suspend_at_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    pub(super) fn suspend_at_ms(&self) -> Option<u64> {
        let since_ms = self.suspending_ms?;
        let is_short = |it: &Request| it.group.whole.kind != Kind::Waiting && self.is_up();
        Some(match self.request.as_ref() {
            _ if self.ending.is_some() => since_ms,
            _ if self.passing_obstacle().is_some() => since_ms + OBSTACLE_WAIT_MS,
            Some(request) if is_short(request) => since_ms + REQUEST_WAIT_MS,
            _ => since_ms,
        })
    }

    /// Takes the state out. The caller must close the stream. [`Conversation::ending`] then tells
    /// whether the client could not be moved, and only gets the rest of its output.
    pub fn suspend(&mut self, now_ms: u64) -> Suspended {
        self.disconnect(now_ms);
        let in_doubt = self.request.as_ref().and_then(|request| {
            let Request { id, group, delivered, held, .. } = request;
            let (commands, is_held) = (group.commands, held.is_some());
            Some(InDoubt { id: (*id)?, commands, delivered: *delivered, is_held })
        });
        Suspended {
            output: std::mem::take(&mut self.to_client).into(),
            commands: self.queue.first(usize::MAX).map(|(_, encoded)| encoded.to_vec()).collect(),
            in_doubt,
            session: std::mem::take(&mut self.session),
            last_id: self.last_id,
            input: self.input,
            served_streams: self.served_streams,
            is_unreachable: self.is_unreachable,
            may_be_gone: self.may_be_gone,
            is_cut: self.is_cut,
            has_ended: self.ending.is_some(),
            first_sent_ms: self.first_sent_ms,
            failing_ms: self.failing_ms,
            waiting_ms: self.waiting_ms,
        }
    }

    /// Continues a suspended conversation. The clock must not have gone back since.
    #[must_use]
    pub fn resume(old: Suspended, timeout_ms: u64, now_ms: u64) -> Self {
        let mut new = Self {
            to_client: old.output[..].into(),
            session: old.session,
            input: old.input,
            served_streams: old.served_streams,
            is_unreachable: old.is_unreachable,
            may_be_gone: old.may_be_gone,
            is_cut: old.is_cut,
            ending: old.has_ended.then_some(Ending::Closed),
            first_sent_ms: old.first_sent_ms,
            // The reload itself must not use up a short timeout.
            failing_ms: old.failing_ms.map(|it| it.max(now_ms.saturating_sub(timeout_ms / 2))),
            waiting_ms: old.waiting_ms,
            ..Self::new(old.last_id, timeout_ms, now_ms)
        };
        for encoded in &old.commands {
            new.queue.push(encoded, &Vec::from_iter(strings(encoded)));
        }
        let Some(InDoubt { id, commands, delivered, is_held }) = old.in_doubt else { return new };
        match new.queue.group(commands).filter(|group| group.commands == commands) {
            Some(group) => {
                let (id, phase, held) = (Some(id), Phase::InDoubt, is_held.then(Held::default));
                new.request = Some(Request {
                    group,
                    id,
                    phase,
                    sent_ms: now_ms,
                    held,
                    delivered,
                    repeats: 0,
                });
            }
            None => new.end(Ending::Broken("this release cannot settle its request in flight")),
        }
        new
    }
}
