//! Node configuration: turns flags and environment variables ([`ServeArgs`]) into a [`Config`].
//!
//! A configuration file adds flags before they are parsed. A program uses [`ConfigBuilder`].
//! Validation runs before the data directory is touched or a port is opened.

#[doc(hidden)]
pub mod addresses;
mod archive;
mod args;
mod builder;
#[doc(hidden)]
pub mod checks;
mod common;
#[doc(hidden)]
pub mod credentials;
#[doc(hidden)]
pub mod environment;
mod error;
pub(crate) mod file;
mod operations;
pub(crate) mod paths;
pub(crate) mod redis_conf;
pub(crate) mod secret;
mod security;
mod shards;
pub(crate) mod source;
#[doc(hidden)]
pub mod store;
pub(crate) mod tls;
pub(crate) mod users;
mod validated;
mod warnings;

#[doc(hidden)]
pub use archive::ArchiveConfig;
pub(crate) use args::value_bytes;
pub use args::{LogFormat, ServeArgs};
pub use builder::ConfigBuilder;
pub use common::CommonArgs;
pub use error::ConfigError;
pub(crate) use error::invalid;
pub use operations::OperationsArgs;
pub use secret::Secret;
#[doc(hidden)]
pub use shards::ShardConfig;
#[doc(hidden)]
pub use store::StoreArgs;
pub use users::UsersConfig;
pub use validated::{BackupSchedule, ClientConfig, Config, MembershipConfig, ReadMode};
