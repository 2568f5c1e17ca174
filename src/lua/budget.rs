//! Time and memory budget of library functions.
//!
//! The interpreter's instruction hook does not run inside a native function, and its memory limit
//! does not cover buffers on the Rust heap. Library functions enforce both through a [`Budget`].

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;

/// Steps between two calls of the stop condition, which may read a clock.
const POLL_INTERVAL_STEPS: usize = 16 * 1024;
const DEFAULT_MAX_OUTPUT_BYTES: usize = 512 << 20;

/// The reason that a library function has to give up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Exhausted {
    /// The stop condition holds.
    #[error("script interrupted")]
    Time,
    /// The result would be larger than the cap on output.
    #[error("not enough memory")]
    Memory,
}

/// Limits shared by the engine and the library functions. Clones refer to the same state.
#[derive(Clone)]
pub struct Budget(Rc<BudgetState>);

struct BudgetState {
    should_stop: Box<dyn Fn() -> bool>,
    steps_until_poll: Cell<usize>,
    max_output_bytes: Cell<usize>,
    reserved_bytes: Cell<usize>,
    is_memory_exceeded: Cell<bool>,
    reached_limit: Cell<Option<String>>,
    generation: Cell<u64>,
}

impl Budget {
    /// Creates a budget that runs out when `should_stop` returns true. Output is capped at 512 MiB.
    pub fn new(should_stop: impl Fn() -> bool + 'static) -> Self {
        Self(Rc::new(BudgetState {
            should_stop: Box::new(should_stop),
            steps_until_poll: Cell::new(POLL_INTERVAL_STEPS),
            max_output_bytes: Cell::new(DEFAULT_MAX_OUTPUT_BYTES),
            reserved_bytes: Cell::new(0),
            is_memory_exceeded: Cell::new(false),
            reached_limit: Cell::new(None),
            generation: Cell::new(0),
        }))
    }

    /// Caps the total size of the buffers that library functions hold at one time.
    pub fn set_max_output_bytes(&self, bytes: usize) {
        self.0.max_output_bytes.set(bytes);
    }

    /// Whether the cap was exceeded since [`Self::reset`], even if the script caught the error.
    pub fn is_memory_exceeded(&self) -> bool {
        self.0.is_memory_exceeded.get()
    }

    /// Prepares for the next script: clears the "memory exceeded" flag, and discards the settings
    /// of the global `cjson`.
    pub fn reset(&self) {
        self.0.is_memory_exceeded.set(false);
        self.0.reached_limit.set(None);
        self.0.generation.set(self.generation() + 1);
    }

    /// Counts the calls of [`Self::reset`], and so identifies the running script.
    pub(crate) fn generation(&self) -> u64 {
        self.0.generation.get()
    }

    pub(crate) fn set_memory_exceeded(&self) {
        self.0.is_memory_exceeded.set(true);
    }

    /// Records that the script has hit a limit that Redis lacks. Its writes are then discarded.
    pub(crate) fn note_limit(&self, message: &str) {
        self.0.reached_limit.set(Some(message.to_owned()));
    }

    pub(crate) fn take_reached_limit(&self) -> Option<String> {
        self.0.reached_limit.take()
    }

    pub(crate) fn reservation(&self) -> Reservation<'_> {
        Reservation { budget: self, bytes: 0 }
    }

    /// Accounts for work, and polls the stop condition at intervals. One step is about the cost of
    /// examining one byte.
    #[inline]
    pub fn spend(&self, steps: usize) -> Result<(), Exhausted> {
        match self.0.steps_until_poll.get().checked_sub(steps) {
            Some(left) => self.0.steps_until_poll.set(left),
            None if (self.0.should_stop)() => return Err(Exhausted::Time),
            None => self.0.steps_until_poll.set(POLL_INTERVAL_STEPS),
        }
        Ok(())
    }

    /// Checks that a result of this size is within the cap, and sets the flag if it is not.
    #[inline]
    fn check_output(&self, bytes: usize) -> Result<(), Exhausted> {
        if bytes.saturating_add(self.0.reserved_bytes.get()) > self.0.max_output_bytes.get() {
            self.set_memory_exceeded();
            return Err(Exhausted::Memory);
        }
        Ok(())
    }
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Budget").finish_non_exhaustive()
    }
}

/// Bytes that count against the cap until this is dropped. Calls nest through the callback of
/// `string.gsub`, so a cap on each buffer alone would not bound their sum.
pub(crate) struct Reservation<'a> {
    budget: &'a Budget,
    bytes: usize,
}

impl Reservation<'_> {
    /// Reserves more bytes, and accounts for the time that it takes to fill them.
    #[inline]
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), Exhausted> {
        self.budget.check_output(bytes)?;
        self.bytes += bytes;
        self.budget.0.reserved_bytes.update(|reserved| reserved + bytes);
        self.budget.spend(bytes)
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.budget.0.reserved_bytes.update(|reserved| reserved - self.bytes);
    }
}
