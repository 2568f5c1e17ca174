//! Settings of `cjson`, and the functions that get and set them.

use std::ops::RangeInclusive;

use mlua::{Table, Value};

use crate::libraries::native::{Call, Error, Result, until_nul};

/// The value of a setting that is not a number.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Switch {
    Off,
    On,
    /// Only for `encode_invalid_numbers`: write them as `null`.
    Null,
}

#[derive(Clone, Copy)]
pub(super) struct Settings {
    /// Whether an excessively sparse array becomes an object, instead of an error.
    pub(super) sparse_convert: Switch,
    /// An array is excessively sparse if it has more slots per element than this. 0 means never.
    pub(super) sparse_ratio: usize,
    /// Arrays up to this length are never excessively sparse.
    pub(super) sparse_safe: usize,
    pub(super) encode_max_depth: usize,
    pub(super) decode_max_depth: usize,
    /// Significant digits of encoded numbers.
    pub(super) precision: usize,
    pub(super) encode_invalid_numbers: Switch,
    pub(super) decode_invalid_numbers: Switch,
    /// Whether decoded arrays get a metatable, so that an empty one is encoded as `[]` again.
    pub(super) marks_arrays: Switch,
    /// Has no effect: buffers are never kept between calls.
    keep_buffer: Switch,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            sparse_convert: Switch::Off,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_max_depth: 1000,
            decode_max_depth: 1000,
            precision: 14,
            encode_invalid_numbers: Switch::Off,
            decode_invalid_numbers: Switch::On,
            keep_buffer: Switch::On,
            marks_arrays: Switch::Off,
        }
    }
}

impl Settings {
    pub(super) fn save(&self, table: &Table) -> mlua::Result<()> {
        let values = [
            self.sparse_convert as usize,
            self.sparse_ratio,
            self.sparse_safe,
            self.encode_max_depth,
            self.decode_max_depth,
            self.precision,
            self.encode_invalid_numbers as usize,
            self.decode_invalid_numbers as usize,
            self.keep_buffer as usize,
            self.marks_arrays as usize,
        ];
        (1..).zip(values).try_for_each(|(slot, value)| table.raw_seti(slot, value))
    }

    /// Reads an array that [`Self::save`] has filled.
    pub(super) fn load(table: &Table) -> mlua::Result<Self> {
        let number = |slot: usize| table.raw_get::<usize>(slot);
        let switch = |slot| number(slot).map(|at| [Switch::Off, Switch::On, Switch::Null][at]);
        Ok(Self {
            sparse_convert: switch(1)?,
            sparse_ratio: number(2)?,
            sparse_safe: number(3)?,
            encode_max_depth: number(4)?,
            decode_max_depth: number(5)?,
            precision: number(6)?,
            encode_invalid_numbers: switch(7)?,
            decode_invalid_numbers: switch(8)?,
            keep_buffer: switch(9)?,
            marks_arrays: switch(10)?,
        })
    }
}

/// Updates the settings whose arguments are not nil, and returns their current values.
type Configure = fn(&Call<'_>, &mut Settings) -> Result<Vec<Value>>;

const ON_OFF: &[(&str, Switch)] = &[("on", Switch::On), ("off", Switch::Off)];
const ON_OFF_NULL: &[(&str, Switch)] = &[ON_OFF[0], ON_OFF[1], ("null", Switch::Null)];

/// The name, the number of parameters and the body of each configuration function.
pub(super) const FUNCTIONS: [(&str, usize, Configure); 8] = [
    ("decode_array_with_array_mt", 1, |call, settings| {
        Ok(vec![switch(call, &mut settings.marks_arrays, ON_OFF)?])
    }),
    ("encode_sparse_array", 3, |call, settings| {
        Ok(vec![
            switch(call, &mut settings.sparse_convert, ON_OFF)?,
            integer(call, 2, &mut settings.sparse_ratio, 0..=i32::MAX)?,
            integer(call, 3, &mut settings.sparse_safe, 0..=i32::MAX)?,
        ])
    }),
    ("encode_max_depth", 1, |call, settings| {
        Ok(vec![integer(call, 1, &mut settings.encode_max_depth, 1..=i32::MAX)?])
    }),
    ("decode_max_depth", 1, |call, settings| {
        Ok(vec![integer(call, 1, &mut settings.decode_max_depth, 1..=i32::MAX)?])
    }),
    ("encode_number_precision", 1, |call, settings| {
        Ok(vec![integer(call, 1, &mut settings.precision, 1..=14)?])
    }),
    ("encode_keep_buffer", 1, |call, settings| {
        Ok(vec![switch(call, &mut settings.keep_buffer, ON_OFF)?])
    }),
    ("encode_invalid_numbers", 1, |call, settings| {
        Ok(vec![switch(call, &mut settings.encode_invalid_numbers, ON_OFF_NULL)?])
    }),
    ("decode_invalid_numbers", 1, |call, settings| {
        Ok(vec![switch(call, &mut settings.decode_invalid_numbers, ON_OFF)?])
    }),
];

fn integer(
    call: &Call<'_>,
    position: usize,
    setting: &mut usize,
    range: RangeInclusive<i32>,
) -> Result<Value> {
    let value = call.integer_or(position, *setting as i64)? as i32;
    if !range.contains(&value) {
        let (min, max) = range.into_inner();
        // Redis reports the first argument, whichever was wrong.
        return Err(Error::argument(1, format!("expected integer between {min} and {max}")));
    }
    *setting = value as usize;
    Ok(Value::Number(value.into()))
}

fn switch(call: &Call<'_>, setting: &mut Switch, options: &[(&str, Switch)]) -> Result<Value> {
    *setting = match call.optional(1) {
        None => *setting,
        Some(Value::Boolean(true)) => Switch::On,
        Some(Value::Boolean(false)) => Switch::Off,
        Some(_) => {
            let given = call.bytes(1)?;
            call.budget.spend(given.len())?;
            let given = until_nul(&given);
            let option = options.iter().find(|(name, _)| name.as_bytes() == given);
            option.ok_or_else(|| Error::argument(1, [b"invalid option '", given, b"'"].concat()))?.1
        }
    };
    match *setting {
        Switch::Null => call.new_string(b"null"),
        other => Ok(Value::Boolean(other == Switch::On)),
    }
}
