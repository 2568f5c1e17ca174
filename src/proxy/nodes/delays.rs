//! Decides from the round trips of the probes whether a node hangs or is slow.
//!
//! A delay that all nodes have is caused by the path or by the proxy's own host, and a move would
//! gain nothing. So each node is judged against the recent delays of the others.

/// A node hangs if its probe takes longer than `HANG_MS`, and also `HANG_LATENCIES` times as long
/// as both its own usual round trip and the recent delay of the fastest other node.
const HANG_MS: u64 = 500;
const HANG_LATENCIES: u64 = 4;
/// A node is slow from this latency above three times the lowest, and recovers below half of that.
const SLOW_MARGIN_MS: u64 = 50;
/// A long round trip counts as recent for this long. A full queue on the path drops packets, and
/// TCP may repeat one only after that queue has drained.
const PEAK_MS: u64 = 5_000;
/// The most time that passes for a [`RunningClock`] between two readings.
const STEP_MS_MAX: u64 = 100;

/// The time for which the proxy has run. It nearly stands still while the proxy is paused or short
/// of CPU, because the answer to a probe may then have arrived without being read.
#[derive(Debug, Default)]
pub struct RunningClock {
    running_ms: u64,
    read_ms: u64,
}

impl RunningClock {
    /// Returns the time. A running proxy must call this at least every 50 ms.
    pub fn read(&mut self, now_ms: u64) -> u64 {
        self.running_ms += now_ms.saturating_sub(self.read_ms).min(STEP_MS_MAX);
        self.read_ms = self.read_ms.max(now_ms);
        self.running_ms
    }
}

/// The round trips of one node's probes.
#[derive(Debug, Default)]
pub(super) struct Delays {
    /// When the unanswered probe was sent.
    pub(super) asked_ms: Option<u64>,
    /// The moving average.
    pub(super) latency_ms: u64,
    /// The longest recent round trip, and when it has ended.
    peak_ms: u64,
    peak_at_ms: u64,
    /// It stays set until the node answers or fails.
    pub(super) hangs: bool,
    pub(super) is_slow: bool,
}

impl Delays {
    pub(super) fn note_answer(&mut self, now_ms: u64) {
        let taken_ms = self.pending_ms(now_ms);
        if taken_ms >= self.recent_ms(now_ms) {
            (self.peak_ms, self.peak_at_ms) = (taken_ms, now_ms);
        }
        // One long pause must not raise the limit for the next one much.
        self.latency_ms = (7 * self.latency_ms + taken_ms.min(HANG_MS)) / 8;
        // One answer after a hang must not bring the clients back.
        self.is_slow |= self.hangs;
        self.end_probe();
    }

    pub(super) fn end_probe(&mut self) {
        (self.asked_ms, self.hangs) = (None, false);
    }

    fn pending_ms(&self, now_ms: u64) -> u64 {
        self.asked_ms.map_or(0, |asked_ms| now_ms - asked_ms)
    }

    /// Returns the longest recent round trip, including the one that has not ended.
    pub(super) fn recent_ms(&self, now_ms: u64) -> u64 {
        let is_recent = now_ms - self.peak_at_ms < PEAK_MS;
        self.pending_ms(now_ms).max(if is_recent { self.peak_ms } else { 0 })
    }

    /// Returns whether the probe takes too long by this node's own measure.
    pub(super) fn is_overdue(&self, now_ms: u64) -> bool {
        self.pending_ms(now_ms) > HANG_MS.max(HANG_LATENCIES * self.latency_ms)
    }

    /// `common_ms` is the lowest [recent delay](Delays::recent_ms) of the other nodes. It excuses
    /// a delay only up to `timeout_ms`.
    pub(super) fn judge_hang(&mut self, common_ms: u64, timeout_ms: u64, now_ms: u64) {
        let excused_ms = timeout_ms.min(HANG_LATENCIES * common_ms);
        self.hangs |= self.is_overdue(now_ms) && self.pending_ms(now_ms) >= excused_ms;
    }

    /// `lowest_ms` is the lowest latency of all nodes.
    pub(super) fn judge_latency(&mut self, lowest_ms: u64, common_ms: u64) {
        let limit_ms = |usual_ms: u64| 3 * usual_ms + SLOW_MARGIN_MS;
        self.is_slow = match self.is_slow {
            true => self.latency_ms > limit_ms(lowest_ms) / 2,
            false => self.latency_ms > limit_ms(lowest_ms.max(common_ms)),
        };
    }
}
