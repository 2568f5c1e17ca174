//! Slowness: decides whether this node has been slower than another voter for long enough to act.
//!
//! Every voter compares itself with the others (`comparison.rs`), whatever its role. Once a deficit
//! is confirmed, the node raises an alarm and, if it leads and another leader would be faster,
//! hands over (`fitness.rs`). These rules keep leadership from moving back and forth:
//!
//! - Time counts only while new measurements confirm the deficit, and not during bulk work such as
//!   a snapshot. Time without a deficit counts backwards.
//! - A deficit counts only if it remains when the node's disk is judged by its fastest recent sync.
//! - If the successor of a slow leader turns out slow at once, the load is the probable cause. Each
//!   such leader in a row waits twice as long as the one before.
//! - A slow node reports priority zero. It claims its priority
//!   again only after it has been fast for a while, and that wait doubles with each hand-over.
//!
//! All times are monotonic milliseconds.

use raftkv_raft::{ProgressState, Role, Unfitness};
use raftkv_storage::health::{Alarm, Problem};

use super::comparison::{Comparison, Deficit};
use super::topology::Topology;
use crate::state_machine::peers::latencies::{Latencies, Meter, Sample};

/// A node is slow if another voter would need at most this percentage of its write latency.
/// The estimates favour the node that makes them, so at half it would miss a doubled latency.
const SLOW_PERCENT: u64 = 60;
/// The percentage for a node that was confirmed slow, so that a borderline node stays slow.
const STILL_SLOW_PERCENT: u64 = 75;
/// How long a deficit must last.
const CONFIRM_MS: u64 = 4_000;
/// The most doublings of that time for a series of slow leaders.
const CONFIRM_DOUBLINGS_MAX: u32 = 8;
/// A leader that is slow within this time after a slow predecessor continues the series.
const SERIES_MS: u64 = 8_000;
/// A leader that has been fast for this long ends the series.
const SERIES_END_MS: u64 = 60_000;
/// With this much traffic, the node's own load may have filled its link, unless the link has just
/// carried a similar load without delay. Slow round trips then count with a fraction of their time.
const HEAVY_TRAFFIC_BYTES_PER_S: u64 = 1 << 20;
const HEAVY_TRAFFIC_DIVISOR: u64 = 16;
/// How long a slow node must be fast before it claims its priority, and the most doublings.
const PROBATION_MS: u64 = 30_000;
const PROBATION_DOUBLINGS_MAX: u32 = 5;
/// A hand-over prolongs the probation after the next one, if that follows within this time.
const RELAPSE_MS: u64 = 3_600_000;
/// An alarm that no measurement has confirmed for this long is cleared.
const ALARM_EXPIRY_MS: u64 = 60_000;
/// The time between two comparisons, and the most time that one of them counts for.
const CHECK_INTERVAL_MS: u64 = 100;
const STEP_MS_MAX: u64 = 500;

/// This node's last hand-over because of slowness.
#[derive(Clone, Copy, Debug)]
struct HandOver {
    at_ms: u64,
    /// The earlier hand-overs of this node that each came within [`RELAPSE_MS`] of the next.
    relapses: u32,
}

#[derive(Debug, Default)]
pub(super) struct Slowness {
    meter: Meter,
    /// Whether the process takes a snapshot or a backup, or runs a long script.
    has_bulk_work: bool,
    /// Whether the measurements describe bulk work of this node or of its followers.
    is_disturbed: bool,
    checked_ms: u64,
    /// Whether the last check has found a deficit in fresh measurements.
    is_slow_now: bool,
    /// The last such deficit with its time, until `slow_ms` is back at zero.
    deficit: Option<(Deficit, u64)>,
    /// For how long the deficit has lasted.
    slow_ms: u64,
    is_confirmed: bool,
    /// The slow leaders in a row that have preceded this one.
    slow_predecessors: u32,
    /// The length of the series when this node last ceased to lead in one, and that time.
    passed_series: Option<(u32, u64)>,
    /// When this node was last slow while it led.
    led_slowly_ms: u64,
    /// Whether the last check has told this leader to hand over.
    is_due: bool,
    hand_over: Option<HandOver>,
    /// The remaining time without a deficit until this node claims its priority.
    probation_ms: u64,
    /// The CPU quota that this node exhausted before a hand-over. It is too small for a leader, but
    /// that does not show while the node follows.
    exhausted_millicores: Option<u64>,
    /// The traffic that this node sustained when it last had no deficit.
    carried_bytes_per_s: u64,
    /// The shortest round trip to a majority since the start.
    best_round_trip_us: Option<u64>,
    /// The shortest time of a sync since the start.
    best_sync_us: Option<u64>,
}

impl Slowness {
    pub(super) fn set_bulk_work(&mut self, has_bulk_work: bool) {
        self.has_bulk_work = has_bulk_work;
        self.is_disturbed |= has_bulk_work;
    }

    pub(super) fn meter(&self) -> &Meter {
        &self.meter
    }

    pub(super) fn measure(&mut self, sample: Sample, now_ms: u64) {
        if !self.is_disturbed {
            self.meter.add(sample, now_ms);
        }
    }

    pub(super) fn tick(&mut self, topology: Topology<'_>, now_ms: u64) {
        let Topology { raft, peers, .. } = topology;
        let leads = raft.role() == Role::Leader;
        if !leads {
            self.end_leadership(now_ms);
        }
        let elapsed_ms = now_ms.saturating_sub(self.checked_ms).min(STEP_MS_MAX);
        if elapsed_ms < CHECK_INTERVAL_MS {
            return;
        }
        self.checked_ms = now_ms;
        let gets_snapshot =
            |id| raft.peer(id).is_some_and(|it| it.state == ProgressState::Snapshot);
        self.is_disturbed = self.has_bulk_work
            || peers.iter().any(|(id, peer)| peer.is_reachable() && gets_snapshot(id));
        self.meter.retain_peers(|id| peers.get(id).is_some_and(|peer| peer.is_reachable()));
        self.is_slow_now = false;
        match self.compare(topology) {
            None => self.count_fast_time(elapsed_ms),
            Some(deficit) if self.is_fresh(deficit.cause, now_ms) => {
                self.count_slow_time(deficit, elapsed_ms, now_ms);
            }
            Some(_) => {}
        }
        if leads && self.is_slow_now {
            let reports = peers.iter().filter_map(|(id, _)| peers.current_report(id));
            let series = reports.map(|it| it.latencies.slow_leaders).max();
            self.slow_predecessors = self.slow_predecessors.max(series.unwrap_or(0));
            self.led_slowly_ms = now_ms;
        } else if now_ms > self.led_slowly_ms + SERIES_END_MS {
            self.slow_predecessors = 0;
        }
        self.is_due = leads
            && self.deficit.as_ref().is_some_and(|(deficit, _)| !deficit.faster.is_empty())
            && peers.own().is_some_and(|own| !own.keeps_slow_leader)
            && self.slow_ms >= CONFIRM_MS << self.slow_predecessors.min(CONFIRM_DOUBLINGS_MAX);
    }

    fn compare(&mut self, topology: Topology<'_>) -> Option<Deficit> {
        let raft = topology.raft;
        if !raft.configuration().is_voter(raft.id()) || raft.is_changing_members() {
            return None;
        }
        let comparison = Comparison::new(topology, &self.meter);
        comparison.estimate(raft.id())?;
        // A busy event loop makes the round trips of the estimate shorter than they are.
        let round_trip_us = comparison.own_round_trip_us(&self.meter.report());
        self.best_round_trip_us = self.best_round_trip_us.into_iter().chain(round_trip_us).min();
        self.best_sync_us = self.best_sync_us.into_iter().chain(comparison.own_sync_us()).min();
        let percent = if self.probation_ms > 0 { STILL_SLOW_PERCENT } else { SLOW_PERCENT };
        let find_deficit = |comparison: &Comparison<'_>| {
            let own = comparison.estimate(raft.id())?;
            let deficit = comparison.deficit(own, percent);
            deficit.or_else(|| comparison.deficit_for_all(own, percent, self.best_sync_us))
        };
        let deficit = find_deficit(&comparison)?;
        let proven_sync_us = self.meter.fastest_of_last_syncs_us().unwrap_or(0);
        find_deficit(&comparison.with_own_sync_limit(proven_sync_us)).and(Some(deficit))
    }

    fn is_fresh(&self, cause: Unfitness, now_ms: u64) -> bool {
        !self.is_disturbed
            && match cause {
                Unfitness::SlowDisk => self.meter.is_sync_fresh(now_ms),
                Unfitness::SlowCpu => self.meter.is_stall_fresh(),
                _ => self.meter.is_round_trip_fresh(now_ms),
            }
    }

    fn count_fast_time(&mut self, elapsed_ms: u64) {
        self.probation_ms = self.probation_ms.saturating_sub(elapsed_ms);
        self.slow_ms = self.slow_ms.min(CONFIRM_MS).saturating_sub(elapsed_ms);
        if self.slow_ms == 0 {
            (self.deficit, self.is_confirmed) = (None, false);
            self.carried_bytes_per_s = self.meter.sustained_bytes_per_s();
        }
    }

    fn count_slow_time(&mut self, deficit: Deficit, elapsed_ms: u64, now_ms: u64) {
        let heavy_bytes_per_s = HEAVY_TRAFFIC_BYTES_PER_S.max(self.carried_bytes_per_s / 2 * 3);
        let may_be_load = deficit.cause == Unfitness::SlowNetwork
            && self.meter.sent_bytes_per_s() >= heavy_bytes_per_s;
        self.slow_ms += if may_be_load { elapsed_ms / HEAVY_TRAFFIC_DIVISOR } else { elapsed_ms };
        (self.deficit, self.is_slow_now) = (Some((deficit, now_ms)), true);
        self.is_confirmed |= self.slow_ms >= CONFIRM_MS;
        if self.is_confirmed || self.probation_ms > 0 {
            self.restart_probation();
        }
    }

    fn restart_probation(&mut self) {
        let relapses = self.hand_over.map_or(0, |it| it.relapses);
        self.probation_ms = PROBATION_MS << relapses.min(PROBATION_DOUBLINGS_MAX);
    }

    /// Records a hand-over if one was due when this node ceased to lead.
    fn end_leadership(&mut self, now_ms: u64) {
        // A series also continues through a transfer for another reason, such as priority.
        let slow_leaders =
            std::mem::take(&mut self.slow_predecessors).saturating_add(self.is_due.into());
        if slow_leaders > 0 {
            self.passed_series = Some((slow_leaders, now_ms));
        }
        if std::mem::take(&mut self.is_due) {
            let last = self.hand_over.filter(|it| now_ms < it.at_ms + RELAPSE_MS);
            let relapses = last.map_or(0, |it| it.relapses.saturating_add(1));
            self.hand_over = Some(HandOver { at_ms: now_ms, relapses });
            self.restart_probation();
            let cause = self.deficit.as_ref().map(|(deficit, _)| deficit.cause);
            if cause == Some(Unfitness::SlowCpu) && self.meter.is_cpu_exhausted() {
                self.exhausted_millicores = Some(self.meter.allowed_millicores);
            }
        }
        // The time as a slow follower must not shorten the wait in a series of slow leaders.
        self.slow_ms = self.slow_ms.min(CONFIRM_MS);
    }

    /// Returns the deficit for which this leader should hand over now.
    pub(super) fn reason_to_yield(&self) -> Option<&Deficit> {
        let (deficit, _) = self.deficit.as_ref()?;
        (self.is_due && self.is_slow_now && !self.is_disturbed).then_some(deficit)
    }

    /// Returns whether a deficit is being confirmed, for which frequent polls are needed.
    pub(super) fn is_confirming(&self) -> bool {
        self.is_slow_now && !self.is_confirmed
    }

    /// Returns whether this node should not be given leadership for its priority.
    pub(super) fn waives_priority(&self) -> bool {
        self.is_slow_now
            || self.probation_ms > 0
            || self.exhausted_millicores.is_some_and(|it| self.meter.allowed_millicores <= it)
    }

    pub(super) fn report(&self, now_ms: u64) -> Latencies {
        let recent = self.passed_series.filter(|(_, at_ms)| now_ms < at_ms + SERIES_MS);
        Latencies { slow_leaders: recent.map_or(0, |(length, _)| length), ..self.meter.report() }
    }

    /// Returns the alarm of a confirmed deficit. A node that has always been far from the others
    /// has no fault, so it raises one only if its distance overrides its priority. That alarm is
    /// marked, so that health checks can ignore it.
    pub(super) fn alarm(&self, topology: Topology<'_>, now_ms: u64) -> Option<Alarm> {
        let (deficit, found_ms) = self.deficit.as_ref().filter(|_| self.is_confirmed)?;
        let Topology { raft, peers, .. } = topology;
        let is_distant = deficit.cause == Unfitness::SlowNetwork
            && self.best_round_trip_us.is_some_and(|best| deficit.own.round_trip_us < 2 * best);
        let leader = raft.leader().and_then(|id| peers.current_report(id));
        let is_barred = leader.zip(peers.own()).is_some_and(|(leader, own)| {
            leader.settings.priority < own.priority && !own.keeps_slow_leader
        });
        let mut alarm = deficit.alarm();
        if is_distant {
            alarm.detail = Problem::DISTANT;
        }
        (now_ms < found_ms + ALARM_EXPIRY_MS && (is_barred || !is_distant)).then_some(alarm)
    }
}
