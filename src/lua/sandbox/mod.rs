//! The sandbox: the globals of a script, apart from the `redis` table.
//!
//! Only listed globals are visible, and all shared tables are read-only, so one environment serves
//! every script without any set-up per call.

mod guards;
mod loaders;
pub(crate) mod random;
pub(crate) mod read_only;

use std::rc::Rc;
use std::time::Instant;

use crate::vm::stack::{Exit, GLOBALS, REGISTRY, Slot, Stack, Value};
use random::Random;

/// `getfenv`, `setfenv` and `newproxy` are left out: they reach other scripts (CVE-2025-46818), and
/// a proxy can have a finalizer, in which hooks do not run.
const VISIBLE: &str = "_VERSION assert collectgarbage error gcinfo getmetatable ipairs load \
    loadstring next pairs pcall rawequal rawget rawset select setmetatable tonumber tostring type \
    unpack xpcall bit cjson cmsgpack coroutine math os string struct table";

/// Pushes a table with the visible globals, and returns its slot. Scripts must only see it through
/// a read-only proxy.
pub(crate) fn push_globals(stack: &mut Stack<'_>, random: &Rc<Random>) -> Slot {
    guards::install(stack);
    loaders::install(stack);
    read_only::install(stack);
    random::install(stack, random);
    install_os(stack);
    // `lua_resume` creates this string outside any protected call, where it must not allocate.
    stack.push_boolean(true);
    stack.set_field(REGISTRY, "C stack overflow");

    let globals = read_only::push_strict_table(stack);
    for name in VISIBLE.split(' ') {
        if stack.push_field(GLOBALS, name) == Value::Table {
            read_only::protect(stack);
        }
        stack.set_field(globals, name);
    }
    protect_string_metatable(stack, globals);
    globals
}

fn install_os(stack: &mut Stack<'_>) {
    let start = Instant::now();
    stack.push_table(0);
    stack.define(-1, "clock", move |stack| {
        stack.push_number(start.elapsed().as_secs_f64());
        Ok(Exit::Return(1))
    });
    stack.set_field(GLOBALS, "os");
}

/// Makes `getmetatable("")` return a read-only copy.
fn protect_string_metatable(stack: &mut Stack<'_>, globals: Slot) {
    stack.push_string("");
    for string_library_in in [GLOBALS, globals] {
        stack.push_table(0);
        stack.push_field(string_library_in, "string");
        stack.set_field(-2, "__index");
    }
    read_only::protect(stack);
    stack.set_field(-2, "__metatable");
    stack.set_metatable(-2);
    stack.pop(1);
}
