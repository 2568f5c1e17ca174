//! Tests of the peer protocol: its wire format, and transports that talk over loopback.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod resume;
mod transport;
mod wire;
