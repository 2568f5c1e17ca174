//! Parser of the format strings of `struct`. Native sizes and byte order are those of x86-64.

use super::numeric::{MAX_INTEGER_BYTES, Numeric};
use crate::budget::Budget;
use crate::libraries::native::{Error, Result, until_nul};

const NATIVE_ALIGNMENT: usize = 8;

#[derive(Clone, Copy)]
pub(super) enum FieldKind {
    Number(Numeric),
    /// `x`: a zero byte.
    Padding,
    /// `cN`: a string of N bytes.
    FixedString,
    /// `c0`: a string whose length is the value before it.
    CountedString,
    /// `s`: a string that ends with a zero byte.
    TerminatedString,
    /// A space, or a change of byte order or alignment.
    Control,
    Unknown(u8),
}

pub(super) struct Field {
    pub(super) kind: FieldKind,
    /// Bytes between the previous field and this one. Less than [`MAX_INTEGER_BYTES`].
    pub(super) gap: usize,
    /// Zero if the size depends on the data.
    pub(super) size: usize,
    pub(super) is_big_endian: bool,
}

pub(super) struct Format<'a> {
    rest: &'a [u8],
    budget: &'a Budget,
    is_big_endian: bool,
    max_alignment: usize,
}

impl<'a> Format<'a> {
    pub(super) fn new(text: &'a [u8], budget: &'a Budget) -> Result<Self> {
        budget.spend(text.len())?;
        Ok(Self { rest: until_nul(text), budget, is_big_endian: false, max_alignment: 1 })
    }

    /// Parses the next field. `offset` is the end of the previous one in the data.
    pub(super) fn next_field(&mut self, offset: usize) -> Result<Option<Field>> {
        self.budget.spend(1)?;
        let Some(&option) = self.rest.split_off_first() else { return Ok(None) };
        let is_signed = option.is_ascii_lowercase();
        let integer =
            FieldKind::Number(if is_signed { Numeric::Signed } else { Numeric::Unsigned });
        let (kind, size) = match option {
            b'b' | b'B' => (integer, 1),
            b'h' | b'H' => (integer, 2),
            b'l' | b'L' | b'T' => (integer, 8),
            b'i' | b'I' => (integer, self.integer_size()?),
            b'f' => (FieldKind::Number(Numeric::Float), 4),
            b'd' => (FieldKind::Number(Numeric::Double), 8),
            b'x' => (FieldKind::Padding, 1),
            b's' => (FieldKind::TerminatedString, 0),
            b'c' => match self.count_or(1)? {
                0 => (FieldKind::CountedString, 0),
                size => (FieldKind::FixedString, size),
            },
            _ => (self.control(option)?, 0),
        };
        let alignment = match kind {
            FieldKind::Number(_) => size.clamp(1, self.max_alignment),
            _ => 1,
        };
        // A mask, not a remainder: they differ for sizes such as 3, and Redis uses the mask.
        let mask = alignment - 1;
        let gap = (alignment - (offset & mask)) & mask;
        Ok(Some(Field { kind, gap, size, is_big_endian: self.is_big_endian }))
    }

    fn control(&mut self, option: u8) -> Result<FieldKind> {
        match option {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => match self.count_or(NATIVE_ALIGNMENT)? {
                bytes if bytes.is_power_of_two() => self.max_alignment = bytes,
                bytes => {
                    return Err(Error::message(format!("alignment {bytes} is not a power of 2")));
                }
            },
            _ => return Ok(FieldKind::Unknown(option)),
        }
        Ok(FieldKind::Control)
    }

    fn integer_size(&mut self) -> Result<usize> {
        match self.count_or(4)? {
            size @ ..=MAX_INTEGER_BYTES => Ok(size),
            size => Err(Error::message(format!(
                "integral size {size} is larger than limit of {MAX_INTEGER_BYTES}"
            ))),
        }
    }

    /// Reads the decimal number after an option.
    fn count_or(&mut self, default: usize) -> Result<usize> {
        let length = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, rest) = self.rest.split_at(length);
        self.rest = rest;
        match String::from_utf8_lossy(digits).parse::<i32>() {
            Ok(count) => Ok(count as usize),
            Err(_) if digits.is_empty() => Ok(default),
            Err(_) => Err(Error::message("integral size overflow")),
        }
    }
}
