//! Crash-consistency tests: the real log, snapshots and data directory on a simulated disk, under
//! crashes, I/O errors and corruption.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod crashes;
mod errors;
mod install;
mod life;
mod model;
mod recovery;
mod rot;
mod script;
