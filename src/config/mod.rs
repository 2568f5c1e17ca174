//! Node configuration: turns flags and environment variables ([`ServeArgs`]) into a [`Config`].
//!
//! Validation runs before the data directory is touched or a port is opened.

pub(crate) mod addresses;
mod args;
mod error;
mod validated;

pub(crate) use args::value_bytes;
pub use args::{Defaulted, LogFormat, ServeArgs};
pub use error::ConfigError;
pub use validated::{Config, ReadMode};
