//! Replication progress and flow control: the leader's state for one follower.
//!
//! ```text
//!            match_index            next_index                last
//!   ─────────────┼──────────────────────┼──────────────────────┤   the leader's log
//!   replicated          in flight             not sent yet
//!
//!   match_index < next_index ≤ last + 1
//! ```
//!
//! | State | The leader sends | Next state |
//! |---|---|---|
//! | Probe | one AppendEntries at a time, to find the match | Replicate when acknowledged |
//! | Replicate | pipelined AppendEntries, within a window | Probe on a rejection or timeout |
//! | Snapshot | a snapshot, and only heartbeats besides | Replicate when installed, else Probe |
//!
//! A follower enters Snapshot when the next entry that it needs has been compacted.

use std::collections::VecDeque;

use crate::{Entry, Index, Options, Round};

/// The assumed throughput of a slow disk, in bytes per tick.
const DISK_BYTES_PER_TICK: usize = 128 << 10;

/// The leader's replication state for one follower. Reinitialized after each election.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Progress {
    /// The last index known to be on the follower's disk and equal to ours (Figure 2).
    pub(crate) match_index: Index,
    /// The next index to send (Figure 2).
    pub(crate) next_index: Index,
    /// The follower's last index, from its last heartbeat response. Those entries may be unsynced,
    /// or differ from the leader's.
    pub(crate) received_index: Index,
    /// The newest read round it has answered.
    pub(crate) round: Round,
    /// The nonce of its latest ReadIndex request.
    pub(crate) read_nonce: Option<u64>,
    /// Ticks since it was last heard from.
    pub(crate) silent_ticks: u32,
    /// A learner that is below this index gets no entries, only a snapshot that reaches it.
    pub(crate) floor: Index,
    /// Consecutive entries that were read from the disk for it, and whether a read is in progress.
    pub(crate) stored: Vec<Entry>,
    pub(crate) is_reading: bool,
    /// Whether the follower has rejected an entry that it had acknowledged, and so has lost it.
    lost: bool,
    /// The nonce of the follower's latest `RequestRecovery`.
    pub(crate) recovery_nonce: Option<u64>,
    /// How often that nonce has changed since the last tick.
    pub(crate) recoveries_in_tick: u8,
    /// The no-op that must commit before the follower's ReadIndex requests are answered.
    pub(crate) fence_index: Index,
    state: State,
}

#[derive(Clone, Debug, Hash)]
enum State {
    Probe {
        /// The probe in flight. If `None`, one may be sent.
        sent: Option<SentProbe>,
    },
    Replicate {
        inflight: VecDeque<Inflight>,
        inflight_bytes: usize,
        /// Ticks since the follower last acknowledged something, or had nothing to acknowledge.
        stalled_ticks: u32,
    },
    Snapshot {
        /// The snapshot's last included index.
        index: Index,
        /// Ticks since its bytes arrived at the follower. `None`: they are on the way.
        delivered: Option<u32>,
    },
}

/// An unanswered AppendEntries that tests whether the logs match at `next_index - 1`.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct SentProbe {
    /// Ticks since it was sent.
    ticks: u32,
    /// The size of its entries, which the follower must sync before it acknowledges them.
    bytes: usize,
}

/// An AppendEntries that has not been answered.
#[derive(Clone, Copy, Debug, Hash)]
struct Inflight {
    last: Index,
    bytes: usize,
}

/// A follower's replication state, as reported for monitoring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressState {
    /// The leader is searching for the last index at which the logs match.
    Probe,
    /// The logs match, and the leader pipelines new entries.
    Replicate,
    /// The follower is receiving or installing the leader's snapshot.
    Snapshot,
    /// The follower has lost acknowledged entries, and has not requested recovery.
    Lost,
}

impl ProgressState {
    /// Returns the name in lower case.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Probe => "probe",
            Self::Replicate => "replicate",
            Self::Snapshot => "snapshot",
            Self::Lost => "lost",
        }
    }
}

impl Progress {
    /// Initializes `match_index` to zero and `next_index` to the leader's last index + 1
    /// (Figure 2).
    pub(crate) fn new(last: Index) -> Self {
        Self {
            match_index: 0,
            next_index: last + 1,
            received_index: 0,
            round: 0,
            read_nonce: None,
            silent_ticks: 0,
            floor: 0,
            stored: Vec::new(),
            is_reading: false,
            lost: false,
            recovery_nonce: None,
            recoveries_in_tick: 0,
            fence_index: 0,
            state: State::Probe { sent: None },
        }
    }

    pub(crate) fn state(&self) -> ProgressState {
        match self.state {
            State::Probe { .. } if self.lost => ProgressState::Lost,
            State::Probe { .. } => ProgressState::Probe,
            State::Replicate { .. } => ProgressState::Replicate,
            State::Snapshot { .. } => ProgressState::Snapshot,
        }
    }

    /// Returns whether an AppendEntries should go out now, when the leader's log ends at `last`.
    pub(crate) fn wants_append(&self, last: Index, options: &Options) -> bool {
        match &self.state {
            // A probe is sent even without entries, to test whether `prev` matches.
            State::Probe { sent } => sent.is_none(),
            State::Replicate { inflight, inflight_bytes, .. } => {
                self.next_index <= last
                    && inflight.len() < options.inflight_messages_max
                    && *inflight_bytes < options.inflight_bytes_max
            }
            State::Snapshot { .. } => false,
        }
    }

    /// Returns the entries read from the disk that begin at `next_index`, if there are any.
    pub(crate) fn unsent_stored(&self) -> &[Entry] {
        let found = self.stored.binary_search_by_key(&self.next_index, |entry| entry.id.index);
        found.map_or(&[], |at| &self.stored[at..])
    }

    /// Returns whether a recovery request is the first to show that acknowledged entries are gone.
    pub(crate) fn is_new_loss(&self, nonce: u64, reaches: Index) -> bool {
        self.recovery_nonce != Some(nonce) && reaches < self.match_index
    }

    /// Resets the progress of a follower that has lost entries, and whose log now ends at
    /// `reaches`. This happens once per nonce, and again if an acknowledgement from before the loss
    /// has arrived since.
    pub(crate) fn reset_after_loss(&mut self, nonce: u64, reaches: Index, last: Index) {
        if self.recovery_nonce == Some(nonce) && self.match_index <= reaches && !self.lost {
            return;
        }
        (self.recovery_nonce, self.lost, self.match_index) = (Some(nonce), false, 0);
        // Let a snapshot transfer continue: it is still useful, and its result will be reported.
        if !matches!(self.state, State::Snapshot { .. }) {
            self.next_index = last + 1;
            self.state = State::Probe { sent: None };
        }
    }

    /// Records a sent AppendEntries whose entries end at `last` and have a size of `bytes`.
    pub(crate) fn sent_append(&mut self, last: Index, bytes: usize) {
        match &mut self.state {
            // `next_index` stays, to identify the response to this probe.
            State::Probe { sent } => *sent = Some(SentProbe { ticks: 0, bytes }),
            State::Replicate { inflight, inflight_bytes, stalled_ticks } => {
                if inflight.is_empty() {
                    *stalled_ticks = 0;
                }
                inflight.push_back(Inflight { last, bytes });
                *inflight_bytes += bytes;
                self.next_index = last + 1;
            }
            State::Snapshot { .. } => panic!("AppendEntries sent during a snapshot transfer"),
        }
    }

    /// Notes that a snapshot of everything up to `index` is on its way.
    pub(crate) fn sent_snapshot(&mut self, index: Index) {
        self.state = State::Snapshot { index, delivered: None };
    }

    /// Returns whether the follower was heard from within an election timeout.
    pub(crate) fn is_recently_active(&self, options: &Options) -> bool {
        self.silent_ticks < options.election_ticks.start
    }

    /// Returns whether new entries reach the follower. That includes a follower in the Probe state
    /// because of a slow disk, since the probes carry the entries.
    pub(crate) fn is_receiving(&self) -> bool {
        match self.state() {
            ProgressState::Replicate => true,
            ProgressState::Probe => self.received_index >= self.next_index,
            ProgressState::Snapshot | ProgressState::Lost => false,
        }
    }

    /// Returns whether it is a learner that gets nothing but heartbeats.
    pub(crate) fn is_paused(&self) -> bool {
        self.floor == Index::MAX
    }

    /// Returns the match index, or the last index of a snapshot in flight if that is higher.
    pub(crate) fn reaches(&self) -> Index {
        match self.state {
            State::Snapshot { index, .. } => index.max(self.match_index),
            _ => self.match_index,
        }
    }

    /// Returns whether the next entry that the follower needs, after any snapshot in flight, is at
    /// or below `index`.
    pub(crate) fn needs(&self, index: Index) -> bool {
        match self.state {
            State::Snapshot { index: taking, .. } => taking < index,
            _ => self.next_index <= index,
        }
    }

    /// Records that the follower's log durably matches the leader's up to `matched`.
    pub(crate) fn acknowledged(&mut self, matched: Index) {
        if matched < self.match_index {
            return; // A stale acknowledgement.
        }
        self.match_index = matched;
        match &mut self.state {
            // A delayed acknowledgement: the follower still needs the snapshot.
            State::Snapshot { index, .. } if matched < *index => {}
            // The logs match at `matched`, so pipelining can start after it.
            State::Probe { .. } | State::Snapshot { .. } => {
                self.lost = false;
                let (inflight, inflight_bytes, stalled_ticks) = (VecDeque::new(), 0, 0);
                self.state = State::Replicate { inflight, inflight_bytes, stalled_ticks };
                self.next_index = matched + 1;
            }
            State::Replicate { inflight, inflight_bytes, stalled_ticks } => {
                *stalled_ticks = 0;
                while let Some(done) = inflight.pop_front_if(|first| first.last <= matched) {
                    *inflight_bytes -= done.bytes;
                }
                self.next_index = self.next_index.max(matched + 1);
            }
        }
    }

    /// Records a failed consistency check at index `rejected`. The logs might match at `hint`.
    pub(crate) fn rejected(&mut self, rejected: Index, hint: Index) {
        let current = match self.state {
            // Only the response to the current probe counts; older ones are for other indexes.
            State::Probe { .. } => rejected + 1 == self.next_index,
            // An earlier AppendEntries was lost or delayed. A rejection at or below the match index
            // is treated as stale.
            State::Replicate { .. } => rejected > self.match_index,
            State::Snapshot { .. } => false,
        };
        // Acknowledged entries were durable, so a follower that rejects one has lost data. The
        // leader does not resend them until the follower requests recovery (`recovery.rs`).
        self.lost |= current && rejected == self.match_index && rejected > 0;
        if current && rejected > self.match_index {
            self.next_index = (hint + 1).min(rejected).max(self.match_index + 1);
            self.state = State::Probe { sent: None };
        }
    }

    /// Handles a heartbeat response from a follower whose log ends at `last`. Probes again if an
    /// AppendEntries or snapshot has gone unacknowledged for too long, because only the leader
    /// retransmits.
    pub(crate) fn answered_heartbeat(&mut self, last: Index, is_voter: bool, options: &Options) {
        self.received_index = last;
        match &mut self.state {
            State::Probe { sent } => {
                let has_timed_out = |probe: SentProbe| {
                    probe.ticks >= options.heartbeat_ticks + disk_ticks(probe.bytes)
                };
                *sent = sent.filter(|probe| !has_timed_out(*probe));
            }
            State::Replicate { inflight, inflight_bytes, stalled_ticks } => {
                // If the follower lacks entries that were sent, they are probably lost. If it has
                // them all, its disk is slow or the acknowledgement is lost, so wait longer.
                // A learner may be so far away that this response predates the entries. No commit
                // waits for it, and a probe would keep it from counting as caught up.
                let missing = is_voter && last < self.next_index - 1;
                let timeout_ticks = options.heartbeat_ticks * 2;
                let disk_ticks = options.election_ticks.start + disk_ticks(*inflight_bytes);
                let timeout_ticks =
                    if missing { timeout_ticks } else { timeout_ticks.max(disk_ticks) };
                if !inflight.is_empty() && *stalled_ticks >= timeout_ticks {
                    self.probe_at_once();
                }
            }
            State::Snapshot { index, delivered } => {
                // Either the response was lost or the installation did not finish. A probe at the
                // snapshot's last index shows which.
                if delivered.is_some_and(|ticks| ticks >= options.election_ticks.end) {
                    self.next_index = *index + 1;
                    self.state = State::Probe { sent: None };
                }
            }
        }
    }

    /// Records the result of a snapshot transfer. After a failure the leader probes again, but only
    /// once a heartbeat response shows that the follower is reachable.
    pub(crate) fn reported_snapshot(&mut self, arrived: bool) {
        if let State::Snapshot { delivered, .. } = &mut self.state {
            if arrived {
                *delivered = Some(0);
            } else {
                self.probe_later();
            }
        }
    }

    /// Records that messages to the follower were lost. A probe is repeated at the same index,
    /// since its loss says nothing about the follower's log. Snapshots are reported separately.
    pub(crate) fn reported_unreachable(&mut self) {
        match &mut self.state {
            State::Probe { sent } => *sent = Some(SentProbe::default()),
            State::Replicate { .. } => self.probe_later(),
            State::Snapshot { .. } => {}
        }
    }

    pub(crate) fn tick(&mut self) {
        self.recoveries_in_tick = 0;
        self.silent_ticks = self.silent_ticks.saturating_add(1);
        match &mut self.state {
            State::Probe { sent: Some(SentProbe { ticks, .. }) }
            | State::Replicate { stalled_ticks: ticks, .. }
            | State::Snapshot { delivered: Some(ticks), .. } => *ticks = ticks.saturating_add(1),
            State::Probe { sent: None } | State::Snapshot { delivered: None, .. } => {}
        }
    }

    fn probe_at_once(&mut self) {
        self.next_index = self.match_index + 1;
        self.state = State::Probe { sent: None };
    }

    fn probe_later(&mut self) {
        self.next_index = self.match_index + 1;
        self.state = State::Probe { sent: Some(SentProbe::default()) };
    }
}

/// Returns the ticks that a slow disk is assumed to need to sync `bytes`.
fn disk_ticks(bytes: usize) -> u32 {
    u32::try_from(bytes / DISK_BYTES_PER_TICK).unwrap_or(u32::MAX / 2).min(u32::MAX / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_follower_keeps_its_next_index() {
        let mut progress = Progress::new(5);
        progress.reported_unreachable();
        assert_eq!(progress.next_index, 6);
        assert!(!progress.needs(5), "unreachable does not imply missing entries");
        progress.rejected(5, 2);
        assert_eq!(progress.next_index, 3);
        progress.reported_unreachable();
        assert_eq!(progress.next_index, 3);
    }

    /// A follower answers heartbeats while it is still syncing a large entry.
    #[test]
    fn a_large_entry_is_not_sent_again_while_the_disk_takes_it() {
        let options = Options::default();
        let mut progress = Progress::new(5);
        let mut ticks_until_resent = |bytes| {
            progress.sent_append(6, bytes);
            (0..).position(|_| {
                progress.tick();
                progress.answered_heartbeat(6, true, &options);
                progress.wants_append(6, &options)
            })
        };
        let small = ticks_until_resent(100).unwrap();
        assert_eq!(ticks_until_resent(100 * DISK_BYTES_PER_TICK), Some(small + 100));
    }

    #[test]
    fn distant_learner_is_not_probed_while_its_entries_are_on_the_way() {
        let options = Options::default();
        let ticks_until_probed = |is_voter| {
            let mut progress = Progress::new(5);
            progress.acknowledged(5);
            progress.sent_append(6, 100);
            (1..100).find(|_| {
                progress.tick();
                progress.answered_heartbeat(5, is_voter, &options);
                progress.state() == ProgressState::Probe
            })
        };
        assert_eq!(ticks_until_probed(true), Some(2 * options.heartbeat_ticks));
        assert_eq!(ticks_until_probed(false), Some(options.election_ticks.start));
    }

    #[test]
    fn follower_that_rejects_acknowledged_entries_is_lost_until_it_catches_up() {
        let mut progress = Progress::new(5);
        progress.acknowledged(5);
        progress.reported_unreachable();
        assert_eq!(progress.state(), ProgressState::Probe);
        progress.rejected(5, 2);
        assert_eq!(progress.state(), ProgressState::Lost);
        assert_eq!(progress.match_index, 5, "a rejection must not lower the match index");
        progress.acknowledged(5);
        assert_eq!(progress.state(), ProgressState::Replicate);
        progress.reported_unreachable();
        assert_eq!(progress.state(), ProgressState::Probe);
    }
}
