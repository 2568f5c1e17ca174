//! The event loop's metrics: commit latency, leader changes and key statistics.
//!
//! Times are those of the loop's iterations, so no clock is read here.

use std::collections::VecDeque;
use std::sync::Arc;

use raftkv_frontends::metrics::{Defence, Metrics};
use raftkv_raft::{ElectionEvent, Raft, Role, Write};
use raftkv_replica::{Effects, KeyCounts};
use raftkv_storage::types::{Index, Term};
use tokio::time::Instant;

use super::audit_log::AuditLog;
use super::election_log::ElectionLog;

/// The entries that a leader has appended in one iteration.
#[derive(Debug)]
struct Proposal {
    last: Index,
    entries: u64,
    since: Instant,
}

/// Turns what the replica does into metrics and log lines.
#[derive(Debug)]
pub(super) struct Telemetry {
    metrics: Arc<Metrics>,
    /// The uncommitted proposals of this leader, oldest first.
    proposals: VecDeque<Proposal>,
    /// The last term in which a leader was known.
    led_term: Term,
    elections: ElectionLog,
    audit: AuditLog,
}

impl Telemetry {
    pub(super) fn new(metrics: Arc<Metrics>) -> Self {
        let (proposals, elections) = (VecDeque::new(), ElectionLog::default());
        let audit = AuditLog::default();
        Self { metrics, proposals, led_term: 0, elections, audit }
    }

    /// Records the entries that an iteration has appended, and those that it has committed.
    pub(super) fn record_log(&mut self, write: &Write, raft: &Raft, now: Instant) {
        if raft.role() != Role::Leader {
            return self.proposals.clear();
        }
        if let Some(last) = write.entries.last() {
            let entries = write.entries.len() as u64;
            self.proposals.push_back(Proposal { last: last.id.index, entries, since: now });
        }
        while let Some(done) = self.proposals.pop_front_if(|it| it.last <= raft.committed()) {
            self.metrics.record_commit(now - done.since, done.entries);
        }
    }

    /// Records an iteration's statistics and events. It must precede the replies, so that INFO
    /// counts every command that a client has seen complete, and the log line of a new role, so
    /// that the reason comes first.
    pub(super) fn record(&mut self, effects: &mut Effects, raft: &Raft, now: Instant) {
        self.record_keys(effects.key_counts);
        self.audit.log(std::mem::take(&mut effects.audit_events), now);
        self.record_elections(&effects.election_events, raft, now);
    }

    fn record_keys(&self, counts: KeyCounts) {
        self.metrics.record_lookups(counts.lookups);
        self.metrics.expired_keys.add(counts.expired);
        self.metrics.expired_keys_as_leader.add(counts.expired_as_leader);
        self.metrics.expired_fields.add(counts.expired_fields);
        self.metrics.expired_fields_as_leader.add(counts.expired_fields_as_leader);
        self.metrics.evicted_keys.add(counts.evicted);
        self.metrics.evicted_keys_as_leader.add(counts.evicted_as_leader);
    }

    fn record_elections(&mut self, events: &[ElectionEvent], raft: &Raft, now: Instant) {
        for &event in events {
            self.metrics.elections.add(matches!(event, ElectionEvent::Campaign(..)).into());
            self.elections.log(event, raft.term(), now);
            if matches!(event, ElectionEvent::Unfit { .. }) {
                self.metrics.defences.record(Defence::HandOver, &"giving up leadership");
            }
        }
        if raft.leader().is_some() {
            self.elections.note_leader();
            if std::mem::replace(&mut self.led_term, raft.term()) != raft.term() {
                self.metrics.leader_changes.add(1);
            }
        }
        self.metrics.voters.set(raft.configuration().voters.len() as u64);
    }
}
