//! The schedule of the event loop, which the node and the simulator share.

mod ticker;
mod time;

pub use ticker::{TICK, Ticker};
pub use time::Time;
