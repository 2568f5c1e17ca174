//! LCS: the longest common subsequence of two strings.
//!
//! The dynamic programming table is computed 64 cells at a time, with one bit per cell: whether its
//! length exceeds that of the cell to its left (Hyyrö, "Bit-parallel LCS-length computation
//! revisited", 2004). Redis uses four bytes per cell; the size limit and the tie-breaking are the
//! same.

use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::PART;
use crate::keyspace::primitives::number::{self, integer};
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::primitives::supervisor::Watchdog;
use crate::keyspace::spec::args::{Args, upper};
use crate::keyspace::values::value::{Str, Value};

#[derive(Default)]
struct LcsOptions {
    length: bool,
    matches: bool,
    with_match_length: bool,
    match_length_min: usize,
}

impl LcsOptions {
    fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        let mut options = Self::default();
        let mut args = args.iter();
        while let Some(option) = args.next() {
            match upper(option, &mut [0; 16]) {
                b"LEN" => options.length = true,
                b"IDX" => options.matches = true,
                b"WITHMATCHLEN" => options.with_match_length = true,
                b"MINMATCHLEN" => {
                    let least = integer(args.next().ok_or(SYNTAX)?)?;
                    options.match_length_min = usize::try_from(least).unwrap_or(0);
                }
                _ => return Err(SYNTAX),
            }
        }
        if options.length && options.matches {
            let text = "ERR If you want both the length and indexes, please just use IDX.";
            return Err(Reply::error(text));
        }
        Ok(options)
    }
}

/// The most bytes of the table of 32-bit lengths. Redis limits the same table, by
/// `proto-max-bulk-len`.
const TABLE_BYTES_MAX: u128 = 512 << 20;

/// Returns the cells of the table, in units that take as long as visiting an element.
pub(super) fn work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    const CELLS_PER_ELEMENT: usize = 64;
    let length = |at: usize| match reader.get(args.get(at)?).map(|item| item.value()) {
        Some(Value::Str(string)) => Some(string.len() + 1),
        _ => Some(1),
    };
    Some(length(0)?.checked_mul(length(1)?)? / CELLS_PER_ELEMENT)
}

/// Estimates the working memory: a bit for each pair of bytes, a margin of eight bytes for each
/// column, and the reply. The estimate decides replies, so it must not change.
pub(super) fn cost(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let length = |key| Some(reader.string(key).ok()?.map_or(0, |string| string.as_bytes().len()));
    let (a, b) = (length(args.first()?)?, length(args.get(1)?)?);
    let cells = (a + 1).checked_mul(b + 1).filter(|cells| *cells as u128 * 4 <= TABLE_BYTES_MAX)?;
    Some(cells / 8 + 8 * b + a.min(b) * 8 * PART)
}

pub(super) fn lcs(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let string = |key| {
        let text = "ERR The specified keys must contain string values";
        reader.string(key).map_err(|_| Reply::error(text))
    };
    let (a, b) = (string(args.at(0))?, string(args.at(1))?);
    let (a, b) = (a.map_or(&[][..], Str::as_bytes), b.map_or(&[][..], Str::as_bytes));
    let options = LcsOptions::parse(args.from(2))?;

    let cells = (a.len() as u128 + 1) * (b.len() as u128 + 1);
    if cells * 4 > TABLE_BYTES_MAX {
        let text = "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len";
        return Err(Reply::error(text));
    }
    let watchdog = Watchdog::new(reader.supervisor);
    let table = LengthTable::new(a, b, &watchdog);
    watchdog.check()?;
    if options.length {
        return Ok(number::reply(table.length));
    }
    if !options.matches {
        return Ok(Reply::bulk(table.subsequence(a, b)));
    }
    let matches = table.matches(a, b).into_iter();
    let matches = matches
        .filter(|found| found.length >= options.match_length_min)
        .map(|found| found.reply(options.with_match_length))
        .collect();
    Ok(Reply::Map(vec![
        (Reply::bulk("matches"), Reply::Array(matches)),
        (Reply::bulk("len"), number::reply(table.length)),
    ]))
}

/// The part of the length table that backtracking needs.
struct LengthTable {
    /// For each pair of bytes that differ: whether skipping the byte of `a` keeps the longer
    /// subsequence.
    up: Vec<u64>,
    width: usize,
    length: u32,
}

impl LengthTable {
    fn new(a: &[u8], b: &[u8], watchdog: &Watchdog<'_>) -> Self {
        let width = b.len();
        let mut up = vec![0u64; (a.len() * width).div_ceil(64) + 1];
        // For each row, the carry from the previous 64 columns.
        let mut carries = vec![0u64; a.len().div_ceil(64)];
        let (mut columns_of, mut length) = ([0u64; 256], 0);
        for (block, bytes) in b.chunks(64).enumerate() {
            bytes.iter().enumerate().for_each(|(j, byte)| columns_of[usize::from(*byte)] |= 1 << j);
            // A set bit marks a column at which the length does not grow.
            let mut flat = u64::MAX;
            for (i, byte) in a.iter().enumerate().take_while(|_| watchdog.tick(4)) {
                let (equal, carry) = (columns_of[usize::from(*byte)], &mut carries[i / 64]);
                let (sum, carries_on) =
                    flat.carrying_add(flat & equal, *carry >> (i % 64) & 1 == 1);
                *carry = *carry & !(1 << (i % 64)) | u64::from(carries_on) << (i % 64);
                flat = sum | flat & !equal;
                // Where the bytes differ, the length can only have grown from the cell above.
                let cell = i * width + block * 64;
                let grown = u128::from(!flat) << (cell % 64);
                up[cell / 64] |= grown as u64;
                up[cell / 64 + 1] |= (grown >> 64) as u64;
            }
            length += flat.count_zeros();
            bytes.iter().for_each(|byte| columns_of[usize::from(*byte)] = 0);
        }
        Self { up, width, length }
    }

    /// Walks back from the end, and calls `found` with each pair of equal bytes on the way.
    fn walk(&self, a: &[u8], b: &[u8], mut found: impl FnMut(usize, usize)) {
        let (mut i, mut j) = (a.len(), b.len());
        while i > 0 && j > 0 {
            let cell = (i - 1) * self.width + j - 1;
            if a[i - 1] == b[j - 1] {
                found(i - 1, j - 1);
                i -= 1;
                j -= 1;
            } else if self.up[cell / 64] >> (cell % 64) & 1 == 1 {
                i -= 1;
            } else {
                j -= 1;
            }
        }
    }

    fn subsequence(&self, a: &[u8], b: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.walk(a, b, |i, _| bytes.push(a[i]));
        bytes.reverse();
        bytes
    }

    /// Returns the ranges that match, the last one first.
    fn matches(&self, a: &[u8], b: &[u8]) -> Vec<Match> {
        let mut matches: Vec<Match> = Vec::new();
        self.walk(a, b, |i, j| match matches.last_mut() {
            Some(last) if last.a == i + 1 && last.b == j + 1 => {
                last.a = i;
                last.b = j;
                last.length += 1;
            }
            _ => matches.push(Match { a: i, b: j, length: 1 }),
        });
        matches
    }
}

/// A range of bytes that matches in both strings.
struct Match {
    a: usize,
    b: usize,
    length: usize,
}

impl Match {
    fn reply(&self, with_length: bool) -> Reply {
        let range = |start: usize| {
            let end = start + self.length - 1;
            Reply::Array(vec![number::reply(start), number::reply(end)])
        };
        let mut reply = vec![range(self.a), range(self.b)];
        if with_length {
            reply.push(number::reply(self.length));
        }
        Reply::Array(reply)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::TestRunner;

    use super::*;

    /// Returns the matched positions from the end, by the textbook's table of lengths.
    fn textbook(a: &[u8], b: &[u8]) -> Vec<(usize, usize)> {
        let mut table = vec![vec![0; b.len() + 1]; a.len() + 1];
        for (i, j) in (0..a.len()).flat_map(|i| (0..b.len()).map(move |j| (i, j))) {
            let without = table[i][j + 1].max(table[i + 1][j]);
            table[i + 1][j + 1] = if a[i] == b[j] { table[i][j] + 1 } else { without };
        }
        let (mut i, mut j, mut found) = (a.len(), b.len(), Vec::new());
        while i > 0 && j > 0 {
            if a[i - 1] == b[j - 1] {
                (i, j) = (i - 1, j - 1);
                found.push((i, j));
            } else if table[i - 1][j] > table[i][j - 1] {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        found
    }

    #[test]
    fn bit_parallel_table_finds_the_matches_of_the_full_table() {
        let text = || prop_oneof![vec(0..3_u8, 0..200), vec(0..40_u8, 0..200)];
        let check = |(a, b): (Vec<u8>, Vec<u8>)| {
            let (table, mut found) = (LengthTable::new(&a, &b, &Watchdog::new(None)), Vec::new());
            table.walk(&a, &b, |i, j| found.push((i, j)));
            prop_assert_eq!(table.length as usize, found.len());
            prop_assert_eq!(found, textbook(&a, &b));
            Ok(())
        };
        TestRunner::deterministic().run(&(text(), text()), check).unwrap();
    }
}
