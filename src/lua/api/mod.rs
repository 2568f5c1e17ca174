//! The `redis` table of scripts and functions.

pub(crate) mod errors;
pub(crate) mod from_lua;
mod log;
pub(crate) mod to_lua;

use raftkv_frontends::resp::encode::Protocol;
use raftkv_frontends::script_monitor::ScriptKind;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::reply::shortest_text;
use raftkv_storage::keyspace::script::Sha;

use crate::sandbox::read_only;
use crate::vm::stack::{Exit, NativeResult, REGISTRY, Slot, Stack, Value};
use errors::{push_error, raise};

/// A command with up to this many words is listed without an allocation.
const INLINE_WORDS: usize = 8;
const REPLICATION_MODES: [(&str, u8); 5] =
    [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)];

pub(crate) fn sha1(text: &[u8]) -> Sha {
    let digest = sha1_smol::Sha1::from(text).digest().bytes();
    let digit = |half: u8| b"0123456789abcdef"[usize::from(half)];
    let hex = digest.map(|byte| [digit(byte >> 4), digit(byte & 15)]);
    hex.as_flattened().try_into().expect("a SHA-1 digest has 40 hex digits")
}

/// Adds the API of running code to a table of globals.
pub(crate) fn install(stack: &mut Stack<'_>, globals: Slot, kind: ScriptKind, version: [u8; 3]) {
    let [major, minor, patch] = version;
    stack.push_string(format!("{major}.{minor}.{patch}"));
    stack.set_field(REGISTRY, "REDIS_VERSION");
    stack.push_number(u32::from_be_bytes([0, major, minor, patch]).into());
    stack.set_field(REGISTRY, "REDIS_VERSION_NUM");
    stack.define(globals, "pcall", errors::protected_call);
    stack.push_table(0);
    stack.define(-1, "call", call);
    stack.define(-1, "pcall", |stack| call(stack).or(Ok(Exit::Return(1))));
    stack.define(-1, "setresp", set_resp);
    stack.define(-1, "sha1hex", sha1_hex);
    stack.define(-1, "status_reply", |stack| wrap_text(stack, to_lua::push_status));
    stack.define(-1, "error_reply", |stack| wrap_text(stack, push_error));
    stack.define(-1, "set_repl", set_repl);
    stack.define(-1, "acl_check_cmd", acl_check_command);
    for (name, mode) in REPLICATION_MODES {
        stack.push_number(mode.into());
        stack.set_field(-2, name);
    }
    if kind == ScriptKind::Eval {
        stack.define(-1, "replicate_commands", |stack| return_boolean(stack, true));
        // These two behave as in Redis outside a debugging session.
        stack.define(-1, "breakpoint", |stack| return_boolean(stack, false));
        stack.define(-1, "debug", |_| Ok(Exit::Return(0)));
    }
    publish(stack, globals);
}

/// Adds logging and the version to the table on top, and pops it into `redis` and `server`.
pub(crate) fn publish(stack: &mut Stack<'_>, globals: Slot) {
    for name in ["REDIS_VERSION", "REDIS_VERSION_NUM"] {
        stack.push_field(REGISTRY, name);
        stack.set_field(-2, name);
    }
    log::install(stack);
    read_only::protect(stack);
    stack.push_copy(-1);
    stack.set_field(globals, "redis");
    stack.set_field(globals, "server");
}

fn call(stack: &mut Stack<'_>) -> NativeResult {
    let result = with_command(stack, |name, args| {
        stack.with_calls(|calls| (calls.call(name, args), calls.protocol))
    });
    let result = result.and_then(|result| result.ok_or("no script is running"));
    let (reply, protocol) = result.map_err(|problem| raise(stack, problem))?;
    stack.truncate(0);
    // One command can take as long as millions of instructions.
    stack.meter().poll();
    match reply {
        Ok(Reply::Error(text)) => return Err(errors::raise_reply(stack, &text)),
        Ok(reply) => to_lua::push_reply(stack, &reply, protocol),
        Err(reason) => stack.meter().abort(reason),
    }
    Ok(Exit::Return(1))
}

/// Passes the arguments of a native function to `body`, as a command name and its arguments.
fn with_command<T>(
    stack: &Stack<'_>,
    body: impl FnOnce(&[u8], &[&[u8]]) -> T,
) -> Result<T, &'static str> {
    let count = stack.top() as usize;
    let mut inline = [&[][..]; INLINE_WORDS];
    let words =
        if count <= INLINE_WORDS { &mut inline[..count] } else { &mut vec![&[][..]; count] };
    let mut numbers = Vec::new();
    for (index, word) in words.iter_mut().enumerate() {
        match stack.get(index as Slot + 1) {
            Value::String(text) => *word = text,
            Value::Number(number) => numbers.push((index, number_text(number))),
            _ => return Err("Lua redis lib command arguments must be strings or integers"),
        }
    }
    for (index, text) in &numbers {
        words[*index] = text.as_bytes();
    }
    // The same large string can be passed thousands of times.
    if words.iter().map(|word| word.len()).sum::<usize>() > stack.meter().heap_bytes_max() {
        let message = "the command's arguments exceed the script memory limit";
        stack.meter().budget().note_limit(message);
        return Err(message);
    }
    let (name, args) = words
        .split_first()
        .ok_or("Please specify at least one argument for this redis lib call")?;
    Ok(body(name, args))
}

/// Formats a number as a command argument. Negative zero loses its sign, as in Redis.
fn number_text(number: f64) -> String {
    shortest_text(if number == 0.0 { 0.0 } else { number })
}

fn set_resp(stack: &mut Stack<'_>) -> NativeResult {
    let protocol = match (stack.top(), stack.int(1)) {
        (1, Some(2)) => Protocol::Resp2,
        (1, Some(3)) => Protocol::Resp3,
        (1, _) => return Err(raise(stack, "RESP version must be 2 or 3.")),
        _ => return Err(raise(stack, "redis.setresp() requires one argument.")),
    };
    stack.with_calls(|calls| calls.protocol = protocol);
    Ok(Exit::Return(0))
}

fn sha1_hex(stack: &mut Stack<'_>) -> NativeResult {
    if stack.top() != 1 {
        return Err(raise(stack, "wrong number of arguments"));
    }
    stack.push_string(sha1(stack.text(1).unwrap_or_default()));
    Ok(Exit::Return(1))
}

/// `redis.status_reply` and `redis.error_reply`. They return their own errors, and raise none.
fn wrap_text(stack: &mut Stack<'_>, push: fn(&mut Stack<'_>, &[u8])) -> NativeResult {
    if let (1, Value::String(text)) = (stack.top(), stack.get(1)) {
        let text = text.to_vec();
        push(stack, &text);
    } else {
        push_error(stack, b"ERR wrong number or type of arguments");
    }
    Ok(Exit::Return(1))
}

/// Checks the mode and ignores it: replicas must not diverge, so every write is replicated.
fn set_repl(stack: &mut Stack<'_>) -> NativeResult {
    let problem = match (stack.top(), stack.int(1).unwrap_or(0)) {
        (1, 0..=3) => return Ok(Exit::Return(0)),
        (1, _) => "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        _ => "redis.set_repl() requires one argument.",
    };
    Err(raise(stack, problem))
}

fn acl_check_command(stack: &mut Stack<'_>) -> NativeResult {
    let permits = |name: &[u8], args: &[&[u8]]| {
        stack.with_calls(|calls| {
            let (command, _) = calls.resolve(name, args)?;
            Some(calls.permits(command, args))
        })?
    };
    match with_command(stack, permits) {
        Ok(Some(is_permitted)) => return_boolean(stack, is_permitted),
        Ok(None) => Err(raise(stack, "Invalid command passed to redis.acl_check_cmd()")),
        Err(problem) => Err(raise(stack, problem)),
    }
}

fn return_boolean(stack: &mut Stack<'_>, value: bool) -> NativeResult {
    stack.push_boolean(value);
    Ok(Exit::Return(1))
}
