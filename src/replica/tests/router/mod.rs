//! Tests of request routing, on an in-memory cluster.

mod blocking;
mod departures;
mod harness;
mod listening;
mod offers;
mod order;
mod retries;
mod scripts;
mod wakeups;
