//! Scripted exchanges with a node, and scripted probes. The simulator and the cluster tests run the
//! same code against real replicas.

mod conversation;
mod nodes;
mod stored;

const TIMEOUT_MS: u64 = 10_000;
