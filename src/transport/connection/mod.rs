//! Connections between nodes: dialling, listening, peer identity, timeouts and link state.

pub mod connector;
pub(crate) mod empty_reports;
mod handshake;
pub mod identity;
pub(crate) mod incoming;
pub mod keyring;
pub mod listener;
pub mod login;
pub mod network;
mod ranking;
pub(crate) mod responses;
mod socket;
pub(crate) mod timeouts;
