//! The `raftkv` binary: installs the allocator and runs the command line.

use std::process::ExitCode;

use raftkv::allocator::Allocator;
use raftkv_support::commit;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    commit::set(option_env!("SOURCE_COMMIT").unwrap_or_default().as_bytes());
    raftkv::cli::main()
}
