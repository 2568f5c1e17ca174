//! TTL check: a relative TTL lasts its duration in true time, however the wall clocks are stepped.
//!
//! The committed timestamps and clock entries are replayed on a keyspace that holds only locks.
//! Each entry tries to take them, and must not succeed before the previous holder's TTL has passed.
//!
//! A node cannot distinguish downtime from a step of the clocks. So the locks are released when a
//! leader has not heard, directly or through others, from the process of the previous leader.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use raftkv_replica::Replica;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{self, EntryHeader};
use raftkv_storage::keyspace::{Keyspace, Reply};
use raftkv_storage::types::{Entry, EntryId, NodeId, Payload};
use raftkv_test_replicas::batch;

use super::logs::Logs;
use super::violation;
use crate::plan::{Fault, MS, Plan};

const TTLS_MS: [u64; 2] = [2_000, 15_000];
/// A follower knows the leader's clock only to within the round trip of a report.
const EARLY_MS_MAX: u64 = 300;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Identifies a clock that processes pass on to each other, by the first entry that it has stamped.
type Lineage = EntryId;

#[derive(Debug, Default)]
pub(crate) struct Ttls {
    /// The clock that each process continues, and since when.
    lineages: BTreeMap<NodeId, (Lineage, u64)>,
    proposals: BTreeMap<EntryId, Proposal>,
    /// The earliest and the latest timestamp that a leader has assigned.
    stamped_ms: Option<(u64, u64)>,
}

#[derive(Debug)]
struct Proposal {
    payload: Bytes,
    lineage: Option<Lineage>,
    /// The true time at which it left the replica. Its timestamp was taken earlier.
    time: u64,
}

impl Ttls {
    pub(crate) fn restarts(&mut self, node: NodeId) {
        self.lineages.remove(&node);
    }

    /// Records that a replica has received a report made during `polled`, and so may have adopted
    /// the sender's clock.
    pub(crate) fn hears(&mut self, replica: &Replica, from: NodeId, polled: Range<u64>) {
        let raft = replica.raft();
        let Some(&(lineage, since)) = self.lineages.get(&from) else { return };
        let own = self.lineages.get(&raft.id());
        let follows = own.is_none_or(|(own, _)| *own != lineage && raft.leader() == Some(from));
        if follows && since < polled.start {
            self.lineages.insert(raft.id(), (lineage, polled.end));
        }
    }

    pub(crate) fn proposes(&mut self, leader: &Replica, entry: &Entry, time: u64) {
        let Payload::Command(payload) = &entry.payload else { return };
        if let Ok((EntryHeader { time_ms: time_ms @ 1.., .. }, _)) = command::decode(payload) {
            let (first, last) = self.stamped_ms.unwrap_or((time_ms, time_ms));
            self.stamped_ms = Some((first.min(time_ms), last.max(time_ms)));
        }
        let node = leader.raft().id();
        if !self.lineages.contains_key(&node) && leader.report().verified_ms > 0 {
            self.lineages.insert(node, (entry.id, time));
        }
        let lineage = self.lineages.get(&node).map(|(lineage, _)| *lineage);
        self.proposals.insert(entry.id, Proposal { payload: payload.clone(), lineage, time });
    }

    /// Returns whether a day of log time has passed. A clock that is ahead at a restart of all
    /// nodes counts as downtime, so repeated restarts can add up to that.
    pub(crate) fn spans_a_day(&self) -> bool {
        self.stamped_ms.is_some_and(|(first, last)| last - first >= DAY_MS)
    }

    /// Replays the committed entries, unless monotonic clocks have run at wrong rates.
    pub(crate) fn check(&self, plan: &Plan, logs: &Logs) {
        let rates = [Fault::FastClock, Fault::SlowClock, Fault::LeaderClockStops];
        if !plan.keeps_clock_majority && rates.iter().any(|fault| plan.faults.contains(fault)) {
            return;
        }
        let mut locks = Locks { keyspace: plan.first_keyspace(), ..Locks::default() };
        for (id, proposal) in self.proposals.iter().filter(|(id, _)| logs.is_committed(**id)) {
            locks.apply(*id, proposal);
        }
    }
}

#[derive(Default)]
struct Locks {
    keyspace: Keyspace,
    lineage: Option<Lineage>,
    /// When each lock was taken, at the earliest.
    taken: [Option<u64>; TTLS_MS.len()],
    /// The times of the last three turns with proposals, oldest first. An entry's timestamp is no
    /// older than the first of them: a script keeps the timestamp with which it started.
    turns: [u64; 3],
}

impl Locks {
    fn apply(&mut self, id: EntryId, proposal: &Proposal) {
        let Proposal { payload, lineage, time } = proposal;
        if *time != self.turns[2] {
            self.turns = [self.turns[1], self.turns[2], *time];
        }
        let is_continued = std::mem::replace(&mut self.lineage, *lineage) == *lineage;
        let is_checked = lineage.is_some();
        if !is_continued || !is_checked {
            self.taken = Default::default();
        }
        if let Some(AdminEntry::Upgrade(_) | AdminEntry::SetClockOffset(_)) =
            AdminEntry::decode(payload)
        {
            return self.keyspace.apply_without_replies(id.index, payload);
        }
        let (stamp, _) = command::decode(payload).expect("a leader proposes valid entries");
        let sets = TTLS_MS.map(|ttl_ms| format!("SET {ttl_ms} v NX PX {ttl_ms}")).join(";");
        let (_, sets) = batch(&sets).into_parts(EntryHeader::new(stamp.time_ms, 0));
        let replies = self.keyspace.apply(id.index, &sets.expect("SET is a write"));
        for ((reply, taken), ttl_ms) in replies.iter().zip(&mut self.taken).zip(TTLS_MS) {
            if *reply == Reply::Ok
                && let Some(since) = std::mem::replace(taken, is_checked.then_some(self.turns[0]))
                && let held_ms = time.saturating_sub(since) / MS
                && held_ms + EARLY_MS_MAX < ttl_ms
            {
                violation!("relative TTL", "a TTL of {ttl_ms} ms ends after {held_ms} ms, at {id}");
            }
        }
    }
}
