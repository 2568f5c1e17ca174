//! Conversion of a script's result to a reply.
//!
//! Tables can share their contents or contain themselves, so a small value can make a huge reply.
//! The reply's size therefore has the same limit as the heap, and its depth is bounded.

use raftkv_frontends::resp::encode::Protocol;
use raftkv_storage::keyspace::{Reply, reply_codec};

use super::errors::{error_reply, one_line};
use crate::libraries::truncate;
use crate::vm::stack::{Slot, Stack, Value};

/// Leaves one level for the array of EXEC, and one for a tagged pair of [`reply_codec`].
const DEPTH_MAX: usize = reply_codec::DEPTH_MAX - 2;

/// The run was aborted. The meter has the reason.
struct Stopped;

/// Converts the value on top. Returns `None` if the run is aborted.
pub(crate) fn reply(stack: &mut Stack<'_>, protocol: Protocol) -> Option<Reply> {
    let bytes_left = stack.meter().heap_bytes_max();
    Converter { protocol, bytes_left, depth: 0 }.value(stack, stack.top()).ok()
}

struct Converter {
    protocol: Protocol,
    bytes_left: usize,
    depth: usize,
}

impl Converter {
    fn value(&mut self, stack: &mut Stack<'_>, slot: Slot) -> Result<Reply, Stopped> {
        let reply = match stack.get(slot) {
            Value::String(text) => Reply::bulk(text),
            Value::Number(number) => Reply::Integer(truncate(number)),
            Value::Boolean(value) if self.protocol == Protocol::Resp3 => Reply::Boolean(value),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Boolean(false) | Value::Nil | Value::Function | Value::Other => Reply::Null,
            Value::Table if self.depth == DEPTH_MAX => {
                let message = format!("the reply is nested deeper than {DEPTH_MAX} levels");
                stack.meter().budget().note_limit(&message);
                Reply::error("ERR reached lua stack limit")
            }
            Value::Table => return self.table(stack, slot),
        };
        self.charge(stack, reply.bytes())?;
        Ok(reply)
    }

    #[inline(never)]
    fn table(&mut self, stack: &mut Stack<'_>, table: Slot) -> Result<Reply, Stopped> {
        let top = stack.top();
        let scalar = scalar(stack, table);
        stack.truncate(top);
        self.charge(stack, scalar.as_ref().map_or(size_of::<Reply>(), Reply::bytes))?;
        self.depth += 1;
        let reply = scalar.map_or_else(|| self.collection(stack, table), Ok);
        self.depth -= 1;
        stack.truncate(top);
        reply
    }

    fn collection(&mut self, stack: &mut Stack<'_>, table: Slot) -> Result<Reply, Stopped> {
        if stack.push_field(table, "map") == Value::Table {
            let mut pairs = Vec::with_capacity(1);
            stack.for_each(-1, |stack, key, value| {
                pairs.push((self.value(stack, key)?, self.value(stack, value)?));
                Ok(())
            })?;
            return Ok(Reply::Map(pairs));
        }
        // The default minimum capacity of four would be memory that is not charged.
        let mut items = Vec::with_capacity(stack.length(table).clamp(0, 16) as usize);
        if stack.push_field(table, "set") == Value::Table {
            stack
                .for_each(-1, |stack, key, _| self.value(stack, key).map(|key| items.push(key)))?;
            return Ok(Reply::Set(items));
        }
        while stack.push_item(table, items.len() as i32 + 1) != Value::Nil {
            items.push(self.value(stack, stack.top())?);
            stack.pop(1);
        }
        items.shrink_to(2 * items.len());
        Ok(Reply::Array(items))
    }

    fn charge(&mut self, stack: &Stack<'_>, bytes: usize) -> Result<(), Stopped> {
        match self.bytes_left.checked_sub(bytes) {
            Some(left) => self.bytes_left = left,
            None => stack.meter().abort_for_memory(),
        }
        if stack.meter().spend(1) { Err(Stopped) } else { Ok(()) }
    }
}

/// Converts a table that stands for a single value, such as `{ok = "text"}`.
fn scalar(stack: &mut Stack<'_>, table: Slot) -> Option<Reply> {
    if let Value::String(text) = stack.push_field(table, "err") {
        return Some(error_reply(text));
    }
    if let Value::String(text) = stack.push_field(table, "ok") {
        return Some(Reply::status(one_line(text)));
    }
    if let Value::Number(number) = stack.push_field(table, "double") {
        return Some(Reply::Double(number));
    }
    if let Value::String(digits) = stack.push_field(table, "big_number") {
        return Some(Reply::BigNumber(one_line(digits).into()));
    }
    if stack.push_field(table, "verbatim_string") != Value::Table {
        return None;
    }
    let Value::String(format) = stack.push_field(-1, "format") else { return None };
    let format = std::array::from_fn(|index| format.get(index).copied().unwrap_or(b' '));
    let Value::String(text) = stack.push_field(-2, "string") else { return None };
    Some(Reply::Formatted(format, text.to_vec().into()))
}
