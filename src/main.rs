//! The `raftkv` binary: installs the allocator and runs the command line.

use std::process::ExitCode;

use raftkv::allocator::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    raftkv::cli::main()
}
