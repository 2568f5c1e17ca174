//! Crashes, errors and rot on a simulated disk under the real log, snapshots and data directory.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod crashes;
mod errors;
mod install;
mod life;
mod model;
mod recovery;
mod rot;
mod script;
