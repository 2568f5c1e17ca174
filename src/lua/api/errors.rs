//! Script errors. Lua raises strings, and the API raises tables of the form `{err = "CODE text"}`.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::reply::until_nul;

use crate::vm::stack::{Exit, NativeResult, Raised, Stack, Value};

/// Pushes an error table. A text of a single word gets the code ERR.
pub(super) fn push_error(stack: &mut Stack<'_>, text: &[u8]) {
    let text = until_nul(text.strip_prefix(b"-").unwrap_or(text));
    let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
    stack.push_table(0);
    stack.push_string([code, trim_line_end(text)].concat());
    stack.set_field(-2, "err");
}

#[cold]
pub(super) fn raise_reply(stack: &mut Stack<'_>, text: &[u8]) -> Raised {
    push_error(stack, text);
    Raised
}

#[cold]
pub(crate) fn raise(stack: &mut Stack<'_>, problem: &str) -> Raised {
    raise_reply(stack, format!("ERR {problem}").as_bytes())
}

/// `pcall`. As in Redis, it returns the text of an error table, which older scripts expect.
pub(super) fn protected_call(stack: &mut Stack<'_>) -> NativeResult {
    if stack.top() == 0 {
        return Ok(Exit::Builtin);
    }
    stack.push_boolean(true);
    stack.insert(1);
    if stack.call(2, None).is_err() {
        stack.push_boolean(false);
        stack.replace(1);
        if stack.get(2) == Value::Table
            && matches!(stack.push_field(2, "err"), Value::String(_) | Value::Number(_))
        {
            stack.replace(2);
        }
        stack.truncate(2);
    }
    Ok(Exit::Return(stack.top()))
}

/// The error handler of a script. Returns `{err = message, position = "chunk:line"}`.
pub(crate) fn add_position(stack: &mut Stack<'_>) -> NativeResult {
    let message = message(stack);
    stack.push_table(0);
    stack.push_string(message);
    stack.set_field(-2, "err");
    if let Some((chunk, line)) = (1..=3).find_map(|level| stack.position(level)) {
        stack.push_string([chunk, format!(":{line}").as_bytes()].concat());
        stack.set_field(-2, "position");
    }
    Ok(Exit::Return(1))
}

/// Returns the reply for the error on top, which ended the script or function `name`.
#[cold]
pub(crate) fn script_error(stack: &mut Stack<'_>, name: &[u8]) -> Reply {
    let mut text = message(stack);
    if stack.get(-1) == Value::Table
        && let Value::String(position) = stack.push_field(-1, "position")
    {
        text.extend([b" script: ", name, b", on ", position, b"."].concat());
    }
    error_reply(&text)
}

/// Returns the reply for the compiler's error on top.
pub(crate) fn compile_error(stack: &Stack<'_>, context: &str) -> Reply {
    error_reply(&[context.as_bytes(), stack.text(-1).unwrap_or_default()].concat())
}

/// Returns the code and text of the error on top.
pub(crate) fn message(stack: &mut Stack<'_>) -> Vec<u8> {
    match stack.get(-1) {
        Value::Table => {
            stack.push_field(-1, "err");
            let text = until_nul(stack.text(-1).unwrap_or(b"ERR unknown error")).to_vec();
            stack.pop(1);
            text
        }
        Value::Boolean(value) => format!("ERR {value}").into_bytes(),
        _ => {
            [b"ERR ", until_nul(stack.text(-1).unwrap_or(stack.type_name(-1).as_bytes()))].concat()
        }
    }
}

pub(crate) fn error_reply(text: &[u8]) -> Reply {
    Reply::Error(one_line(trim_line_end(text)).into())
}

/// Makes a script's text fit into one protocol line.
pub(super) fn one_line(text: &[u8]) -> Vec<u8> {
    until_nul(text).iter().map(|byte| if b"\r\n".contains(byte) { b' ' } else { *byte }).collect()
}

fn trim_line_end(mut text: &[u8]) -> &[u8] {
    while let [rest @ .., b'\r' | b'\n'] = text {
        text = rest;
    }
    text
}
