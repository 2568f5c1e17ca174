//! BITFIELD: integers of 1 to 64 bits at any bit offset.
//!
//! All operations are parsed first and cannot fail afterwards, so the command is atomic. The string
//! grows to the highest bit that may be written, even if an overflow prevents the write.

use std::ops::Range;

use super::offset::{check_length, checked_place};
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::{integer, parse_i64};
use crate::keyspace::primitives::reply::{Reply, SYNTAX, until_nul};
use crate::keyspace::spec::args::{Args, from, upper};
use crate::keyspace::values::patched_str::StrEditor;
use crate::keyspace::values::value::Str;

/// A GET, SET or INCRBY operation.
pub(super) struct Operation {
    field: BitField,
    action: FieldAction,
    overflow: Overflow,
}

#[derive(Clone, Copy)]
enum FieldAction {
    Get,
    Set(i64),
    Add(i64),
}

/// The OVERFLOW mode, for values that do not fit their field.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

/// An integer field within a string.
#[derive(Clone, Copy)]
struct BitField {
    is_signed: bool,
    /// The width: 1 to 64 if signed and 1 to 63 if unsigned, so that every value fits an `i64`.
    bits: usize,
    /// The offset of the most significant bit.
    place: usize,
}

impl Operation {
    /// Reads one operation from the front of the arguments.
    fn parse(args: &mut &[&[u8]], overflow: Overflow) -> Result<Self, Reply> {
        let [name, kind, place, rest @ ..] = args else { return Err(SYNTAX) };
        let (is_get, is_set) = match (upper(name, &mut [0; 16]), rest) {
            (b"GET", _) => (true, false),
            (b"SET", [_, ..]) => (false, true),
            (b"INCRBY", [_, ..]) => (false, false),
            _ => return Err(SYNTAX),
        };
        let field = BitField::parse(kind, place)?;
        *args = rest;
        if is_get {
            return Ok(Self { field, action: FieldAction::Get, overflow });
        }
        checked_place(i64::try_from(field.end() - 1).ok())?;
        let value = integer(rest[0])?;
        *args = &rest[1..];
        let action = if is_set { FieldAction::Set(value) } else { FieldAction::Add(value) };
        Ok(Self { field, action, overflow })
    }

    fn is_get(&self) -> bool {
        matches!(self.action, FieldAction::Get)
    }

    /// Returns the string length that the operation needs.
    fn bytes(&self) -> usize {
        match self.action {
            FieldAction::Get => 0,
            FieldAction::Set(_) | FieldAction::Add(_) => self.field.end().div_ceil(8),
        }
    }

    /// Returns the value to write, if any, and the reply. `bytes` are those of [`BitField::bytes`].
    fn outcome(&self, bytes: &[u8]) -> (Option<i64>, Reply) {
        let old = self.field.read(bytes);
        match self.action {
            FieldAction::Get => (None, Reply::Integer(old)),
            FieldAction::Set(value) => {
                let new = self.field.fit(self.field.widen(value), self.overflow);
                (new, new.map_or(Reply::Null, |_| Reply::Integer(old)))
            }
            FieldAction::Add(amount) => {
                let new = self.field.fit(i128::from(old) + i128::from(amount), self.overflow);
                (new, new.map_or(Reply::Null, Reply::Integer))
            }
        }
    }

    /// Returns whether the operation would change a string that is long enough for it.
    fn changes(&self, string: Str<'_>) -> bool {
        let bytes = &string.read(self.field.bytes());
        self.outcome(bytes).0.is_some_and(|new| new != self.field.read(bytes))
    }

    /// Applies the operation to a string that is long enough for it.
    fn apply(&self, string: &mut StrEditor<'_>) -> Reply {
        let (new, answer) = self.outcome(&string.read(self.field.bytes()));
        if let Some(new) = new {
            self.field.write(string, new);
        }
        answer
    }
}

impl BitField {
    /// Parses a type such as `i16` or `u8`, and an offset in bits or, after `#`, in field widths.
    fn parse(kind: &[u8], place: &[u8]) -> Result<Self, Reply> {
        let text = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not \
                    supported but i64 is.";
        let (is_signed, bits_max) = match kind.first() {
            Some(b'i') => (true, 64),
            Some(b'u') => (false, 63),
            _ => return Err(Reply::error(text)),
        };
        let bits = parse_i64(until_nul(&kind[1..])).filter(|bits| (1..=bits_max).contains(bits));
        let bits = bits.ok_or(Reply::error(text))?;
        let place = match place.strip_prefix(b"#") {
            Some(number) => parse_i64(number).and_then(|number| number.checked_mul(bits)),
            None => parse_i64(place),
        };
        let place = checked_place(place)?;
        Ok(Self { is_signed, bits: usize::try_from(bits).unwrap_or(1), place })
    }

    fn end(&self) -> usize {
        self.place + self.bits
    }

    /// Returns the bytes of the string in which the field has bits: at most nine.
    fn bytes(&self) -> Range<usize> {
        self.place / 8..self.end().div_ceil(8)
    }

    /// Returns those bytes as a number, and the field's distance from its lowest bit.
    fn window(&self, bytes: &[u8]) -> (u128, usize) {
        let mut window = [0; 16];
        window[..bytes.len()].copy_from_slice(bytes);
        (u128::from_be_bytes(window), 128 - self.bits - self.place % 8)
    }

    fn read(&self, bytes: &[u8]) -> i64 {
        let (window, shift) = self.window(bytes);
        self.wrap((window >> shift) as u64)
    }

    fn write(&self, string: &mut StrEditor<'_>, value: i64) {
        let (window, shift) = self.window(&string.read(self.bytes()));
        let mask = (u128::MAX >> (128 - self.bits)) << shift;
        let new = window & !mask | (value as u128) << shift & mask;
        string.write(self.bytes().start, &new.to_be_bytes()[..self.bytes().len()]);
    }

    /// Truncates a number to the field's width, and sign-extends it if the field is signed.
    fn wrap(&self, value: u64) -> i64 {
        let unused = 64 - self.bits;
        if self.is_signed {
            ((value << unused) as i64) >> unused
        } else {
            (value << unused >> unused) as i64
        }
    }

    fn min(&self) -> i128 {
        if self.is_signed { -1 << (self.bits - 1) } else { 0 }
    }

    fn max(&self) -> i128 {
        (1 << (self.bits - usize::from(self.is_signed))) - 1
    }

    /// Widens the argument of SET. For an unsigned field, a negative number counts as a large one.
    /// Redis does the same for a signed field if the distance to the field's maximum overflows 64
    /// bits.
    fn widen(&self, value: i64) -> i128 {
        let is_far = self.bits < 64 && self.max() - i128::from(value) > i128::from(i64::MAX);
        if self.is_signed && !is_far { value.into() } else { (value as u64).into() }
    }

    /// Applies the overflow mode to a value. Returns `None` if the operation fails.
    fn fit(&self, value: i128, overflow: Overflow) -> Option<i64> {
        let fitting = value.clamp(self.min(), self.max());
        match overflow {
            _ if fitting == value => i64::try_from(value).ok(),
            Overflow::Wrap => Some(self.wrap(value as u64)),
            Overflow::Saturate => i64::try_from(fitting).ok(),
            Overflow::Fail => None,
        }
    }
}

/// Parses all operations of BITFIELD.
pub(super) fn operations(args: &[&[u8]]) -> Result<Vec<Operation>, Reply> {
    let mut args = from(args, 1);
    let mut operations = Vec::new();
    let mut overflow = Overflow::Wrap;
    while !args.is_empty() {
        match args {
            [name, kind, rest @ ..] if name.eq_ignore_ascii_case(b"overflow") => {
                overflow = match upper(kind, &mut [0; 16]) {
                    b"WRAP" => Overflow::Wrap,
                    b"SAT" => Overflow::Saturate,
                    b"FAIL" => Overflow::Fail,
                    _ => return Err(Reply::error("ERR Invalid OVERFLOW type specified")),
                };
                args = rest;
            }
            _ => operations.push(Operation::parse(&mut args, overflow)?),
        }
    }
    Ok(operations)
}

/// Returns whether BITFIELD has only operations that BITFIELD_RO allows.
pub(super) fn only_gets(args: &[&[u8]]) -> bool {
    operations(args).is_ok_and(|operations| operations.iter().all(Operation::is_get))
}

/// Returns the string length that the operations need.
pub(super) fn reach(operations: &[Operation]) -> usize {
    operations.iter().map(Operation::bytes).max().unwrap_or(0)
}

pub(super) fn bitfield(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let key = args.at(0);
    let operations = operations(args.from(0))?;
    let length = reach(&operations);
    check_length(writer, length)?;
    let string = writer.string(key)?.unwrap_or(Str::Borrowed(b""));
    // All operations before the first change see the current string.
    let is_write = length > string.len() || operations.iter().any(|one| one.changes(string));
    if !is_write {
        return Ok(answers(&operations, string));
    }
    let mut answers = Vec::new();
    writer.patch_str(key, |mut string| {
        string.write(length, b"");
        answers = operations.iter().map(|one| one.apply(&mut string)).collect();
    });
    // If every write overflowed, the string has only grown, which Redis does not report.
    if operations.iter().zip(&answers).any(|(one, answer)| !one.is_get() && *answer != Reply::Null)
    {
        writer.notify(EventClasses::STRING, "setbit", key);
    }
    Ok(Reply::Array(answers))
}

pub(super) fn bitfield_ro(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let operations = operations(args.from(0))?;
    if !operations.iter().all(Operation::is_get) {
        return Err(Reply::error("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    let string = reader.string(args.at(0))?.unwrap_or(Str::Borrowed(b""));
    Ok(answers(&operations, string))
}

/// Returns the replies of operations that change nothing.
fn answers(operations: &[Operation], string: Str<'_>) -> Reply {
    let answer = |one: &Operation| one.outcome(&string.read(one.field.bytes())).1;
    Reply::Array(operations.iter().map(answer).collect())
}

/// BITFIELD writes its key unless all operations are GET.
pub(super) fn key_flags(args: &[&[u8]]) -> &'static str {
    let mut operations = args.get(1..).unwrap_or_default();
    loop {
        operations = match operations {
            [] => return "RO access",
            [name, _, _, rest @ ..] if name.eq_ignore_ascii_case(b"get") => rest,
            [name, _, rest @ ..] if name.eq_ignore_ascii_case(b"overflow") => rest,
            _ => return "RW access update",
        };
    }
}
