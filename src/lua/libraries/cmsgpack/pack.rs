//! `cmsgpack.pack`: writes Lua values as MessagePack, each in its shortest form.

use rmp::encode;

use crate::budget::{Budget, Exhausted};
use crate::libraries::native::{Call, Error, Output, Result, STEPS_PER_VALUE, as_index, truncate};
use crate::vm::stack::{Slot, Stack, Value};

/// Deeper tables are packed as nil, as in Redis. This also ends cycles.
const MAX_NESTING: usize = 16;

pub(super) fn pack(call: &Call<'_>) -> Result<mlua::Value> {
    if call.args.is_empty() {
        return Err(Error::argument(0, "MessagePack pack needs input."));
    }
    let mut packer = Packer { budget: call.budget, out: Output::new(call) };
    for value in &call.args {
        Stack::convert(call.lua, value, |stack| packer.value(stack, stack.top(), 0))?;
    }
    packer.out.finish()
}

struct Packer<'a> {
    budget: &'a Budget,
    out: Output<'a>,
}

impl Packer<'_> {
    fn value(&mut self, stack: &mut Stack<'_>, slot: Slot, depth: usize) -> Result<()> {
        self.budget.spend(STEPS_PER_VALUE)?;
        match stack.get(slot) {
            Value::String(bytes) => {
                let length = u32::try_from(bytes.len()).map_err(|_| Exhausted::Memory)?;
                self.out.push_with(|out| encode::write_str_len(out, length))?;
                self.out.push(bytes)
            }
            Value::Number(number) => self.number(number),
            Value::Boolean(boolean) => self.out.push_with(|out| encode::write_bool(out, boolean)),
            Value::Table if depth < MAX_NESTING => self.table(stack, slot, depth + 1),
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
    fn table(&mut self, stack: &mut Stack<'_>, table: Slot, depth: usize) -> Result<()> {
        let (mut length, mut max_index, mut spent) = (0, 0, Ok(()));
        stack.visit_keys(table, |key| {
            spent = self.budget.spend(STEPS_PER_VALUE);
            max_index = max_index.max(as_index(key, u32::MAX).unwrap_or(u32::MAX));
            length += 1;
            spent.is_ok()
        });
        spent?;
        if max_index == length {
            self.out.push_with(|out| encode::write_array_len(out, length))?;
            return (1..=length as i32).try_for_each(|index| {
                stack.push_item(table, index);
                self.value(stack, stack.top(), depth).map(|()| stack.pop(1))
            });
        }
        self.out.push_with(|out| encode::write_map_len(out, length))?;
        stack.for_each(table, |stack, key, value| {
            self.value(stack, key, depth)?;
            self.value(stack, value, depth)
        })
    }
}
