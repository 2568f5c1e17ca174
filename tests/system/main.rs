//! System tests: long-running suites against real processes, one subcommand each.
//!
//! `cargo test --test system -- SUITE [OPTIONS]` runs one suite. Without a suite, as in a plain
//! `cargo test`, the short forms of the [`QUICK`] suites run in turn.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod architectures;
mod clients;
#[cfg(target_os = "linux")]
mod deploy;
#[cfg(target_os = "linux")]
mod disks;
#[cfg(target_os = "linux")]
mod floods;
mod monitoring;
#[cfg(target_os = "linux")]
mod nemesis;
mod redis_py;
mod redis_suite;
mod sharding;

use std::process::{Command, ExitCode};

struct Suite {
    name: &'static str,
    about: &'static str,
    main: fn() -> ExitCode,
}

const SUITES: &[Suite] = &[
    Suite { name: "architectures", about: "arm64 beside x86-64 nodes", main: architectures::main },
    Suite { name: "clients", about: "Redis client libraries during failover", main: clients::main },
    #[cfg(target_os = "linux")]
    Suite { name: "deploy", about: "the crates and the Helm chart", main: deploy::main },
    #[cfg(target_os = "linux")]
    Suite { name: "disks", about: "power cuts and I/O errors (needs root)", main: disks::main },
    #[cfg(target_os = "linux")]
    Suite { name: "floods", about: "connection and request floods", main: floods::main },
    Suite { name: "monitoring", about: "metrics, alerts and dashboard", main: monitoring::main },
    #[cfg(target_os = "linux")]
    Suite { name: "nemesis", about: "fault injection with history checks", main: nemesis::main },
    Suite { name: "redis_py", about: "redis-py's JSON and search tests", main: redis_py::main },
    Suite { name: "redis_suite", about: "Redis' own Tcl test suite", main: redis_suite::main },
    Suite { name: "sharding", about: "two clusters behind a proxy", main: sharding::main },
];

/// The suites that a plain `cargo test` runs. CI runs each of the others in a job of its own.
const QUICK: [&str; 4] = ["monitoring", "nemesis", "redis_py", "sharding"];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let first = arguments.first().map_or("", String::as_str);
    if let Some(suite) = SUITES.iter().find(|suite| suite.name == first) {
        return (suite.main)();
    }
    if matches!(first, "--help" | "-h") {
        println!("usage: cargo test --test system -- [SUITE [OPTIONS | --help]]\n");
        SUITES.iter().for_each(|suite| println!("  {:15}{}", suite.name, suite.about));
        println!("\nWithout a suite, runs the short forms of {}.", QUICK.join(", "));
        return ExitCode::SUCCESS;
    }
    // One process per suite: they change process-wide state, such as the mount namespace.
    let program = std::env::current_exe().unwrap();
    let mut outcome = ExitCode::SUCCESS;
    for Suite { name, .. } in SUITES.iter().filter(|suite| QUICK.contains(&suite.name)) {
        let status = Command::new(&program).arg(name).args(&arguments).status().unwrap();
        if !status.success() {
            println!("FAILED: suite {name} ({status})");
            outcome = ExitCode::FAILURE;
        }
    }
    outcome
}
