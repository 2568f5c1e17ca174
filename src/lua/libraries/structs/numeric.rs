//! Conversion between Lua numbers and the bits of the numeric fields of `struct`.

use crate::libraries::native::truncate;

/// The widest integer field. Only its low 8 bytes carry the value.
pub(super) const MAX_INTEGER_BYTES: usize = 32;

#[derive(Clone, Copy)]
pub(super) enum Numeric {
    Signed,
    Unsigned,
    Float,
    Double,
}

impl Numeric {
    /// Fills a field with a number. An integer that does not fit loses its high bytes.
    pub(super) fn write(self, number: f64, field: &mut [u8], is_big_endian: bool) {
        let bits = match self {
            Self::Signed | Self::Unsigned => integer_bits(number),
            Self::Float => (number as f32).to_bits().into(),
            Self::Double => number.to_bits(),
        };
        let mut bytes = bits.to_le_bytes().into_iter();
        field.fill_with(|| bytes.next().unwrap_or(0));
        if is_big_endian {
            field.reverse();
        }
    }

    pub(super) fn read(self, field: &[u8], is_big_endian: bool) -> f64 {
        let append = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bytes = field.iter();
        let bits = if is_big_endian { bytes.fold(0, append) } else { bytes.rfold(0, append) };
        match self {
            Self::Signed => {
                let unused_bits = 64 - 8 * field.len().clamp(1, 8);
                (bits.cast_signed() << unused_bits >> unused_bits) as f64
            }
            Self::Unsigned => bits as f64,
            Self::Float => f32::from_bits(bits as u32).into(),
            Self::Double => f64::from_bits(bits),
        }
    }
}

/// Converts like a C cast to `unsigned long` on x86-64.
pub(super) fn integer_bits(number: f64) -> u64 {
    match number {
        _ if number >= u64::MAX as f64 => 0,
        0.0.. => number as u64,
        _ => truncate(number).cast_unsigned(),
    }
}
