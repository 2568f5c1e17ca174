//! The subcommands, one module each, and the flags and steps that several of them share.

pub mod archive;
pub mod backup;
pub mod certs;
mod check;
pub mod cluster;
pub mod completions;
pub mod dev;
pub mod export;
pub mod import;
pub mod inspect;
pub mod man;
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
