//! The Lua libraries that Redis adds to the standard ones, and interruptible pattern matching.
//!
//! Results and error messages are those of Redis 7.0 on x86-64. Every function polls the
//! [`Budget`], and bounds its recursion and its buffers.

mod bit;
mod cjson;
mod cmsgpack;
mod native;
mod patterns;
mod structs;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use mlua::Lua;
use raftkv_frontends::script_monitor::ScriptKind;

use self::native::Library;
pub(crate) use self::native::truncate;
use crate::budget::Budget;
use crate::vm::meter::Meter;
use crate::vm::state::Vm;

/// A Lua state with the libraries, but without the sandbox and its limits. Tests and fuzzers use
/// it.
pub struct Interpreter(Vm);

impl Interpreter {
    /// Installs the libraries in a state.
    ///
    /// # Errors
    ///
    /// If the state has no `string` library.
    pub fn new(lua: Lua, budget: &Budget) -> mlua::Result<Self> {
        install(&lua, budget)?;
        Ok(Self(Vm::new(lua, Meter::new(Arc::default(), ScriptKind::Eval))))
    }
}

impl Deref for Interpreter {
    type Target = Lua;

    fn deref(&self) -> &Lua {
        self.0.lua()
    }
}

impl fmt::Debug for Interpreter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Interpreter").finish_non_exhaustive()
    }
}

/// Defines the globals `cjson`, `cmsgpack`, `struct` and `bit`, and replaces the pattern matching
/// functions in the global `string`. Call it before the sandbox changes any global. The state must
/// belong to a [`Vm`] before scripts run.
pub(crate) fn install(lua: &Lua, budget: &Budget) -> mlua::Result<()> {
    let globals = lua.globals();
    let library = |name: &str| {
        let table = lua.create_table()?;
        globals.raw_set(name, &table)?;
        mlua::Result::Ok(Library { lua, budget, table })
    };
    bit::register(&library("bit")?)?;
    cjson::register(&library("cjson")?)?;
    cmsgpack::register(&library("cmsgpack")?)?;
    structs::register(&library("struct")?)?;
    patterns::register(&Library { lua, budget, table: globals.raw_get("string")? })
}
