//! The C function that raises the errors of Rust callbacks as plain Lua values.
//!
//! mlua raises a callback's error as userdata, but scripts expect a string. A wrapper written in
//! Lua could convert it, but a tail call such as `return cjson.decode(s)` would lose the line and
//! the function's name. So callbacks return a [`failure`], and a C closure raises it after every
//! Rust frame that owns something has returned.

#![allow(unsafe_code, reason = "calls Lua's C API")]

use std::ffi::{c_int, c_void};

use mlua::{Function, LightUserData, Lua, MultiValue, Table, Value, ffi};

use super::error::Error;
use crate::budget::{Budget, Exhausted};

/// The most arguments or results of one call. Each string or table among them takes one of the
/// 8,000 slots in mlua's reference stack, which the engine needs too.
pub(crate) const MAX_VALUES: usize = 7_500;

// How to raise a failure. Codes from zero up are the position of a bad argument.
const WITH_LINE: c_int = -1;
const UNCHANGED: c_int = -2;
const OUT_OF_MEMORY: c_int = -3;
const STACK_OVERFLOW: c_int = -4;

/// The first result of a failed callback. Scripts cannot create light userdata.
fn failure_marker() -> *mut c_void {
    static MARKER: u8 = 0;
    (&raw const MARKER).cast_mut().cast()
}

/// Encodes an error as the results of a callback: the marker, a code and the value to raise.
pub(super) fn failure(lua: &Lua, budget: &Budget, error: Error) -> MultiValue {
    // Creating the message is a nested C call, and needs memory.
    let message = |code, text: &[u8]| match lua.create_string(text) {
        Ok(text) => (code, Value::String(text)),
        Err(mlua::Error::MemoryError(_)) => (OUT_OF_MEMORY, Value::Nil),
        Err(_) => (STACK_OVERFLOW, Value::Nil),
    };
    let (code, value) = match error {
        Error::Message(text) => message(WITH_LINE, text.as_bytes()),
        Error::Limit(text) => {
            budget.note_limit(&text);
            message(WITH_LINE, text.as_bytes())
        }
        Error::Argument(position, text) => message(position as c_int, &text),
        Error::Value(value) => (UNCHANGED, value),
        Error::Exhausted(Exhausted::Memory) => (OUT_OF_MEMORY, Value::Nil),
        Error::Exhausted(reason) => message(UNCHANGED, reason.to_string().as_bytes()),
    };
    if code == OUT_OF_MEMORY {
        budget.set_memory_exceeded();
    }
    let marker = Value::LightUserData(LightUserData(failure_marker()));
    MultiValue::from_vec(vec![marker, Value::Number(code.into()), value])
}

/// Wraps a callback. It receives `bound` before the arguments.
pub(super) fn wrap(
    lua: &Lua,
    callback: &Function,
    bound: Option<&Table>,
) -> mlua::Result<Function> {
    // SAFETY: `exec_raw` pushes the two upvalues and runs the closure in protected mode.
    unsafe { lua.exec_raw((callback, bound), |state| ffi::lua_pushcclosure(state, trampoline, 2)) }
}

unsafe extern "C-unwind" fn trampoline(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua calls this with the upvalues that `wrap` set and with 20 free stack slots. The
    // frame owns nothing, so errors may jump over it. Only `failure` produces the marker, and it
    // pairs `WITH_LINE` and argument positions with a string.
    unsafe {
        // One argument too many is enough for the callback to refuse the call.
        let arguments = ffi::lua_gettop(state).min(MAX_VALUES as c_int + 1);
        ffi::lua_settop(state, arguments);
        for upvalue in 1..=2 {
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(upvalue));
            ffi::lua_insert(state, upvalue);
        }
        ffi::lua_call(state, 1 + arguments, ffi::LUA_MULTRET);
        if ffi::lua_touserdata(state, 1) != failure_marker() {
            return ffi::lua_gettop(state);
        }
        match ffi::lua_tonumber(state, 2) as c_int {
            UNCHANGED => ffi::lua_error(state),
            OUT_OF_MEMORY => {
                ffi::lua_pushliteral(state, c"not enough memory");
                ffi::lua_error(state)
            }
            STACK_OVERFLOW => ffi::luaL_error(state, c"C stack overflow".as_ptr()),
            WITH_LINE => ffi::luaL_error(state, c"%s".as_ptr(), ffi::lua_tostring(state, 3)),
            position => ffi::luaL_argerror(state, position, ffi::lua_tostring(state, 3)),
        }
    }
}
