//! Tests of the Raft core: scripted scenarios, the rules of the paper, and random schedules.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod bootstrap;
mod course;
mod eviction;
mod fence;
mod idle;
mod pacing;
mod paper;
mod random;
mod scenarios;
mod script;
mod server;
mod slow_transfer;
mod status;
mod stored_log;
mod withheld;
