//! The subcommands, one module each, and the flags and steps that several of them share.

mod aborting_entry;
pub mod archive;
pub mod backup;
pub mod certs;
mod check;
pub mod cluster;
pub mod completions;
mod destination;
pub mod dev;
pub mod export;
pub mod import;
pub(crate) mod init;
pub mod inspect;
mod intent;
pub mod man;
mod old_nodes;
pub(crate) mod proxy;
pub mod recover;
mod remote;
mod reshard;
pub mod restore;
pub mod serve;
mod stdin;
mod stored;
mod target;
mod timeline_plan;
pub mod writes;
