//! Lua 5.1 scripting: EVAL, SCRIPT, FCALL and FUNCTION.
//!
//! Only the leader runs Lua, on its script thread, and only a script's writes are logged (see
//! [`raftkv_storage::keyspace::script`]). The replicated script store holds all source text.
//! Everything compiled here is a cache of it, and can be dropped at any time between scripts.
//!
//! | Module | Job |
//! |---|---|
//! | `engine`, `control` | Dispatch commands on the script thread and on the event loop |
//! | `scripts`, `functions` | The commands, and their caches of compiled code |
//! | `runtime` | Owns a Lua state, and runs code in it under the limits |
//! | `api` | The `redis` table, and conversions between replies and Lua values |
//! | `sandbox`, [`libraries`] | The other globals that a script sees |
//! | `vm`, [`budget`] | Safe access to the Lua C API; time and memory metering |
//! | `calls` | Checks and runs the commands that a script calls |

mod api;
pub mod budget;
mod calls;
mod control;
mod engine;
mod functions;
pub mod libraries;
mod runtime;
mod sandbox;
mod scripts;
mod slots;
mod vm;

pub use calls::{SESSION_CALL_TIMED_OUT, SessionCall};
pub use control::Control;
pub use engine::Engine;

/// The stack size that the thread of an [`Engine`] needs. Native calls and decoders nest deeply.
pub const STACK_BYTES: usize = 32 << 20;
