//! Logs why an election began, why a vote was refused, and why a leader stepped down.
//!
//! An isolated node repeats its pre-vote about twice a second, and so do the refusals across a
//! one-way partition. Within a term, a line with the same peer and reason is therefore logged once
//! a minute, with the number of repeats.

use std::mem::{Discriminant, discriminant};
use std::time::Duration;

use raftkv_raft::{ElectionEvent, Refusal};
use raftkv_storage::types::{NodeId, Term};
use tokio::time::Instant;
use tracing::{info, warn};

const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// The most different lines per term. Any server can ask for a vote, so they need a limit.
const SUBJECTS_MAX: usize = 128;

/// The key by which repeated log lines are rate-limited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subject {
    PreVote,
    Refusal(NodeId, bool, Discriminant<Refusal>),
}

#[derive(Debug)]
struct Logged {
    subject: Subject,
    at: Instant,
    repeats: u64,
}

/// The lines of the current term.
#[derive(Debug, Default)]
pub(super) struct ElectionLog {
    term: Term,
    logged: Vec<Logged>,
}

impl ElectionLog {
    /// Logs an event that has happened in `term`, unless it is a recent repeat.
    pub(super) fn log(&mut self, event: ElectionEvent, term: Term, now: Instant) {
        if std::mem::replace(&mut self.term, term) != term {
            self.logged.clear();
        }
        match event {
            ElectionEvent::PreVote(cause) => {
                let Some(repeats) = self.admit(Subject::PreVote, now) else { return };
                let repeats = Some(repeats).filter(|repeats| *repeats > 0);
                info!(repeats, "starting a pre-vote: {cause}");
            }
            ElectionEvent::Campaign(term, cause) => {
                info!(term, "starting an election: {cause}");
            }
            ElectionEvent::Refused { candidate, is_pre_vote, reason } => {
                let subject = Subject::Refusal(candidate, is_pre_vote, discriminant(&reason));
                let Some(repeats) = self.admit(subject, now) else { return };
                let repeats = Some(repeats).filter(|repeats| *repeats > 0);
                let kind = if is_pre_vote { "pre-vote" } else { "vote" };
                info!(%candidate, term, repeats, "refused a {kind}: {reason}");
            }
            ElectionEvent::QuorumLost => warn!(
                term,
                "stepping down: no majority has answered for an election timeout (check-quorum)"
            ),
            ElectionEvent::Unfit { reason, successor: Some(to) } => {
                warn!(%to, "transferring leadership: {reason}");
            }
            ElectionEvent::Unfit { reason, successor: None } => {
                warn!(term, "stepping down: {reason}");
            }
            event => info!(term, ?event, "election event"),
        }
    }

    /// Records that a leader is known, so that the next pre-vote is news.
    pub(super) fn note_leader(&mut self) {
        self.logged.retain(|logged| logged.subject != Subject::PreVote);
    }

    /// Returns the number of omitted repeats, or `None` if this line is to be omitted too.
    fn admit(&mut self, subject: Subject, now: Instant) -> Option<u64> {
        let is_full = self.logged.len() >= SUBJECTS_MAX;
        match self.logged.iter_mut().find(|logged| logged.subject == subject) {
            Some(logged) if now - logged.at < REPEAT_INTERVAL => {
                logged.repeats += 1;
                None
            }
            Some(logged) => {
                logged.at = now;
                Some(std::mem::take(&mut logged.repeats))
            }
            None if is_full => None,
            None => {
                self.logged.push(Logged { subject, at: now, repeats: 0 });
                Some(0)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn isolated_node_logs_its_pre_vote_once_a_minute() {
        let (mut log, start) = (ElectionLog::default(), Instant::now());
        let at = |half_seconds: u32| start + Duration::from_millis(500) * half_seconds;
        let admitted: Vec<_> =
            (0..300).filter_map(|it| log.admit(Subject::PreVote, at(it))).collect();
        assert_eq!(admitted, [0, 119, 119]);
        log.note_leader();
        assert_eq!(log.admit(Subject::PreVote, at(300)), Some(0));
    }
}
