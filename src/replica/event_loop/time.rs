//! Points in time, on a real or a simulated clock.

use core::fmt::Debug;
use core::time::Duration;
use std::ops::{Add, Sub};

/// A reading of the caller's monotonic clock.
pub trait Time: Copy + Debug + Ord + Add<Duration, Output = Self> + Sub<Output = Duration> {}

impl<T: Copy + Debug + Ord + Add<Duration, Output = T> + Sub<Output = Duration>> Time for T {}
