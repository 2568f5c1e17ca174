//! `load` and `loadstring`, for source text only and under the script's limits.

use crate::vm::stack::{Exit, GLOBALS, NativeResult, Raised, SOURCE_BYTES_MAX, Stack, Value};

/// Error messages show fewer bytes of a chunk name than this.
const NAME_BYTES_MAX: usize = 256;

pub(super) fn install(stack: &mut Stack<'_>) {
    stack.define(GLOBALS, "loadstring", load_string);
    stack.define(GLOBALS, "load", load);
}

fn load_string(stack: &mut Stack<'_>) -> NativeResult {
    let Some(source) = stack.text(1) else {
        return Err(stack.type_error("loadstring", 1, "string"));
    };
    let name = prefix(stack.text(2).unwrap_or(source), NAME_BYTES_MAX);
    let source = prefix(source, SOURCE_BYTES_MAX + 1);
    let result = stack.compile(&source, &name);
    Ok(function_or_error(stack, result))
}

fn load(stack: &mut Stack<'_>) -> NativeResult {
    if stack.get(1) != Value::Function {
        return Err(stack.type_error("load", 1, "function"));
    }
    let name = prefix(stack.text(2).unwrap_or(b"=(load)"), NAME_BYTES_MAX);
    let result = read_pieces(stack).and_then(|source| stack.compile(&source, &name));
    Ok(function_or_error(stack, result))
}

/// Calls the reader until it ends or the source is too long. Readers can nest, so the pieces are
/// kept in a Lua table, where they count towards the memory limit.
fn read_pieces(stack: &mut Stack<'_>) -> Result<Vec<u8>, Raised> {
    let (reader, pieces, piece) = (1, 2, 3);
    let (mut count, mut bytes) = (0, 0);
    stack.truncate(reader);
    stack.push_table(0);
    while bytes <= SOURCE_BYTES_MAX {
        stack.push_copy(reader);
        stack.call(piece, None)?;
        stack.truncate(piece);
        if matches!(stack.get(piece), Value::Nil | Value::String(b"")) {
            break;
        }
        let Some(text) = stack.text(piece) else {
            return Err(stack.error("reader function must return a string"));
        };
        (count, bytes) = (count + 1, bytes + text.len());
        stack.set_item(pieces, count);
    }
    let mut source = Vec::with_capacity(bytes);
    for index in 1..=count {
        stack.push_item(pieces, index);
        source.extend(stack.text(-1).unwrap_or_default());
        stack.pop(1);
    }
    Ok(source)
}

fn prefix(text: &[u8], bytes_max: usize) -> Vec<u8> {
    text[..text.len().min(bytes_max)].to_vec()
}

fn function_or_error(stack: &mut Stack<'_>, result: Result<(), Raised>) -> Exit {
    if result.is_ok() {
        return Exit::Return(1);
    }
    stack.push_nil();
    stack.insert(-2);
    Exit::Return(2)
}
