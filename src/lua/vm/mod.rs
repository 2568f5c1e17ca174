//! A metered Lua state, and a safe interface to its stack.
//!
//! `mlua` creates the state, but calls go through the C API. Scripts need errors that are plain Lua
//! values, commands with 8,000 arguments, and limits that they cannot catch, which the high-level
//! API does not offer.

mod layout;
pub(crate) mod meter;
pub(crate) mod stack;
pub(crate) mod state;
mod strings;
