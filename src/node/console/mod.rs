//! The node's part of the web console: its state, and fault injection for `raftkv dev`.

pub(crate) mod playground;
pub(super) mod state;
