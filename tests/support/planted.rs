//! A variant of the `raftkv` program in which tests can make commands panic or abort.
//!
//! If the environment variable `PLANT_FAULTS` is set, a command fails when one of its arguments is
//! exactly `FAULT:POINT`. The fault is `panic` or `abort`. The point is `estimate`, `start`,
//! `changed` or `library`; see [`Point`]. Packages and `cargo install` do not build this program.

use std::process::ExitCode;

use raftkv::allocator::Allocator;
use raftkv_storage::keyspace::panics::{self, Point};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn fail_at_marker(point: Point, _command: &str, args: &[&[u8]]) {
    let name: &[u8] = match point {
        Point::Estimate => b"estimate",
        Point::Start => b"start",
        Point::Changed => b"changed",
        Point::Library => b"library",
        _ => return,
    };
    let has_marker = |fault: &[u8]| args.iter().any(|arg| arg.strip_prefix(fault) == Some(name));
    if has_marker(b"abort:") {
        std::process::abort();
    }
    // The message quotes the arguments, so that tests can check that no log shows it.
    assert!(!has_marker(b"panic:"), "planted: {}", args.join(&b' ').escape_ascii());
}

fn main() -> ExitCode {
    if std::env::var_os("PLANT_FAULTS").is_some() {
        panics::set_probe(fail_at_marker);
    }
    raftkv::cli::main()
}
