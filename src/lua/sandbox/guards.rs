//! Guards for built-in functions that could overflow, run long without a hook, or affect later
//! scripts. Most check the arguments and continue in the built-in function, which also reports
//! arguments of the wrong type.

use raftkv_storage::keyspace::reply::until_nul;

use super::read_only::require_writable;
use crate::vm::stack::{Exit, GLOBALS, NativeResult, Stack, Value};

/// Lua's own limit on the results of a native function.
const RESULTS_MAX: i64 = 8000;
/// The size of an array item.
const ITEM_BYTES: usize = 16;

pub(super) fn install(stack: &mut Stack<'_>) {
    stack.define(GLOBALS, "unpack", unpack);
    stack.define(GLOBALS, "collectgarbage", collect_garbage);
    stack.push_field(GLOBALS, "string");
    stack.define(-1, "rep", repeat);
    stack.define(-1, "char", limit_arguments);
    stack.define(-1, "format", limit_arguments);
    stack.push_field(GLOBALS, "math");
    stack.define(-1, "max", limit_arguments);
    stack.define(-1, "min", limit_arguments);
    stack.push_field(GLOBALS, "table");
    stack.define(-1, "insert", |stack| shift(stack, stack.top() == 3));
    stack.define(-1, "remove", |stack| shift(stack, stack.int(2) > Some(0)));
    stack.define(-1, "sort", sort);
    stack.pop(3);
}

/// CVE-2025-46817: the built-in function computes the count in 32 bits.
fn unpack(stack: &mut Stack<'_>) -> NativeResult {
    if stack.get(1) == Value::Table {
        let first = stack.int(2).unwrap_or(1);
        let last = stack.int(3).unwrap_or_else(|| stack.length(1));
        if i64::from(last) - i64::from(first) >= RESULTS_MAX {
            return Err(stack.error("too many results to unpack"));
        }
    }
    Ok(Exit::Builtin)
}

/// A variadic function could parse the same long string as a number thousands of times.
fn limit_arguments(stack: &mut Stack<'_>) -> NativeResult {
    if stack.top() > 2 {
        let length = |slot| if let Value::String(text) = stack.get(slot) { text.len() } else { 0 };
        if (1..=stack.top()).map(length).sum::<usize>() > stack.meter().heap_bytes_max() {
            stack.meter().abort_for_memory();
        }
        stack.meter().spend(stack.top() as usize);
    }
    Ok(Exit::Builtin)
}

/// Ignores the options that tune the collector, because all scripts share it.
fn collect_garbage(stack: &mut Stack<'_>) -> NativeResult {
    const DEFAULT_PERCENT: f64 = 200.0;
    stack.meter().poll();
    match stack.text(1).map(until_nul) {
        Some(b"stop" | b"restart") => stack.push_number(0.0),
        Some(b"setpause" | b"setstepmul") => stack.push_number(DEFAULT_PERCENT),
        _ => return Ok(Exit::Builtin),
    }
    Ok(Exit::Return(1))
}

/// `string.rep`. The built-in function would repeat an empty string billions of times.
fn repeat(stack: &mut Stack<'_>) -> NativeResult {
    let (Some(text), Some(count)) = (stack.text(1), stack.int(2)) else {
        return Ok(Exit::Builtin);
    };
    let (count, meter) = (usize::try_from(count).unwrap_or(0), stack.meter());
    if text.len().saturating_mul(count) > meter.heap_bytes_max().saturating_sub(meter.heap_bytes())
    {
        meter.abort_for_memory();
        return Ok(Exit::Return(0));
    }
    stack.push_string(text.repeat(count));
    Ok(Exit::Return(1))
}

/// `table.insert` and `table.remove` move every item after the position. With a negative position
/// or a sparse table, that can be far more items than exist.
fn shift(stack: &mut Stack<'_>, moves_items: bool) -> NativeResult {
    require_writable(stack)?;
    if moves_items
        && stack.get(1) == Value::Table
        && let Some(position) = stack.int(2)
        && let Ok(moves) = usize::try_from(i64::from(stack.length(1)) - i64::from(position))
    {
        if moves > stack.meter().heap_bytes() / ITEM_BYTES {
            return Err(stack.error("position out of bounds"));
        }
        stack.meter().spend(moves);
    }
    Ok(Exit::Builtin)
}

/// Always sorts with a comparison function, whose calls the hook counts.
fn sort(stack: &mut Stack<'_>) -> NativeResult {
    if stack.get(1) == Value::Table && stack.get(2) == Value::Nil {
        stack.truncate(1);
        stack.push_less_than();
    }
    Ok(Exit::Builtin)
}
