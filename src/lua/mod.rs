//! Lua 5.1 scripting.

pub mod budget;
pub mod libraries;
