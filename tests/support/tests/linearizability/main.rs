//! Tests of the linearizability checker itself.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod examples;
mod random;
