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

use mlua::Lua;

use self::native::Library;
pub(crate) use self::native::truncate;
use crate::budget::Budget;

/// Defines the globals `cjson`, `cmsgpack`, `struct` and `bit`, and replaces the pattern matching
/// functions in the global `string`. Call it before the sandbox changes any global.
pub fn install(lua: &Lua, budget: &Budget) -> mlua::Result<()> {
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
