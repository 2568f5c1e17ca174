//! `cjson.encode`: writes a Lua value as JSON.

use std::io::Write;

use mlua::{Table, Value};

use super::settings::{Settings, Switch};
use super::{ARRAY_MARK, number};
use crate::budget::Budget;
use crate::libraries::native::{
    Call, Error, MAX_DEPTH, Output, Result, STEPS_PER_VALUE, as_number, type_name,
};

pub(super) fn encode(call: &Call<'_>, settings: &Settings) -> Result<Value> {
    let mut encoder = JsonEncoder { budget: call.budget, settings, out: Output::new(call) };
    encoder.value(&call.args[0], 0)?;
    encoder.out.finish()
}

struct JsonEncoder<'a> {
    budget: &'a Budget,
    settings: &'a Settings,
    out: Output<'a>,
}

impl JsonEncoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.budget.spend(STEPS_PER_VALUE)?;
        match value {
            Value::String(text) => self.string(&text.as_bytes()),
            Value::Integer(integer) => self.number(*integer as f64),
            Value::Number(number) => self.number(*number),
            Value::Boolean(true) => self.out.push(b"true"),
            Value::Boolean(false) => self.out.push(b"false"),
            Value::Table(table) => self.table(table, depth + 1),
            _ if value.is_nil() || value.is_null() => self.out.push(b"null"),
            _ => Err(unserialisable(type_name(value), "type not supported")),
        }
    }

    fn number(&mut self, number: f64) -> Result<()> {
        match (number.is_finite(), self.settings.encode_invalid_numbers) {
            (false, Switch::Off) => Err(unserialisable("number", "must not be NaN or Inf")),
            (false, Switch::Null) => self.out.push(b"null"),
            _ => self.out.push_with(|out| number::write(out, number, self.settings.precision)),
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

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if depth > self.settings.encode_max_depth.min(MAX_DEPTH) {
            let error = if depth > MAX_DEPTH { Error::Limit } else { Error::Message };
            return Err(error(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        let mark = table.metatable().map(|metatable| metatable.raw_get::<bool>(ARRAY_MARK));
        let length = match mark.transpose()? {
            Some(true) => Some(table.raw_len()),
            _ => self.array_length(table)?,
        };
        let Some(length) = length else { return self.object(table, depth) };
        self.out.push(b"[")?;
        for index in 1..=length {
            if index > 1 {
                self.out.push(b",")?;
            }
            self.value(&table.raw_get(index)?, depth)?;
        }
        self.out.push(b"]")
    }

    /// Returns the highest index, if the table is written as an array. An empty table is not.
    fn array_length(&self, table: &Table) -> Result<Option<usize>> {
        let (mut length, mut elements) = (0, 0_usize);
        for pair in table.pairs::<Value, bool>() {
            self.budget.spend(STEPS_PER_VALUE)?;
            // Larger keys, such as timestamps in milliseconds, make an object in Redis too.
            let Some(index @ 1..) = pair?.0.as_i32() else { return Ok(None) };
            length = length.max(index as usize);
            elements += 1;
        }
        let Settings { sparse_convert, sparse_ratio, sparse_safe, .. } = *self.settings;
        let is_sparse =
            sparse_ratio > 0 && length > sparse_safe.max(elements.saturating_mul(sparse_ratio));
        if is_sparse && sparse_convert == Switch::Off {
            return Err(unserialisable("table", "excessively sparse array"));
        }
        Ok((length > 0 && !is_sparse).then_some(length))
    }

    fn object(&mut self, table: &Table, depth: usize) -> Result<()> {
        self.out.push(b"{")?;
        // `Table::for_each` would nest a C call per level, and Lua allows only 200.
        for (index, pair) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = pair?;
            if index > 0 {
                self.out.push(b",")?;
            }
            self.key(&key)?;
            self.out.push(b":")?;
            self.value(&value, depth)?;
        }
        self.out.push(b"}")
    }

    fn key(&mut self, key: &Value) -> Result<()> {
        if let Value::String(text) = key {
            return self.string(&text.as_bytes());
        }
        let Some(number) = as_number(key) else {
            return Err(unserialisable(type_name(key), "table key must be a number or string"));
        };
        self.out.push(b"\"")?;
        self.number(number)?;
        self.out.push(b"\"")
    }
}

fn unserialisable(type_name: &str, reason: &str) -> Error {
    Error::message(format!("Cannot serialise {type_name}: {reason}"))
}
