//! Node configuration: turns flags and environment variables ([`ServeArgs`]) into a [`Config`].
//!
//! Validation runs before the data directory is touched or a port is opened.

pub(crate) mod addresses;
mod args;
mod common;
mod error;
mod validated;

pub(crate) use args::value_bytes;
pub use args::{Defaulted, LogFormat, ServeArgs};
pub use common::CommonArgs;
pub use error::ConfigError;
pub use validated::{ClientConfig, Config, ReadMode};
