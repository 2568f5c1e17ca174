//! Cooperative scheduling of long reads: a command reports its progress, and the node may pause or
//! stop it.
//!
//! A log entry is applied without a supervisor, so apply reads no clock and is never cut short.

use std::cell::{Cell, OnceCell};
use std::fmt::Debug;
use std::panic::RefUnwindSafe;

use super::reply::Reply;

/// The steps between two calls of the supervisor. A step takes a few nanoseconds.
const POLL_STEPS: usize = 16 << 10;
/// A command reports this much more working memory than it needs, so that it reports less often.
const SPARE_BYTES: usize = 64 << 10;

/// The node's control over a read that runs outside the log.
pub trait Supervisor: Debug + Send + Sync + RefUnwindSafe {
    /// Returns the time on a monotonic clock.
    fn now_ms(&self) -> u64;

    /// Returns whether the read goes on: it is still wanted, and its deadline has not passed. This
    /// may block while other reads run. Until its next call, the read holds at most `bytes` of
    /// working memory. `None` means that it may need all that it has reserved.
    fn may_continue(&self, _bytes: Option<usize>, deadline_ms: u64) -> bool {
        self.now_ms() <= deadline_ms
    }
}

/// Calls the supervisor of one command at intervals, if there is one.
#[derive(Debug)]
pub(crate) struct Watchdog<'a> {
    supervisor: Option<&'a dyn Supervisor>,
    steps_until_poll: Cell<usize>,
    announced_bytes: Cell<Option<usize>>,
    /// The timeout's duration, and its deadline.
    timeout_ms: Cell<(u64, u64)>,
    /// The reply of a command that has been stopped.
    error: OnceCell<Reply>,
}

impl<'a> Watchdog<'a> {
    pub(crate) fn new(supervisor: Option<&'a dyn Supervisor>) -> Self {
        Self {
            supervisor,
            steps_until_poll: Cell::new(POLL_STEPS),
            announced_bytes: Cell::new(None),
            timeout_ms: Cell::new((0, u64::MAX)),
            error: OnceCell::new(),
        }
    }

    /// Limits the time of the command from now on. Zero means no limit.
    pub(crate) fn set_timeout(&self, ms: u64) {
        if let Some(supervisor) = self.supervisor.filter(|_| ms > 0) {
            self.timeout_ms.set((ms, supervisor.now_ms().saturating_add(ms)));
        }
    }

    /// Counts some work, and returns whether the command goes on. If not, its result is meaningless
    /// and it must return the error of [`Watchdog::check`].
    #[inline]
    pub(crate) fn tick(&self, steps: usize) -> bool {
        self.steps_until_poll.update(|left| left.saturating_sub(steps));
        self.steps_until_poll.get() > 0 || self.poll().is_ok()
    }

    /// Announces the total working memory that the command is about to hold.
    pub(crate) fn hold(&self, bytes: usize) -> Result<(), Reply> {
        if self.announced_bytes.get().is_some_and(|announced| bytes <= announced) {
            return Ok(());
        }
        self.announced_bytes.set(Some(bytes.saturating_add(bytes / 4 + SPARE_BYTES)));
        self.poll()
    }

    /// Calls the supervisor now.
    #[cold]
    pub(crate) fn poll(&self) -> Result<(), Reply> {
        self.check()?;
        let (ms, deadline_ms) = self.timeout_ms.get();
        match self.supervisor {
            Some(it) if !it.may_continue(self.announced_bytes.get(), deadline_ms) => {
                self.steps_until_poll.set(0);
                // Clients match on Redis' words "Timeout limit was reached".
                let text = if it.now_ms() > deadline_ms {
                    format!("Timeout limit was reached: the query exceeds the limit of {ms} ms")
                } else {
                    "ERR the read was stopped because its client has closed the connection".into()
                };
                Err(self.error.get_or_init(|| Reply::error(text)).clone())
            }
            _ => {
                self.steps_until_poll.set(POLL_STEPS);
                Ok(())
            }
        }
    }

    /// Fails if the command has been stopped.
    #[inline]
    pub(crate) fn check(&self) -> Result<(), Reply> {
        self.error.get().map_or(Ok(()), |error| Err(error.clone()))
    }
}
