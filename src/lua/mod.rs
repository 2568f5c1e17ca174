//! Lua 5.1 scripting.

pub mod budget;
mod control;
mod engine;
pub mod libraries;

pub use control::Control;
pub use engine::{Engine, SessionCall};

/// The stack size that the thread of an [`Engine`] needs. Lua nests up to 200 native calls.
pub const STACK_BYTES: usize = 16 << 20;
