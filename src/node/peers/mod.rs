//! The node's peers: their addresses, and the exchanges with them outside of Raft.
//!
//! The event loop keeps the [`address_book`] and publishes its routes as [`contacts`]. Every
//! per-peer task follows those.

pub(crate) mod address_book;
pub(crate) mod advertise;
pub(crate) mod contacts;
pub(crate) mod recency;
mod report_format;
pub(crate) mod reports;
mod standing;
pub(crate) mod subscriptions;
#[cfg(test)]
mod tests;
