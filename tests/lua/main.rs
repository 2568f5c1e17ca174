//! Lua scripting, tested in process.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod allocations;
mod api;
mod clock;
mod costs;
mod functions;
mod leader;
mod libraries;
mod limits;
mod progress;
mod sandbox;
mod scripts;
