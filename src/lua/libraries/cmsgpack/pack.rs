//! `cmsgpack.pack`: writes Lua values as MessagePack, each in its shortest form.

use mlua::{Table, Value};
use rmp::encode;

use crate::budget::{Budget, Exhausted};
use crate::libraries::native::{Call, Error, Output, Result, STEPS_PER_VALUE, truncate};

/// Deeper tables are packed as nil, as in Redis. This also ends cycles.
const MAX_NESTING: usize = 16;

pub(super) fn pack(call: &Call<'_>) -> Result<Value> {
    if call.args.is_empty() {
        return Err(Error::argument(0, "MessagePack pack needs input."));
    }
    let mut packer = Packer { budget: call.budget, out: Output::new(call) };
    for value in &call.args {
        packer.value(value, 0)?;
    }
    packer.out.finish()
}

struct Packer<'a> {
    budget: &'a Budget,
    out: Output<'a>,
}

impl Packer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.budget.spend(STEPS_PER_VALUE)?;
        match value {
            Value::String(text) => {
                let bytes = text.as_bytes();
                let length = u32::try_from(bytes.len()).map_err(|_| Exhausted::Memory)?;
                self.out.push_with(|out| encode::write_str_len(out, length))?;
                self.out.push(&bytes)
            }
            Value::Integer(integer) => self.number(*integer as f64),
            Value::Number(number) => self.number(*number),
            Value::Boolean(boolean) => self.out.push_with(|out| encode::write_bool(out, *boolean)),
            Value::Table(table) if depth < MAX_NESTING => self.table(table, depth + 1),
            _ => self.out.push_with(encode::write_nil),
        }
    }

    fn number(&mut self, number: f64) -> Result<()> {
        let (integer, single) = (truncate(number), number as f32);
        self.out.push_with(|out| {
            if integer as f64 == number {
                encode::write_sint(out, integer).map(drop)
            } else if f64::from(single) == number {
                encode::write_f32(out, single)
            } else {
                encode::write_f64(out, number)
            }
        })
    }

    /// Writes an array if the keys are exactly 1 to n, and a map otherwise.
    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        let (mut length, mut max_index) = (0, 0);
        for pair in table.pairs::<Value, bool>() {
            self.budget.spend(STEPS_PER_VALUE)?;
            let index = pair?.0.as_u32().filter(|index| *index > 0);
            max_index = max_index.max(index.unwrap_or(u32::MAX));
            length += 1;
        }
        if max_index == length {
            self.out.push_with(|out| encode::write_array_len(out, length))?;
            return (1..=length).try_for_each(|index| self.value(&table.raw_get(index)?, depth));
        }
        self.out.push_with(|out| encode::write_map_len(out, length))?;
        table.pairs::<Value, Value>().try_for_each(|pair| {
            let (key, value) = pair?;
            self.value(&key, depth)?;
            self.value(&value, depth)
        })
    }
}
