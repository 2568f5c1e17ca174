//! Node configuration: turns flags and environment variables ([`ServeArgs`]) into a [`Config`].
//!
//! A configuration file adds flags before they are parsed. A program uses [`ConfigBuilder`].
//! Validation runs before the data directory is touched or a port is opened.

#![allow(missing_docs, reason = "most items are public only for the crates above this one")]

pub mod addresses;
mod builder;
pub mod checks;
mod error;
pub mod flags;
pub mod protection;
mod serve_args;
pub mod sources;
mod system;
mod validated;
mod warnings;

pub use builder::ConfigBuilder;
pub use error::{ConfigError, invalid};
pub use flags::archive::ArchiveConfig;
pub use flags::common::{ClientConfig, CommonArgs};
pub use flags::operations::{BackupSchedule, MembershipConfig, OperationsArgs};
pub use flags::security::Security;
pub use flags::shards::ShardConfig;
pub use flags::store::StoreArgs;
pub use flags::users::UsersConfig;
pub use serve_args::{LogFormat, ServeArgs, value_bytes};
pub use sources::secret::Secret;
pub use validated::{Config, ReadMode};
