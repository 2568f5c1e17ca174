//! The clock that TIME reads in a script: log time, which TTLs refer to, plus the time since log
//! time last changed.
//!
//! Log time has whole milliseconds and is taken before a script starts, so that sum can step back.
//! TIME never does, and each script sees a later microsecond than all scripts before it: rate
//! limiters use the result as the ID of a request.

use std::time::{Duration, Instant};

use raftkv_storage::keyspace::Reply;

/// If log time moves back by more than this, the operator has reset it, and TIME follows.
const RESET_MIN: Duration = Duration::from_secs(1);

pub(crate) struct Clock {
    log_time: Duration,
    since: Instant,
    /// The last result of TIME.
    last: Duration,
    /// The least amount by which the next result exceeds the last. It is zero after a script's
    /// first call, or a loop of calls could run the clock ahead.
    step: Duration,
}

impl Clock {
    pub(crate) fn new() -> Self {
        let zero = Duration::ZERO;
        Self { log_time: zero, since: Instant::now(), last: zero, step: zero }
    }

    pub(crate) fn begin_script(&mut self, log_time: Duration) {
        if log_time + RESET_MIN < self.log_time {
            self.last = log_time;
        }
        if log_time != self.log_time {
            (self.log_time, self.since) = (log_time, Instant::now());
        }
        self.step = Duration::from_micros(1);
    }

    pub(crate) fn time(&mut self) -> Reply {
        let earliest = self.last + std::mem::take(&mut self.step);
        self.last = earliest.max(self.log_time + self.since.elapsed());
        let parts = [self.last.as_secs(), self.last.subsec_micros().into()];
        Reply::Array(parts.map(|part| Reply::Bulk(part.to_string().into())).into())
    }
}
