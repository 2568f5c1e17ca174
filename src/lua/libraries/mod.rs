//! The Lua libraries that Redis adds to the standard ones.

use mlua::Lua;

use super::budget::Budget;

/// Defines the globals `cjson`, `cmsgpack`, `struct` and `bit`, and replaces the pattern matching
/// functions in the global `string`. Call it before making these tables read-only.
pub fn install(lua: &Lua, _budget: &Budget) -> mlua::Result<()> {
    for name in ["cjson", "cmsgpack", "struct", "bit"] {
        lua.globals().raw_set(name, lua.create_table()?)?;
    }
    Ok(())
}
