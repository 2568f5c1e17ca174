//! Fails the build unless `vm/layout.rs` describes the Lua that `mlua` compiles.
//!
//! Lua does not install its private headers, so this script runs that Lua, with its own string
//! table, and reads each field at a moment when the public API determines its value.

#![allow(unsafe_code)]

#[path = "vm/layout.rs"]
mod layout;

use std::ffi::c_void;

use layout::{Global, SWEEPING_STRINGS, Text, Thread, Userdata, WHITE_BITS};
use mlua_sys as ffi;

fn main() {
    println!("cargo:rerun-if-changed=vm/layout.rs");
    // This script runs on the host, so its result holds only for a target with the same C types.
    let width = std::env::var("CARGO_CFG_TARGET_POINTER_WIDTH").expect("Cargo sets this variable");
    let is_alike = width == usize::BITS.to_string();
    assert!(is_alike, "cannot check Lua's layout: build on a host with {width}-bit pointers");
    // SAFETY: The layout is what is being checked. If it is so wrong that this script crashes, the
    // build fails too.
    unsafe {
        let state = ffi::luaL_newstate();
        ffi::lua_gc(state, ffi::LUA_GCSTOP, 0);
        let global = (*state.cast::<Thread>()).global;
        check("global_State", !global.is_null() && (*global).main_thread == state.cast());
        check_stack(state);
        check_strings(state, global);
        check_userdata(state, global);
        check_collector(state, global);
    }
}

fn check(what: &str, matches: bool) {
    assert!(matches, "Lua's {what} has changed; adapt vm/layout.rs and vm/strings.rs to this Lua");
}

unsafe fn check_stack(state: *mut ffi::lua_State) {
    // SAFETY: See `main`.
    unsafe {
        ffi::lua_pushboolean(state, 1);
        ffi::lua_pushnumber(state, 1.0);
        let Thread { top, base, .. } = *state.cast::<Thread>();
        check("stack", top == base.add(2));
        check("TValue", [(*base).tag, (*base.add(1)).tag] == [ffi::LUA_TBOOLEAN, ffi::LUA_TNUMBER]);
        ffi::lua_settop(state, 0);
    }
}

unsafe fn check_strings(state: *mut ffi::lua_State, global: *mut Global) {
    // SAFETY: See `main`.
    unsafe {
        let (count, white) = ((*global).strings, (*global).current_white & WHITE_BITS);
        let text = ffi::lua_pushstring(state, c"a".as_ptr()).cast::<Text>().sub(1);
        let Text { tag, marks, reserved_word, hash, len, .. } = *text;
        let has_type = i32::from(tag) == ffi::LUA_TSTRING;
        check("TString", has_type && (marks, reserved_word, hash, len) == (white, 0, 128, 1));
        let keyword = ffi::lua_pushstring(state, c"and".as_ptr()).cast::<Text>().sub(1);
        check("TString", (*keyword).reserved_word == 1);
        let buckets = (*global).bucket_count as usize;
        check("string table", buckets.is_power_of_two() && (*global).strings == count + 1);
        let mut listed = 0;
        for bucket in 0..buckets {
            let mut text = *(*global).buckets.add(bucket);
            while !text.is_null() {
                check("string table", (*text).hash as usize % buckets == bucket);
                (text, listed) = ((*text).next, listed + 1);
            }
        }
        check("string table", listed == (*global).strings);
    }
}

unsafe fn check_userdata(state: *mut ffi::lua_State, global: *mut Global) {
    // SAFETY: See `main`.
    unsafe {
        let (thread, white) = ((*global).main_thread, (*global).current_white & WHITE_BITS);
        let successor = (*thread).next;
        let userdata = ffi::lua_newuserdata(state, 7).cast::<Userdata>().sub(1);
        ffi::lua_newtable(state);
        let tables = [-1, ffi::LUA_GLOBALSINDEX].map(|at| ffi::lua_topointer(state, at).cast_mut());
        ffi::lua_setmetatable(state, -2);
        let Userdata { next, tag, marks, metatable, environment, len } = *userdata;
        check("Udata", i32::from(tag) == ffi::LUA_TUSERDATA && (marks, len) == (white, 7));
        check("Udata", [metatable, environment] == tables);
        check("list of objects", (*thread).next == userdata.cast::<c_void>() && next == successor);
    }
}

/// Steps through one collection, which must swap the whites and free strings in only one phase.
unsafe fn check_collector(state: *mut ffi::lua_State, global: *mut Global) {
    // SAFETY: See `main`.
    unsafe {
        for number in 0..10_000 {
            ffi::lua_pushinteger(state, number);
            ffi::lua_tostring(state, -1);
            ffi::lua_pop(state, 1);
        }
        let (count, white) = ((*global).strings, (*global).current_white & WHITE_BITS);
        let mut has_ended = false;
        while !has_ended {
            let (phase, before) = ((*global).collector_phase, (*global).strings);
            has_ended = ffi::lua_gc(state, ffi::LUA_GCSTEP, 0) == 1;
            let sweeps = [phase, (*global).collector_phase].contains(&SWEEPING_STRINGS);
            check("collector", sweeps || (*global).strings == before);
        }
        let has_swapped = (*global).current_white & WHITE_BITS == white ^ WHITE_BITS;
        check("collector", white.is_power_of_two() && has_swapped && (*global).strings < count);
    }
}
