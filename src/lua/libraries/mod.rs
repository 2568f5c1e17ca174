//! Lua libraries that are implemented in Rust.
