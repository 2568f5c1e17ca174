//! Jepsen-style fault injection: real clusters under load, with network, process, clock and disk
//! faults.
//!
//! ```text
//! cargo test --test system -- nemesis --minutes 5 [--forward] [--scripts] [--membership]
//! ```
//!
//! A run consists of rounds. In each, RESP and HTTP clients write unique values while a sequence of
//! faults is injected. Then all faults are healed, and the cluster must recover promptly. Each
//! key's history, including a final read, must be linearizable; counters must match their
//! increments; and all nodes must hold the same state. With `--membership`, the members change
//! during the faults.

mod arguments;
mod clients;
mod injector;
mod links;
mod members;
mod places;
mod plan;
mod record;
mod run;

pub(crate) fn main() -> std::process::ExitCode {
    run::main()
}
