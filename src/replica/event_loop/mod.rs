//! The event loop's decisions that need no I/O, which the node and the simulator share.

mod admission;
mod merged;
mod ticker;
mod time;

pub use admission::{Admission, Capacity, QueuedWrite};
pub use merged::{DepartedClients, MergedOutcome};
pub use ticker::{TICK, Ticker};
pub use time::Time;
