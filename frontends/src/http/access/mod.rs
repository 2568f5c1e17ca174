//! Checks of who sends a request: its credentials, its Host header and its origin.

pub(crate) mod auth;
pub(crate) mod host;
pub(crate) mod origin;
