//! Certificates and keys: reading, checking, issuing and reloading them, and the identity of peers.
//!
//! rustls with ring does all cryptography. The listeners' side of a handshake is in
//! `raftkv_support::tls`.

#![allow(missing_docs, reason = "most items are public only for the crates above this one")]

pub mod certificate;
pub mod client;
mod expiry;
pub mod issue;
pub mod members;
pub mod node;
pub mod pem;
pub mod reload;
pub mod server;
mod settings;
pub mod trust;

pub use pem::PemError;
pub use settings::{AuthClients, TlsConfig};
