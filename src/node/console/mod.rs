//! The node's part of the web console: its state, and fault injection for `raftkv dev`.

pub mod dev_control;
pub mod playground;
pub mod recent_log;
pub(crate) mod state;
