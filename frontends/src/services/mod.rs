//! State that all frontends of a node share: users, metrics, subscribers, watchers and scripts.

pub mod access;
pub mod console;
pub mod disruptions;
pub mod metrics;
pub mod profilers;
pub mod proxies;
pub mod script_monitor;
pub mod subscriptions;
pub mod watchers;
