//! Linux, the production platform.

mod btrfs;
mod cgroup;
mod changes;
mod files;
mod process;

pub(super) struct Linux;
