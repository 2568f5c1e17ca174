//! Sparse HyperLogLog encoding: run-length encoded registers.
//!
//! ```text
//! 00nnnnnn            n + 1 registers that are empty
//! 01nnnnnn nnnnnnnn   n + 1 registers that are empty
//! 1rrrrrnn            n + 1 registers that hold rank r + 1
//! ```
//!
//! The same registers have many encodings. Updates follow Redis' steps, so that the bytes match:
//! split the run around the register, then merge a few runs, starting at the previous one. A value
//! becomes dense when it grows too long or a rank does not fit.

use bytes::BytesMut;

use super::estimate::REGISTERS;

/// The length of the header that precedes the registers in both encodings.
pub(super) const HEADER_BYTES: usize = 16;

/// The most bytes of the whole value: Redis' `hll-sparse-max-bytes`.
const BYTES_MAX: usize = 3000;
/// The highest rank that a run can hold.
const RANK_MAX: u8 = 32;
/// The most registers in a run with a rank, and in a one-byte zero run.
const HELD_MAX: usize = 4;
const SHORT_EMPTY_MAX: usize = 64;
/// The number of runs that are examined for merging after an update.
const JOINED_MAX: usize = 5;

/// Adjacent registers with the same rank.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    /// Zero for empty registers.
    pub(super) rank: u8,
    pub(super) registers: usize,
    /// The encoded size in bytes.
    pub(super) width: usize,
}

impl Run {
    /// Decodes the first run. Returns `None` if it is truncated.
    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let first = *bytes.first()?;
        let low = usize::from(first & 0x3f);
        Some(match first >> 6 {
            0 => Self { rank: 0, registers: low + 1, width: 1 },
            1 => {
                let registers = (low << 8 | usize::from(*bytes.get(1)?)) + 1;
                Self { rank: 0, registers, width: 2 }
            }
            _ => Self {
                rank: (first >> 2 & 0x1f) + 1,
                registers: usize::from(first & 3) + 1,
                width: 1,
            },
        })
    }

    /// Appends the bytes of a run, unless it has no registers.
    fn write(rank: u8, registers: usize, bytes: &mut Vec<u8>) {
        let Some(more) = registers.checked_sub(1) else { return };
        if rank > 0 {
            bytes.push(0x80 | (rank - 1) << 2 | more as u8);
        } else if registers <= SHORT_EMPTY_MAX {
            bytes.push(more as u8);
        } else {
            bytes.extend([0x40 | (more >> 8) as u8, more as u8]);
        }
    }
}

/// An iterator over encoded runs. It stops at the end or at a truncated run.
pub(super) struct Runs<'a>(pub(super) &'a [u8]);

impl Iterator for Runs<'_> {
    type Item = Run;

    fn next(&mut self) -> Option<Run> {
        let run = Run::read(self.0)?;
        self.0 = &self.0[run.width..];
        Some(run)
    }
}

/// Returns the encoding of all-zero registers.
pub(super) fn empty() -> Vec<u8> {
    let mut bytes = Vec::new();
    Run::write(0, REGISTERS, &mut bytes);
    bytes
}

/// Raises one register of a valid value to a higher rank. Returns false if the value must become
/// dense first.
pub(super) fn raise(bytes: &mut BytesMut, index: usize, rank: u8) -> bool {
    if rank > RANK_MAX {
        return false;
    }
    let (mut at, mut before, mut first) = (HEADER_BYTES, HEADER_BYTES, 0);
    let run = loop {
        let run = Run::read(&bytes[at..]).expect("all registers are in a run");
        if index < first + run.registers {
            break run;
        }
        (before, at, first) = (at, at + run.width, first + run.registers);
    };
    let mut runs = Vec::with_capacity(5);
    Run::write(run.rank, index - first, &mut runs);
    Run::write(rank, 1, &mut runs);
    Run::write(run.rank, first + run.registers - index - 1, &mut runs);
    if runs.len() > run.width && bytes.len() + runs.len() - run.width > BYTES_MAX {
        return false;
    }
    replace(bytes, at, run.width, &runs);
    join(bytes, before);
    true
}

/// Merges adjacent runs of the same rank that fit into one byte.
fn join(bytes: &mut BytesMut, mut at: usize) {
    for _ in 0..JOINED_MAX {
        let Some(run) = Run::read(&bytes[at..]) else { return };
        let next = Run::read(&bytes[at + run.width..]);
        let next = next.filter(|next| run.rank > 0 && next.rank == run.rank);
        match next.map(|next| run.registers + next.registers) {
            // The merged run may merge again with the next one.
            Some(registers) if registers <= HELD_MAX => {
                let mut joined = Vec::with_capacity(1);
                Run::write(run.rank, registers, &mut joined);
                replace(bytes, at, 2, &joined);
            }
            _ => at += run.width,
        }
    }
}

fn replace(bytes: &mut BytesMut, at: usize, width: usize, new: &[u8]) {
    let (length, end) = (bytes.len(), at + width);
    if new.len() > width {
        bytes.resize(length + new.len() - width, 0);
    }
    bytes.copy_within(end..length, at + new.len());
    bytes.truncate(length + new.len() - width);
    bytes[at..at + new.len()].copy_from_slice(new);
}
