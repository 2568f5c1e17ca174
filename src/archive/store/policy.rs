//! The policy for every S3 request: when it has stalled, and whether and when it is repeated.
//!
//! Only a lack of progress ends a request, never its total time. This module reads no clock.

use std::time::Duration;

const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Sent bytes may wait in socket buffers and proxies, where their progress cannot be seen.
const DRAIN_BYTES_PER_SECOND: u64 = 32 << 10;
const DRAIN_TIME_MAX: Duration = Duration::from_secs(40);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// The retry limit for a store that has never answered, whose address is probably wrong.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(10);
/// A longer outage is shown to the operator.
pub(crate) const BRIEF_OUTAGE: Duration = Duration::from_secs(3);
/// Transient S3 error codes. They can come with status 400 or 409, or 200 on completing an upload.
const TRANSIENT_CODES: &str = "RequestTimeout IncompleteBody BadDigest OperationAborted SlowDown \
                               InternalError ServiceUnavailable";

/// Returns whether an HTTP status and S3 error code indicate a transient failure.
pub(super) fn is_transient(status: u16, code: Option<&str>) -> bool {
    // 501 and 505 mean unsupported, and 507 means full.
    matches!(status, 408 | 429 | 500..) && !matches!(status, 501 | 505 | 507)
        || TRANSIENT_CODES.split(' ').any(|it| Some(it) == code)
}

/// Returns how long an attempt may make no progress, after it took `sending` to send `sent_bytes`.
/// Each earlier stall doubles the timeout, at most twice, so that a very slow link succeeds.
pub(super) fn stall_timeout(sent_bytes: u64, sending: Duration, stalls: u32) -> Duration {
    let drain = Duration::from_secs(sent_bytes / DRAIN_BYTES_PER_SECOND).min(DRAIN_TIME_MAX);
    (STALL_TIMEOUT + drain + sending) * (1 << stalls.min(2))
}

/// The failures of one request since its last progress.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outage {
    pub(super) retries: u32,
    /// The time since the first failure.
    pub(super) elapsed: Duration,
    /// The time since any request first failed, if the store has never answered.
    pub(super) unanswered: Option<Duration>,
    /// Whether the caller reports a failure and repeats the call, without losing work.
    pub(super) caller_retries: bool,
}

impl Outage {
    /// Returns the pause before the next attempt, or `None` to give up. `jitter` is random.
    pub(super) fn backoff(self, jitter: u8) -> Option<Duration> {
        let longest = (BACKOFF_MIN * (1 << self.retries.min(8))).min(BACKOFF_MAX);
        let pause = longest - longest * jitter.into() / 512;
        let limit = if self.caller_retries { BRIEF_OUTAGE } else { OUTAGE_TIMEOUT };
        let is_unknown = self.unanswered.is_some_and(|it| it + pause > CONTACT_TIMEOUT);
        (self.elapsed + pause < limit && !is_unknown).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of retries, and the seconds that they take.
    fn exhaust(mut outage: Outage) -> (u32, u64) {
        while let Some(pause) = outage.backoff(0) {
            (outage.retries, outage.elapsed) = (outage.retries + 1, outage.elapsed + pause);
            outage.unanswered = outage.unanswered.map(|it| it + pause);
        }
        (outage.retries, outage.elapsed.as_secs())
    }

    #[test]
    fn retries_back_off_and_end() {
        let outage = Outage::default();
        assert_eq!(exhaust(outage), (28, 116));
        assert_eq!(exhaust(Outage { unanswered: Some(Duration::ZERO), ..outage }), (6, 6));
        assert_eq!(exhaust(Outage { caller_retries: true, ..outage }), (4, 1));
    }
}
