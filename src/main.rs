//! The `raftkv` binary: installs the allocator and runs the command line.

use std::process::ExitCode;

use raftkv::allocator::Allocator;
use raftkv_frontends::commit;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// The commit being built. Cargo tracks the reflog, so a new commit rebuilds only this crate.
const CHECKED_OUT_COMMIT: Option<[u8; commit::DIGITS]> =
    commit::newest_in(include_bytes!(env!("GIT_REFLOG")));

fn main() -> ExitCode {
    match CHECKED_OUT_COMMIT {
        Some(hash) => commit::set(&hash),
        None => commit::set(option_env!("SOURCE_COMMIT").unwrap_or_default().as_bytes()),
    }
    raftkv::cli::main()
}
