//! `cjson.encode`: writes a Lua value as JSON.

use std::io::Write;

use raftkv_storage::keyspace::reply::significant;

use super::ARRAY_MARK;
use super::settings::{Settings, Switch};
use crate::budget::Budget;
use crate::libraries::native::{Call, Error, MAX_DEPTH, Output, Result, STEPS_PER_VALUE, as_index};
use crate::vm::stack::{Slot, Stack, Value};

pub(super) fn encode(call: &Call<'_>, settings: &Settings) -> Result<mlua::Value> {
    let mut encoder = JsonEncoder { budget: call.budget, settings, out: Output::new(call) };
    Stack::convert(call.lua, &call.args[0], |stack| encoder.value(stack, stack.top(), 0))?;
    encoder.out.finish()
}

struct JsonEncoder<'a> {
    budget: &'a Budget,
    settings: &'a Settings,
    out: Output<'a>,
}

impl JsonEncoder<'_> {
    fn value(&mut self, stack: &mut Stack<'_>, slot: Slot, depth: usize) -> Result<()> {
        self.budget.spend(STEPS_PER_VALUE)?;
        match stack.get(slot) {
            Value::String(text) => self.string(text),
            Value::Number(number) => self.number(number),
            Value::Boolean(true) => self.out.push(b"true"),
            Value::Boolean(false) => self.out.push(b"false"),
            Value::Table => self.table(stack, slot, depth + 1),
            other if other == Value::Nil || stack.is_null(slot) => self.out.push(b"null"),
            _ => Err(unserialisable(stack.type_name(slot), "type not supported")),
        }
    }

    fn number(&mut self, number: f64) -> Result<()> {
        match (number.is_finite(), self.settings.encode_invalid_numbers) {
            (false, Switch::Off) => Err(unserialisable("number", "must not be NaN or Inf")),
            (false, Switch::Null) => self.out.push(b"null"),
            _ => self.out.push(significant(number, self.settings.precision).as_bytes()),
        }
    }

    fn string(&mut self, mut rest: &[u8]) -> Result<()> {
        let needs_escape = |byte: &u8| matches!(byte, ..0x20 | 0x7f | b'"' | b'\\' | b'/');
        self.out.push(b"\"")?;
        while let Some(at) = rest.iter().position(needs_escape) {
            self.out.push(&rest[..at])?;
            match rest[at] {
                0x08 => self.out.push(b"\\b"),
                0x0c => self.out.push(b"\\f"),
                b'\n' => self.out.push(b"\\n"),
                b'\r' => self.out.push(b"\\r"),
                b'\t' => self.out.push(b"\\t"),
                byte if byte.is_ascii_graphic() => self.out.push(&[b'\\', byte]),
                byte => self.out.push_with(|out| write!(out, "\\u{byte:04x}")),
            }?;
            rest = &rest[at + 1..];
        }
        self.out.push(rest)?;
        self.out.push(b"\"")
    }

    fn table(&mut self, stack: &mut Stack<'_>, table: Slot, depth: usize) -> Result<()> {
        if depth > self.settings.encode_max_depth.min(MAX_DEPTH) {
            let error = if depth > MAX_DEPTH { Error::Limit } else { Error::Message };
            return Err(error(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        let top = stack.top();
        let is_marked = stack.push_metatable(table)
            && !matches!(stack.push_field(-1, ARRAY_MARK), Value::Nil | Value::Boolean(false));
        stack.truncate(top);
        let length = match is_marked {
            true => Some(stack.length(table)),
            false => self.array_length(stack, table)?,
        };
        let Some(length) = length else { return self.object(stack, table, depth) };
        self.out.push(b"[")?;
        for index in 1..=length {
            if index > 1 {
                self.out.push(b",")?;
            }
            stack.push_item(table, index);
            self.value(stack, top + 1, depth)?;
            stack.truncate(top);
        }
        self.out.push(b"]")
    }

    /// Returns the highest index, if the table is written as an array. An empty table is not.
    fn array_length(&self, stack: &mut Stack<'_>, table: Slot) -> Result<Option<i32>> {
        let (mut length, mut elements, mut spent) = (Some(0), 0_usize, Ok(()));
        stack.visit_keys(table, |key| {
            spent = self.budget.spend(STEPS_PER_VALUE);
            // Larger keys, such as timestamps in milliseconds, make an object in Redis too.
            length = as_index(key, i32::MAX as u32).zip(length).map(|(key, most)| key.max(most));
            elements += 1;
            spent.is_ok() && length.is_some()
        });
        spent?;
        let Some(length) = length.map(|length| length as usize) else { return Ok(None) };
        let Settings { sparse_convert, sparse_ratio, sparse_safe, .. } = *self.settings;
        let is_sparse =
            sparse_ratio > 0 && length > sparse_safe.max(elements.saturating_mul(sparse_ratio));
        if is_sparse && sparse_convert == Switch::Off {
            return Err(unserialisable("table", "excessively sparse array"));
        }
        Ok((length > 0 && !is_sparse).then_some(length as i32))
    }

    fn object(&mut self, stack: &mut Stack<'_>, table: Slot, depth: usize) -> Result<()> {
        self.out.push(b"{")?;
        let mut is_first = true;
        stack.for_each(table, |stack, key, value| {
            if !std::mem::take(&mut is_first) {
                self.out.push(b",")?;
            }
            self.key(stack, key)?;
            self.out.push(b":")?;
            self.value(stack, value, depth)
        })?;
        self.out.push(b"}")
    }

    fn key(&mut self, stack: &Stack<'_>, key: Slot) -> Result<()> {
        match stack.get(key) {
            Value::String(text) => self.string(text),
            Value::Number(number) => {
                self.out.push(b"\"")?;
                self.number(number)?;
                self.out.push(b"\"")
            }
            _ => Err(unserialisable(stack.type_name(key), "table key must be a number or string")),
        }
    }
}

fn unserialisable(type_name: &str, reason: &str) -> Error {
    Error::message(format!("Cannot serialise {type_name}: {reason}"))
}
