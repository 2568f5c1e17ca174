//! Log clock: the timestamps that a leader assigns to entries, checked against a quorum of clocks.
//!
//! A timestamp in the log expires keys for good, so no single wall clock may move it. The log clock
//! runs on the monotonic clock, and jumps forward only to a time that a majority of wall clocks has
//! reached. Every majority includes a correct clock while the wrong ones are a minority.
//!
//! | Wall clocks | Log clock |
//! |---|---|
//! | a majority agrees with ours | our wall clock |
//! | a majority agrees, without ours | the majority's time |
//! | no majority agrees | monotonic, but at least the time that a majority has reached |
//! | the agreed time is behind the log clock | monotonic, so TTLs keep their length |
//!
//! A peer's sample is a lower bound of its clock, because a delayed report only looks older.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::keyspace::command::Stamp;
use raftkv_storage::random::SplitMix64;
use raftkv_storage::types::{Configuration, Index, NodeId};

use crate::limits::Limits;

/// Two clocks agree if they differ by no more than this, plus the round trip of the sample.
const TOLERANCE_MS: u64 = 250;
/// A sample with a longer round trip confirms no time, and counts only as a lower bound.
const ROUND_TRIP_MS_MAX: u64 = 750;
/// A log clock that is no further ahead of the agreed time waits for it. This absorbs rounding,
/// drift and the difference between two leaders, which would otherwise add up.
pub(super) const ABSORBED_MS: u64 = TOLERANCE_MS + ROUND_TRIP_MS_MAX;
/// An older sample does not count: the peer's clock may have been set since.
const SAMPLE_AGE_MS_MAX: u64 = 2_000;

/// A reading of a peer's wall clock.
#[derive(Clone, Copy, Debug)]
struct Sample {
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
    /// Returns the value of the range that is closest to a time.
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
    /// Too few members report a clock. A leader has heard from its voters, so on a leader this
    /// means that they run the first release, and its own clock is the only one.
    Unchecked,
    /// A majority agrees on this time.
    Agreed(u64),
    /// No majority agrees, but one has reached this time.
    Reached(u64),
}

/// The log clock of one replica. Followers keep theirs running, to continue from it when elected.
#[derive(Debug)]
pub(super) struct Clock {
    wall_ms: u64,
    monotonic_ms: Option<u64>,
    now_ms: u64,
    /// The applied log time.
    log_ms: u64,
    /// Log time is ignored until this entry, a clock reset, is applied.
    reset_index: Index,
    is_leader: bool,
    majority: usize,
    /// Only the samples of these peers count toward a majority.
    voters: BTreeSet<NodeId>,
    samples: BTreeMap<NodeId, Sample>,
    quorum: Quorum,
    was_compared: bool,
    /// Whether `now_ms` continues a time on which a majority agreed.
    is_verified: bool,
    /// Draws the seed that accompanies each timestamp.
    seeds: SplitMix64,
}

impl Clock {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            wall_ms: 0,
            monotonic_ms: None,
            now_ms: 0,
            log_ms: 0,
            reset_index: 0,
            is_leader: false,
            majority: 1,
            voters: BTreeSet::new(),
            samples: BTreeMap::new(),
            quorum: Quorum::Unchecked,
            was_compared: false,
            is_verified: false,
            seeds: SplitMix64::new(seed),
        }
    }

    /// Sets whose clocks count, and how many must agree. Forgets the samples of removed nodes.
    pub(super) fn set_members(&mut self, configuration: &Configuration, majority: usize) {
        self.samples
            .retain(|id, _| configuration.is_voter(*id) || configuration.learners.contains(id));
        self.voters.clone_from(&configuration.voters);
        self.majority = majority;
    }

    /// Returns the leader-assigned timestamp, random seed and size limit for the next batch.
    pub(super) fn stamp(&mut self, limits: Limits) -> Stamp {
        let value_bytes_max = limits.value_bytes();
        Stamp { time_ms: self.now_ms(), seed: self.seeds.next_u64(), value_bytes_max }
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
            .insert(peer, Sample { wall_ms, received_ms, round_trip_ms, is_expired: false });
        self.was_compared |= self.has_majority(|_| true);
        self.update(0);
    }

    /// Continues from a peer's [`Clock::verified_ms`] if we have none. After a restart with a slow
    /// clock in the quorum, log time would otherwise lag, and its later jump would shorten TTLs.
    pub(super) fn inherit(&mut self, verified_ms: u64, peer_wall_ms: u64) {
        if !self.is_verified {
            self.now_ms = self.now_ms.max(verified_ms.min(self.wall_ms.max(peer_wall_ms)));
        }
    }

    /// Returns the log clock if it continues a time on which a majority agreed, or else zero.
    pub(super) fn verified_ms(&self) -> u64 {
        if self.is_verified { self.now_ms } else { 0 }
    }

    /// Stops counting the sample of a peer that is unreachable.
    pub(super) fn expire_sample(&mut self, peer: NodeId) {
        if let Some(sample) = self.samples.get_mut(&peer) {
            sample.is_expired = true;
        }
    }

    /// Forgets a peer whose version reports no clock.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.samples.remove(&peer);
    }

    /// Records a change of role. A reset above `commit` may be truncated, so it is forgotten.
    pub(super) fn set_leader(&mut self, is_leader: bool, commit: Index) {
        self.is_leader = is_leader;
        self.reset_index = self.reset_index.min(commit);
        self.update(0);
    }

    /// Goes back to `time_ms`, because the entry at `index` moves log time there. A later entry
    /// with a timestamp of the old timeline would undo the reset and expire keys.
    pub(super) fn reset(&mut self, index: Index, time_ms: u64) {
        self.reset_index = self.reset_index.max(index);
        (self.now_ms, self.log_ms) = (time_ms, 0);
        self.update(0);
    }

    /// Continues from the log time at index `applied`, if that is later.
    pub(super) fn catch_up(&mut self, log_ms: u64, applied: Index) {
        if applied < self.reset_index {
            return;
        }
        if log_ms < self.log_ms {
            // An installed snapshot contains a reset.
            self.reset(applied, log_ms);
        }
        self.log_ms = log_ms;
        self.now_ms = self.now_ms.max(log_ms);
    }

    fn update(&mut self, elapsed_ms: u64) {
        self.quorum = self.compare();
        self.is_verified |= self.agreed_ms().is_some();
        let running_ms = self.now_ms.saturating_add(elapsed_ms);
        let agreed_ms = match self.quorum {
            Quorum::Agreed(time_ms) => time_ms,
            Quorum::Unchecked if self.is_leader => self.wall_ms,
            Quorum::Unchecked => return self.now_ms = running_ms,
            Quorum::Reached(time_ms) => return self.now_ms = running_ms.max(time_ms),
        };
        let is_ahead = |time_ms: u64| time_ms.saturating_sub(agreed_ms) > ABSORBED_MS;
        self.now_ms = if !self.is_leader && !is_ahead(self.log_ms) {
            // A follower has assigned no timestamps, so it may go back.
            agreed_ms.max(self.log_ms)
        } else if is_ahead(running_ms) {
            running_ms
        } else {
            self.now_ms.max(agreed_ms)
        };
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
            _ => Quorum::Reached(reached.unwrap_or(0)),
        }
    }

    fn has_majority(&self, holds: impl Fn(&Estimate) -> bool) -> bool {
        self.estimates().filter(holds).count() >= self.majority
    }

    /// Returns our wall clock and those of the voters with a recent sample.
    fn estimates(&self) -> impl Iterator<Item = Estimate> {
        let own = Estimate { least_ms: self.wall_ms, uncertainty_ms: 0 };
        self.voter_samples().filter_map(|sample| self.estimate(sample)).chain([own])
    }

    fn voter_samples(&self) -> impl Iterator<Item = &Sample> {
        self.samples.iter().filter(|(id, _)| self.voters.contains(id)).map(|(_, sample)| sample)
    }

    fn estimate(&self, sample: &Sample) -> Option<Estimate> {
        let age_ms = self.monotonic_ms().saturating_sub(sample.received_ms);
        let least_ms = sample.wall_ms.saturating_add(age_ms);
        let counts = !sample.is_expired && age_ms <= SAMPLE_AGE_MS_MAX;
        counts.then_some(Estimate { least_ms, uncertainty_ms: sample.round_trip_ms })
    }

    /// Returns the timestamp for an entry that is proposed now.
    pub(super) fn now_ms(&self) -> u64 {
        match self.quorum {
            Quorum::Unchecked => self.now_ms.max(self.wall_ms),
            Quorum::Agreed(_) | Quorum::Reached(_) => self.now_ms,
        }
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
