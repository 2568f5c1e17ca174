//! Jepsen-style fault injection: real clusters under load, with network, process, clock and disk
//! faults.
//!
//! ```text
//! cargo test --test system -- nemesis --minutes 5 [--forward] [--scripts] [--membership] [--proxy]
//! ```
//!
//! A run consists of rounds. In each, RESP and HTTP clients write unique values while a sequence of
//! faults is injected. Then all faults are healed, and the cluster must recover promptly. Each
//! key's history, including a final read, must be linearizable; counters must match their
//! increments; and all nodes must hold the same state. Watchers must have received exactly the
//! committed changes, and writes that were retried with an `Idempotency-Key` must have been applied
//! once. Tracking clients must be told of every change after their reads. With `--membership`, the
//! members change during the faults.
//!
//! With `--shards`, each shard has its own clients, watchers and history. A fault affects one shard
//! or all nodes, and each round ends with one whole shard down, while the others must serve.
//!
//! With `--proxy`, all clients of the history use RESP through `raftkv proxy`, and no single fault
//! stops a majority. Every operation must then succeed, and no connection may close. Further
//! clients check transactions, blocking commands and subscriptions.

mod arguments;
mod caches;
mod clients;
mod deadline;
mod group;
mod injector;
mod links;
mod members;
mod places;
mod plan;
mod proxies;
mod record;
mod retries;
mod run;
mod sessions;
mod watch;

pub(crate) fn main() -> std::process::ExitCode {
    run::main()
}
