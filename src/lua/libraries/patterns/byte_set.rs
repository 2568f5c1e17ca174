//! Sets of bytes, and the character classes of Lua patterns in the C locale.

use std::ops::{BitOr, Not};

#[derive(Clone, Copy, Default)]
pub(super) struct ByteSet([u64; 4]);

impl ByteSet {
    pub(super) const ALL: Self = Self([u64::MAX; 4]);

    /// Builds a set from inclusive ranges, each given by its first and last byte.
    pub(super) const fn of(mut ranges: &[&[u8; 2]]) -> Self {
        let mut words = [0; 4];
        while let [[first, last], rest @ ..] = ranges {
            let mut byte = *first as usize;
            while byte <= *last as usize {
                words[byte / 64] |= 1 << (byte % 64);
                byte += 1;
            }
            ranges = rest;
        }
        Self(words)
    }

    pub(super) fn single(byte: u8) -> Self {
        Self::of(&[&[byte, byte]])
    }

    /// Returns the meaning of `%` followed by this byte: a class, or else the byte itself.
    pub(super) fn escaped(byte: u8) -> Self {
        let class = match byte.to_ascii_lowercase() {
            b'a' => const { Self::of(&[b"az", b"AZ"]) },
            b'c' => const { Self::of(&[b"\0\x1f", b"\x7f\x7f"]) },
            b'd' => const { Self::of(&[b"09"]) },
            b'l' => const { Self::of(&[b"az"]) },
            b'p' => const { Self::of(&[b"!/", b":@", b"[`", b"{~"]) },
            b's' => const { Self::of(&[b"\t\r", b"  "]) },
            b'u' => const { Self::of(&[b"AZ"]) },
            b'w' => const { Self::of(&[b"az", b"AZ", b"09"]) },
            b'x' => const { Self::of(&[b"af", b"AF", b"09"]) },
            b'z' => Self::single(0),
            _ => return Self::single(byte),
        };
        if byte.is_ascii_uppercase() { !class } else { class }
    }

    #[inline]
    pub(super) fn contains(&self, byte: u8) -> bool {
        self.0[usize::from(byte / 64)] >> (byte % 64) & 1 == 1
    }
}

impl BitOr for ByteSet {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] | other.0[word]))
    }
}

impl Not for ByteSet {
    type Output = Self;

    fn not(self) -> Self {
        Self(self.0.map(Not::not))
    }
}
