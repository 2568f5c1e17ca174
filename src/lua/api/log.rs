//! `redis.log`: writes a script's text to the node's log, escaped, truncated and rate-limited.

use std::cell::{Cell, RefCell};

use raftkv_support::rate_limit::RateLimiter;
use tokio::time::Instant;
use tracing::{debug, enabled, info, warn};

use super::errors::raise;
use crate::vm::stack::{Exit, NativeResult, Stack};

const LEVELS: [&str; 4] = ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"];
const NOTICE: i32 = 2;
const WARNING: i32 = 3;
const LINE_BYTES_MAX: usize = 1024;
const LINES_PER_SECOND: u32 = 100;

struct ScriptLog {
    limiter: RefCell<RateLimiter>,
    /// The lines that were over the rate limit since the last one written.
    dropped: Cell<u64>,
}

/// Adds `log` and its levels to the table on top.
pub(super) fn install(stack: &mut Stack<'_>) {
    for (level, name) in (0..).zip(LEVELS) {
        stack.push_number(level.into());
        stack.set_field(-2, name);
    }
    let log = ScriptLog {
        limiter: RateLimiter::new(LINES_PER_SECOND, LINES_PER_SECOND).into(),
        dropped: 0.into(),
    };
    stack.define(-1, "log", move |stack| log.write(stack));
}

impl ScriptLog {
    fn write(&self, stack: &mut Stack<'_>) -> NativeResult {
        let level = match (stack.top(), stack.int(1)) {
            (..2, _) => Err("redis.log() requires two arguments or more."),
            (_, None) => Err("First argument must be a number (log level)."),
            (_, Some(level @ 0..=WARNING)) => Ok(level),
            _ => Err("Invalid debug level."),
        };
        let level = level.map_err(|problem| raise(stack, problem))?;
        if (level >= NOTICE || enabled!(tracing::Level::DEBUG)) && self.admit() {
            let words = (2..=stack.top()).filter_map(|slot| stack.text(slot));
            let bytes = words.flat_map(|word| b" ".iter().chain(word)).skip(1);
            let bytes: Vec<u8> = bytes.take(LINE_BYTES_MAX).copied().collect();
            let text = String::from_utf8_lossy(&bytes);
            let dropped = Some(self.dropped.take()).filter(|lines| *lines > 0);
            match level {
                WARNING => warn!(?text, dropped, "script log"),
                NOTICE => info!(?text, dropped, "script log"),
                _ => debug!(?text, dropped, "script log"),
            }
        }
        Ok(Exit::Return(0))
    }

    fn admit(&self) -> bool {
        let now = Instant::now();
        if self.limiter.borrow().wait(now).is_some() {
            self.dropped.update(|lines| lines + 1);
            return false;
        }
        self.limiter.borrow_mut().record(1, now);
        true
    }
}
