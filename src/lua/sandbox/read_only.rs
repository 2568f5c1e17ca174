//! Read-only tables, which stock Lua lacks.
//!
//! Scripts get an empty proxy whose metatable forwards reads and rejects writes. The registry maps
//! each proxy to its contents, so that the functions which bypass metatables can do the same.

use crate::vm::stack::{Exit, GLOBALS, NativeResult, REGISTRY, Raised, Slot, Stack, Value};

const READ_ONLY: &str = "Attempt to modify a readonly table";
/// The registry key of the empty read-only table that `getmetatable` returns for a proxy.
const PUBLIC_METATABLE: &str = "public metatable";

/// Adapts the base functions that bypass metatables.
pub(super) fn install(stack: &mut Stack<'_>) {
    for name in ["rawset", "setmetatable"] {
        stack.define(GLOBALS, name, |stack| require_writable(stack).map(|()| Exit::Builtin));
    }
    for name in ["rawget", "next"] {
        stack.define(GLOBALS, name, read_contents);
    }
    stack.push_field(GLOBALS, "next");
    let next = stack.pop_handle();
    stack.define(GLOBALS, "pairs", move |stack| {
        if !push_contents(stack) {
            return Ok(Exit::Builtin);
        }
        stack.push_handle(&next);
        stack.push_copy(1);
        stack.push_nil();
        Ok(Exit::Return(3))
    });

    stack.push_boolean(false);
    stack.set_field(REGISTRY, PUBLIC_METATABLE);
    stack.push_table(0);
    protect(stack);
    stack.set_field(REGISTRY, PUBLIC_METATABLE);
}

/// Replaces the table on top with a read-only proxy.
pub(crate) fn protect(stack: &mut Stack<'_>) {
    let contents = stack.top();
    stack.push_table(0);
    push_metatable(stack, contents);
    stack.set_metatable(-2);
    stack.push_copy(-1);
    stack.push_copy(contents);
    stack.set(REGISTRY);
    stack.replace(contents);
}

/// Pushes the metatable of a proxy for the table at a positive slot.
pub(crate) fn push_metatable(stack: &mut Stack<'_>, contents: Slot) {
    stack.push_table(0);
    stack.push_copy(contents);
    stack.set_field(-2, "__index");
    stack.define(-1, "__newindex", |stack| Err(stack.error(READ_ONLY)));
    stack.push_field(REGISTRY, PUBLIC_METATABLE);
    stack.set_field(-2, "__metatable");
}

/// Pushes a table in which reading a missing key is an error, and returns its slot.
pub(crate) fn push_strict_table(stack: &mut Stack<'_>) -> Slot {
    stack.push_table(0);
    stack.push_table(0);
    stack.define(-1, "__index", |stack| {
        let name = stack.text(2).unwrap_or(b"?");
        let message = [b"Script attempted to access nonexistent global variable '", name, b"'"];
        Err(stack.error(message.concat()))
    });
    stack.set_metatable(-2);
    stack.top()
}

/// Fails if the first argument is a proxy.
pub(super) fn require_writable(stack: &mut Stack<'_>) -> Result<(), Raised> {
    if push_contents(stack) {
        stack.push_string(READ_ONLY);
        return Err(Raised);
    }
    Ok(())
}

fn read_contents(stack: &mut Stack<'_>) -> NativeResult {
    if push_contents(stack) {
        stack.replace(1);
    }
    Ok(Exit::Builtin)
}

/// Pushes the contents of the first argument if it is a proxy, and returns whether it is.
fn push_contents(stack: &mut Stack<'_>) -> bool {
    if stack.get(1) != Value::Table {
        return false;
    }
    stack.push_copy(1);
    let is_proxy = stack.lookup(REGISTRY) == Value::Table;
    if !is_proxy {
        stack.pop(1);
    }
    is_proxy
}
