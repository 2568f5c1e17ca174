//! Fuzz target for `cjson`, `cmsgpack`, `struct` and pattern matching. The first byte selects one
//! of the properties in `lua_libraries.lua`, which receives a short string and the remaining bytes.

use std::cell::Cell;

use mlua::{BString, Function, Lua};
use raftkv_lua::budget::Budget;
use raftkv_lua::libraries::Interpreter;

use super::input::Input;

/// Enough for any input, except a pattern that backtracks heavily.
const MAX_POLLS: usize = 200;

thread_local! {
    static POLLS: Cell<usize> = const { Cell::new(0) };
    static PROPERTIES: (Interpreter, Vec<Function>) = load().unwrap();
}

/// Plays one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    POLLS.set(0);
    PROPERTIES.with(|(_, properties)| {
        let property = &properties[input.below(properties.len())];
        let (parameter, text) = (BString::from(input.bytes()), BString::from(input.rest()));
        property.call::<()>((text, parameter)).unwrap_or_else(|error| panic!("{error}"));
    });
}

fn load() -> mlua::Result<(Interpreter, Vec<Function>)> {
    // Otherwise `pcall` would catch panics.
    let options = mlua::LuaOptions::new().catch_rust_panics(false);
    let lua = Lua::new_with(mlua::StdLib::ALL_SAFE, options)?;
    let normalize_json = lua.create_function(|_, text: BString| {
        Ok(serde_json::from_slice::<serde_json::Value>(&text).ok().map(|json| json.to_string()))
    })?;
    let chunk = lua.load(include_str!("lua_libraries.lua")).set_name("@lua_libraries.lua");
    let properties = chunk.call(normalize_json)?;
    let budget = Budget::new(|| POLLS.replace(POLLS.get() + 1) > MAX_POLLS);
    Ok((Interpreter::new(lua, &budget)?, properties))
}
