//! Lua scripting, tested in process.

mod libraries;
