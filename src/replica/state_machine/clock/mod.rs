//! Log clock: the timestamps that a leader assigns to entries, checked against a quorum of clocks.
//!
//! Log time is an entry's timestamp plus the replicated *clock offset*. Timestamps come from a
//! [`SteadyClock`], which no step of a wall clock moves, so a relative TTL lasts its duration.
//! Nodes pass that clock on in their reports. Only a leader that finds no running clock to continue
//! sets it from the wall clocks, which counts the downtime of the cluster.
//!
//! When a majority of wall clocks is stepped, the leader logs a new offset. That moves log time
//! together with all relative deadlines. Timestamps do not depend on it, so it is harmless if the
//! entry never commits. Every majority includes a correct clock while only a minority is wrong.
//!
//! A peer's sample is a lower bound of its clock, because a delayed report only looks older.

mod steady;

use raftkv_storage::keyspace::command::EntryHeader;
use raftkv_storage::keyspace::{FeatureLevel, Keyspace};
use raftkv_storage::random::SplitMix64;
use raftkv_storage::types::{Configuration, Index, NodeId};
use raftkv_types::small_map::SmallMap;

use crate::limits::Limits;

use steady::{SLEW_RANGE_MS, SteadyClock, TimeTarget};

/// Two clocks agree if they differ by no more than this, plus the round trip of the sample.
const TOLERANCE_MS: u64 = 250;
/// A sample with a longer round trip confirms no time, and counts only as a lower bound.
const ROUND_TRIP_MS_MAX: u64 = 750;
/// A log clock that is no further from the agreed time is slewed toward it, and raises no alarm.
pub(super) const ABSORBED_MS: u64 = SLEW_RANGE_MS;
/// How long the clocks must agree on an earlier time before a move forward is undone.
const UNDO_AFTER_MS: u64 = 5_000;
/// An older sample does not count: the peer's clock may have been set since.
const SAMPLE_AGE_MS_MAX: u64 = 2_000;

/// A reading of a peer's wall clock.
#[derive(Clone, Copy, Debug)]
struct ClockSample {
    wall_ms: u64,
    /// Our monotonic time when it arrived.
    received_ms: u64,
    round_trip_ms: u64,
    is_expired: bool,
}

/// The range in which a wall clock is now.
#[derive(Clone, Copy, Debug)]
struct Estimate {
    least_ms: u64,
    uncertainty_ms: u64,
}

impl Estimate {
    fn closest_to(self, time_ms: u64) -> u64 {
        time_ms.clamp(self.least_ms, self.least_ms.saturating_add(self.uncertainty_ms))
    }

    fn confirms(self, time_ms: u64) -> bool {
        self.uncertainty_ms <= ROUND_TRIP_MS_MAX
            && self.closest_to(time_ms).abs_diff(time_ms) <= TOLERANCE_MS
    }
}

/// The result of comparing the wall clocks.
#[derive(Clone, Copy, Debug)]
enum Quorum {
    /// Too few members have reported a clock, so this node's own clock is the only one. A node is
    /// elected only after its voters have reported theirs, unless it exchanges no reports.
    Unchecked,
    /// A majority agrees on this time.
    Agreed(u64),
    /// No majority agrees, but one has reached this time.
    Reached(u64),
}

/// The log clock of one replica. Followers keep theirs running, to continue from it when elected.
#[derive(Debug)]
pub(crate) struct Clock {
    wall_ms: u64,
    monotonic_ms: Option<u64>,
    steady: SteadyClock,
    /// Whether `steady` continues the clock of a leader. Until then it is only a lower bound.
    is_running: bool,
    /// The latest timestamp that was applied.
    applied_ms: u64,
    /// The applied feature level and clock offset.
    level: FeatureLevel,
    offset_ms: i64,
    /// The last offset in the log and its index, until it is applied.
    logged_offset: Option<(Index, i64)>,
    /// For how long log time has been ahead of the agreed time.
    ahead_for_ms: u64,
    /// Log time is ignored until this entry, a clock reset, is applied.
    reset_index: Index,
    is_leader: bool,
    majority: usize,
    /// Only the samples of these peers count toward a majority.
    voters: Vec<NodeId>,
    samples: SmallMap<NodeId, ClockSample>,
    quorum: Quorum,
    /// Set while the peers confirm our wall clock: its offset from the monotonic clock, and the
    /// monotonic time when the first sample expires. Until then, that offset needs no recheck.
    confirmed: Option<(i64, u64)>,
    was_compared: bool,
    /// Draws the seed that accompanies each timestamp.
    seeds: SplitMix64,
}

impl Clock {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            wall_ms: 0,
            monotonic_ms: None,
            steady: SteadyClock::default(),
            is_running: false,
            applied_ms: 0,
            level: FeatureLevel::V1,
            offset_ms: 0,
            logged_offset: None,
            ahead_for_ms: 0,
            reset_index: 0,
            is_leader: false,
            majority: 1,
            voters: Vec::new(),
            samples: SmallMap::new(),
            quorum: Quorum::Unchecked,
            confirmed: None,
            was_compared: false,
            seeds: SplitMix64::new(seed),
        }
    }

    /// Sets whose clocks count, and how many must agree. Forgets the samples of removed nodes.
    pub(super) fn set_members(&mut self, configuration: &Configuration, majority: usize) {
        self.samples
            .retain(|id, _| configuration.is_voter(*id) || configuration.learners.contains(id));
        self.voters.clear();
        self.voters.extend(&configuration.voters);
        (self.majority, self.confirmed) = (majority, None);
    }

    /// Returns the leader-assigned timestamp, random seed and size limit for the next batch.
    pub(super) fn stamp(&mut self, limits: Limits) -> EntryHeader {
        let value_bytes_max = limits.logged_value_bytes();
        EntryHeader { time_ms: self.timestamp_ms(), seed: self.seeds.next_u64(), value_bytes_max }
    }

    /// Takes a reading of both local clocks.
    pub(super) fn advance(&mut self, wall_ms: u64, monotonic_ms: u64) {
        let before_ms = self.monotonic_ms.replace(monotonic_ms).unwrap_or(monotonic_ms);
        self.wall_ms = wall_ms;
        self.update(monotonic_ms.saturating_sub(before_ms));
    }

    /// Takes a reading of the wall clock alone: each forward step counts as elapsed time.
    pub(super) fn advance_wall(&mut self, wall_ms: u64) {
        let elapsed_ms = wall_ms.saturating_sub(self.wall_ms);
        self.advance(wall_ms, self.monotonic_ms().saturating_add(elapsed_ms));
    }

    /// Records a peer's wall clock, which was requested at monotonic time `sent_ms`.
    pub(super) fn record_sample(&mut self, peer: NodeId, wall_ms: u64, sent_ms: u64) {
        let received_ms = self.monotonic_ms();
        let round_trip_ms = received_ms.saturating_sub(sent_ms);
        self.samples
            .insert(peer, ClockSample { wall_ms, received_ms, round_trip_ms, is_expired: false });
        self.confirmed = None;
        self.was_compared |= self.has_majority(|_| true);
        self.update(0);
    }

    /// Continues the [`Clock::reported_ms`] of the peer that was just sampled: that of any peer
    /// after a start or without a leader, and otherwise the leader's.
    pub(super) fn inherit(&mut self, peer: NodeId, reported_ms: u64, leader: Option<NodeId>) {
        let Some(sample) = self.samples.get(&peer).filter(|_| reported_ms > 0) else { return };
        let latest_ms = reported_ms.saturating_add(sample.round_trip_ms).saturating_add(1);
        let earliest_ms = if (FeatureLevel::V2..FeatureLevel::V6).contains(&self.level) {
            // At these levels a reset moves timestamps back, and the peer may have missed one.
            let is_trusted = !self.is_running || leader == Some(peer);
            let bound_ms =
                if is_trusted { self.wall_ms.max(sample.wall_ms) } else { self.reached_ms() };
            reported_ms.min(bound_ms)
        } else {
            reported_ms
        };
        if !self.is_running {
            // Our wall clock is more exact than the report, if it fits.
            let own_ms = self.without_offset(self.wall_ms);
            let fits =
                sample.round_trip_ms <= TOLERANCE_MS && (earliest_ms..=latest_ms).contains(&own_ms);
            self.steady.raise(if fits { own_ms } else { earliest_ms });
            self.is_running = true;
        } else if leader == Some(peer) && self.steady.now_ms() > latest_ms {
            self.steady.set(latest_ms.max(self.applied_ms));
        } else if leader.is_none_or(|leader| leader == peer) {
            self.steady.raise(earliest_ms);
        }
    }

    /// Returns the steady clock if it continues that of a leader, or else zero.
    pub(super) fn reported_ms(&self) -> u64 {
        if self.is_running { self.steady.now_ms() } else { 0 }
    }

    /// On a leader that has inherited no clock, sets it from the wall clocks. This must precede the
    /// first write, whose TTL the jump would shorten.
    pub(super) fn start(&mut self) {
        if self.is_leader && !self.is_running && self.monotonic_ms.is_some() {
            self.steady.raise(self.timestamp_ms());
            self.is_running = true;
        }
    }

    /// Calls [`Clock::start`] unless the wall clocks disagree: more may yet confirm the later time.
    pub(super) fn start_if_agreed(&mut self) {
        if !matches!(self.quorum, Quorum::Reached(_)) {
            self.start();
        }
    }

    /// Stops counting the sample of a peer that is unreachable.
    pub(super) fn expire_sample(&mut self, peer: NodeId) {
        if let Some(sample) = self.samples.get_mut(&peer) {
            (sample.is_expired, self.confirmed) = (true, None);
        }
    }

    /// Forgets the clock of a peer that is refused.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.samples.remove(&peer);
        self.confirmed = None;
    }

    /// Records a change of role. Entries above `commit` may be truncated, so they are forgotten.
    pub(super) fn set_leader(&mut self, is_leader: bool, commit: Index) {
        self.is_leader = is_leader;
        self.reset_index = self.reset_index.min(commit);
        self.logged_offset = None;
        self.update(0);
    }

    /// Starts anew from `time_ms`, because the clock reset at `index` moves log time there. A later
    /// entry with a timestamp of the old timeline would undo the reset and expire keys.
    pub(super) fn reset(&mut self, index: Index, time_ms: u64) {
        self.reset_index = self.reset_index.max(index);
        self.steady.set(time_ms);
        (self.applied_ms, self.is_running) = (0, false);
    }

    /// Records that the entry at `index` sets the clock offset.
    pub(super) fn note_offset(&mut self, index: Index, offset_ms: i64) {
        self.logged_offset = self.logged_offset.max(Some((index, offset_ms)));
    }

    /// Takes the offset and the log time of a keyspace at index `applied`.
    pub(super) fn catch_up(&mut self, keyspace: &Keyspace, applied: Index) {
        let state = keyspace.cluster();
        (self.level, self.offset_ms) = (state.level, state.clock_offset_ms);
        self.logged_offset.take_if(|(index, _)| *index <= applied);
        if applied < self.reset_index {
            return;
        }
        let applied_ms = keyspace.time_ms().saturating_sub_signed(state.clock_offset_ms);
        if applied_ms < self.applied_ms {
            // An installed snapshot contains a reset.
            self.reset(applied, applied_ms);
        }
        self.applied_ms = applied_ms;
        self.steady.raise(applied_ms);
    }

    /// Returns the offset that a leader should log because the wall clocks were stepped. Log time
    /// moves back by itself only as far as it has moved forward.
    pub(super) fn due_offset(&self) -> Option<i64> {
        let offset_ms = difference_ms(self.reached_ms(), self.timestamp_ms());
        let is_behind = offset_ms > self.last_offset_ms().saturating_add_unsigned(TOLERANCE_MS);
        let undoes = self.ahead_for_ms >= UNDO_AFTER_MS
            && self.is_ahead()
            && offset_ms.saturating_add_unsigned(ABSORBED_MS) >= 0;
        (is_behind || undoes).then_some(offset_ms)
    }

    /// Returns the offset that moves log time back to `time_ms`, if it is later.
    pub(super) fn offset_back_to(&self, time_ms: u64) -> i64 {
        difference_ms(time_ms, self.timestamp_ms()).min(self.last_offset_ms())
    }

    fn update(&mut self, elapsed_ms: u64) {
        self.update_quorum();
        let time_ms = self.without_offset(self.reached_ms());
        let target = match self.quorum {
            _ if !self.is_leader || !self.is_running => TimeTarget::Unknown,
            Quorum::Agreed(_) | Quorum::Unchecked => TimeTarget::Exactly(time_ms),
            Quorum::Reached(_) => TimeTarget::AtLeast(time_ms),
        };
        self.steady.advance(elapsed_ms, target);
        self.ahead_for_ms =
            if self.is_ahead() { self.ahead_for_ms.saturating_add(elapsed_ms) } else { 0 };
    }

    /// Returns whether log time will be ahead of the agreed time once the log is applied.
    fn is_ahead(&self) -> bool {
        let ahead_ms = |time_ms| self.steady.now_ms().saturating_sub(self.without_offset(time_ms));
        self.agreed_ms().is_some_and(|time_ms| ahead_ms(time_ms) > ABSORBED_MS)
    }

    /// Returns the offset that applies to an entry that is proposed now.
    fn last_offset_ms(&self) -> i64 {
        self.logged_offset.map_or(self.offset_ms, |(_, offset_ms)| offset_ms)
    }

    /// Converts a wall-clock time to a timestamp.
    fn without_offset(&self, time_ms: u64) -> u64 {
        time_ms.saturating_sub_signed(self.last_offset_ms())
    }

    /// Returns the time that a majority of wall clocks has reached, or zero if that is unknown.
    fn reached_ms(&self) -> u64 {
        match self.quorum {
            Quorum::Unchecked => self.wall_ms,
            Quorum::Agreed(time_ms) | Quorum::Reached(time_ms) => time_ms,
        }
    }

    fn update_quorum(&mut self) {
        let now_ms = self.monotonic_ms();
        let lead_ms = difference_ms(self.wall_ms, now_ms);
        // Allow 1 ms of difference, because the two clocks are rounded separately.
        if self.confirmed.is_some_and(|(was, until)| was.abs_diff(lead_ms) <= 1 && now_ms <= until)
        {
            self.quorum = Quorum::Agreed(self.wall_ms);
            return;
        }
        self.quorum = self.compare();
        let ends = self.samples.values().map(|it| it.received_ms.saturating_add(SAMPLE_AGE_MS_MAX));
        let until_ms = ends.filter(|end_ms| *end_ms >= now_ms).min().unwrap_or(u64::MAX);
        self.confirmed = (self.agreed_ms() == Some(self.wall_ms)).then_some((lead_ms, until_ms));
    }

    fn compare(&self) -> Quorum {
        if self.voter_samples().count() + 1 < self.majority {
            return Quorum::Unchecked;
        }
        let is_agreed = |time_ms| self.has_majority(|clock| clock.confirms(time_ms));
        if is_agreed(self.wall_ms) {
            return Quorum::Agreed(self.wall_ms);
        }
        let times = self.estimates().map(|clock| clock.least_ms);
        let reached = times.filter(|time| self.has_majority(|clock| clock.least_ms >= *time)).max();
        match reached {
            Some(time_ms) if is_agreed(time_ms) => Quorum::Agreed(time_ms),
            None if !self.is_running => Quorum::Reached(self.reached_by_old_samples_ms()),
            _ => Quorum::Reached(reached.unwrap_or(0)),
        }
    }

    /// Returns the time that a majority including our wall clock has reached, if expired samples
    /// count too. A leader would otherwise start from the last entry's time, or from 1970, and
    /// the next restart of the cluster would count the difference as downtime.
    fn reached_by_old_samples_ms(&self) -> u64 {
        let advanced = |it: &ClockSample| it.wall_ms.saturating_add(self.age_ms(it));
        let mut times = Vec::from_iter(self.voter_samples().map(advanced));
        times.sort_unstable();
        times.into_iter().rev().take(self.majority.saturating_sub(1)).fold(self.wall_ms, u64::min)
    }

    fn age_ms(&self, sample: &ClockSample) -> u64 {
        self.monotonic_ms().saturating_sub(sample.received_ms)
    }

    fn has_majority(&self, holds: impl Fn(&Estimate) -> bool) -> bool {
        self.estimates().filter(holds).count() >= self.majority
    }

    /// Returns our wall clock and those of the voters with a recent sample.
    fn estimates(&self) -> impl Iterator<Item = Estimate> {
        let own = Estimate { least_ms: self.wall_ms, uncertainty_ms: 0 };
        self.voter_samples().filter_map(|sample| self.estimate(sample)).chain([own])
    }

    fn voter_samples(&self) -> impl Iterator<Item = &ClockSample> {
        self.samples.iter().filter(|(id, _)| self.voters.contains(id)).map(|(_, sample)| sample)
    }

    fn estimate(&self, sample: &ClockSample) -> Option<Estimate> {
        let age_ms = self.age_ms(sample);
        let least_ms = sample.wall_ms.saturating_add(age_ms);
        let counts = !sample.is_expired && age_ms <= SAMPLE_AGE_MS_MAX;
        counts.then_some(Estimate { least_ms, uncertainty_ms: sample.round_trip_ms })
    }

    /// Returns the timestamp for an entry that is proposed now.
    fn timestamp_ms(&self) -> u64 {
        let steady_ms = self.steady.now_ms();
        if self.is_running {
            steady_ms
        } else {
            steady_ms.max(self.without_offset(self.reached_ms()))
        }
    }

    /// Returns the current time, to be compared with the deadlines of the applied keyspace.
    pub(super) fn now_ms(&self) -> u64 {
        self.timestamp_ms().saturating_add_signed(self.offset_ms)
    }

    /// Returns whether a majority of clocks has been sampled together since the start.
    pub(super) fn was_compared(&self) -> bool {
        self.was_compared
    }

    pub(super) fn wall_ms(&self) -> u64 {
        self.wall_ms
    }

    pub(super) fn monotonic_ms(&self) -> u64 {
        self.monotonic_ms.unwrap_or(0)
    }

    /// Returns the time on which a majority of wall clocks agrees.
    pub(super) fn agreed_ms(&self) -> Option<u64> {
        match self.quorum {
            Quorum::Agreed(time_ms) => Some(time_ms),
            Quorum::Unchecked | Quorum::Reached(_) => None,
        }
    }

    /// Returns how far a peer's wall clock is ahead of ours, at least.
    pub(super) fn skew_ms(&self, peer: NodeId) -> Option<i64> {
        let estimate = self.estimate(self.samples.get(&peer)?)?;
        Some(difference_ms(estimate.closest_to(self.wall_ms), self.wall_ms))
    }
}

/// Returns whether two clocks with this difference disagree.
pub(super) fn is_skewed(skew_ms: i64) -> bool {
    skew_ms.unsigned_abs() > TOLERANCE_MS
}

/// Returns `a - b`, saturating.
pub(super) fn difference_ms(a: u64, b: u64) -> i64 {
    a.checked_signed_diff(b).unwrap_or(if a > b { i64::MAX } else { i64::MIN })
}
