//! HyperLogLog string encoding: a header and 16,384 registers, dense or [`sparse`].
//!
//! ```text
//! "HYLL" | form u8: dense 0, sparse 1 | 3 bytes unused | count u64 | registers
//! ```
//!
//! A dense register has six bits, starting at the low bits of the first byte. The count is a cached
//! estimate, and its top bit marks it stale. Integers are little-endian.
//!
//! A client can store any string here. [`View::of`] checks the header and length. [`View::check`]
//! and [`Registers::join`] also check that sparse runs cover exactly all registers.

mod dense;
pub(crate) mod estimate;
mod sparse;

use bytes::BytesMut;

use crate::keyspace::primitives::reply::Reply;
use estimate::{REGISTERS, estimate};
use sparse::{HEADER_BYTES, Run, Runs};

const MAGIC: &[u8] = b"HYLL";
const FORM_AT: usize = 4;
const COUNT_AT: usize = 8;

const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS / 4 * 3;

/// The stale flag: the top bit of the cached count's last byte.
const OUT_OF_DATE: u8 = 0x80;

/// A HyperLogLog, borrowed from its string.
pub(crate) struct View<'a> {
    bytes: &'a [u8],
}

impl<'a> View<'a> {
    /// Checks the header and length of a string, and views it as a HyperLogLog.
    pub(crate) fn of(bytes: &'a [u8]) -> Result<Self, Reply> {
        let is_form = match bytes.get(FORM_AT) {
            Some(&DENSE) => bytes.len() == DENSE_BYTES,
            Some(&SPARSE) => bytes.len() >= HEADER_BYTES,
            _ => false,
        };
        if is_form && bytes.starts_with(MAGIC) {
            return Ok(Self { bytes });
        }
        Err(Reply::error("WRONGTYPE Key is not a valid HyperLogLog string value."))
    }

    /// Returns whether it is in the dense form.
    pub(crate) fn is_dense(&self) -> bool {
        self.bytes[FORM_AT] == DENSE
    }

    /// Returns the cached estimate, unless it is stale.
    pub(crate) fn cached_count(&self) -> Option<u64> {
        let count: [u8; 8] = self.bytes[COUNT_AT..HEADER_BYTES].try_into().ok()?;
        (count[7] & OUT_OF_DATE == 0).then_some(u64::from_le_bytes(count))
    }

    /// Estimates the cardinality from the registers. A sparse value is not expanded.
    pub(crate) fn estimate(&self) -> Result<u64, Reply> {
        if self.is_dense() {
            let mut registers = Registers::default();
            registers.join(self)?;
            return Ok(registers.estimate());
        }
        self.check()?;
        let mut registers_of_rank = [0; 64];
        for run in self.runs() {
            registers_of_rank[usize::from(run.rank)] += run.registers as u32;
        }
        Ok(estimate(&registers_of_rank))
    }

    fn registers(&self) -> &'a [u8] {
        &self.bytes[HEADER_BYTES..]
    }

    /// Returns the runs of the sparse form.
    fn runs(&self) -> Runs<'a> {
        Runs(self.registers())
    }

    /// Fails unless the encoding covers exactly all registers.
    pub(crate) fn check(&self) -> Result<(), Reply> {
        if self.is_dense() {
            return Ok(());
        }
        // Each run covers at least one register, so the loop ends.
        let (mut registers, mut width) = (0, 0);
        for run in self.runs() {
            registers += run.registers;
            width += run.width;
            if registers > REGISTERS {
                break;
            }
        }
        let is_whole = registers == REGISTERS && width == self.registers().len();
        if is_whole { Ok(()) } else { Err(corrupted()) }
    }

    /// Returns the rank that a register holds; zero, if it is empty.
    pub(crate) fn register(&self, index: usize) -> u8 {
        if self.is_dense() {
            return dense_register(self.registers(), index);
        }
        let mut first = 0;
        let has = |run: &Run| {
            first += run.registers;
            index < first
        };
        self.runs().find(has).map_or(0, |run| run.rank)
    }

    /// Formats the runs as Redis does: `z` or `Z` and the length for the two kinds of zero run, and
    /// `v` with the rank and length for others.
    pub(crate) fn opcodes(&self) -> Result<String, Reply> {
        if self.is_dense() {
            return Err(Reply::error("ERR HLL encoding is not sparse"));
        }
        self.check()?;
        let show = |run: Run| match (run.rank, run.width) {
            (0, 1) => format!("z:{}", run.registers),
            (0, _) => format!("Z:{}", run.registers),
            (rank, _) => format!("v:{rank},{}", run.registers),
        };
        Ok(self.runs().map(show).collect::<Vec<_>>().join(" "))
    }
}

fn corrupted() -> Reply {
    Reply::error("INVALIDOBJ Corrupted HLL object detected")
}

/// The merged registers of one or more HyperLogLogs.
pub(crate) struct Registers(Vec<u8>);

impl Default for Registers {
    fn default() -> Self {
        Self(vec![0; REGISTERS])
    }
}

impl Registers {
    /// Merges a HyperLogLog, keeping the higher rank of each register.
    pub(crate) fn join(&mut self, view: &View<'_>) -> Result<(), Reply> {
        view.check()?;
        if view.is_dense() {
            dense::join(&mut self.0, view.registers());
            return Ok(());
        }
        let mut rest = &mut self.0[..];
        for run in view.runs() {
            let (these, behind) = rest.split_at_mut(run.registers);
            if run.rank > 0 {
                these.iter_mut().for_each(|rank| *rank = run.rank.max(*rank));
            }
            rest = behind;
        }
        Ok(())
    }

    /// Returns the rank of each register, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u8> {
        self.0.iter().copied()
    }

    /// Returns the index and rank of each non-empty register, in order.
    fn places(&self) -> impl Iterator<Item = (usize, u8)> {
        // Few registers are in use if a value is sparse, so empty blocks are skipped whole.
        let blocks = (0..).step_by(16).zip(self.0.as_chunks::<16>().0);
        let used = blocks.filter(|(_, block)| **block != [0; 16]);
        used.flat_map(|(first, block)| (first..).zip(*block)).filter(|(_, rank)| *rank > 0)
    }

    /// Raises all registers of a valid or empty value that was [joined](Self::join) to these.
    pub(crate) fn store(&self, bytes: &mut BytesMut, must_be_dense: bool) {
        if must_be_dense {
            self.overwrite(bytes);
            bytes[HEADER_BYTES - 1] |= OUT_OF_DATE;
        } else {
            raise(bytes, self.places());
        }
    }

    /// Makes a valid or empty value dense, with these registers. The cached count is kept.
    fn overwrite(&self, bytes: &mut BytesMut) {
        begin(bytes);
        bytes[FORM_AT] = DENSE;
        bytes.resize(DENSE_BYTES, 0);
        dense::pack(&self.0, &mut bytes[HEADER_BYTES..]);
    }

    /// Estimates the cardinality.
    pub(crate) fn estimate(&self) -> u64 {
        estimate(&dense::histogram(&self.0))
    }
}

/// Raises registers to the given ranks where those are higher, and marks the cached count stale.
/// The value must be valid or empty.
pub(crate) fn raise(bytes: &mut BytesMut, places: impl Iterator<Item = (usize, u8)>) {
    begin(bytes);
    for (index, rank) in places {
        let view = View { bytes };
        if view.register(index) >= rank {
            continue;
        }
        if !view.is_dense() && !sparse::raise(bytes, index, rank) {
            make_dense(bytes);
        }
        if bytes[FORM_AT] == DENSE {
            set_dense_register(&mut bytes[HEADER_BYTES..], index, rank);
        }
    }
    bytes[HEADER_BYTES - 1] |= OUT_OF_DATE;
}

/// Converts a valid or empty value to the dense encoding. The cached count is kept.
pub(crate) fn make_dense(bytes: &mut BytesMut) {
    begin(bytes);
    let view = View { bytes };
    if view.is_dense() {
        return;
    }
    let mut registers = Registers::default();
    registers.join(&view).expect("the caller validated the registers");
    registers.overwrite(bytes);
}

/// Initialises an empty string as a HyperLogLog with all registers zero.
fn begin(bytes: &mut BytesMut) {
    if bytes.is_empty() {
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(&[SPARSE]);
        bytes.resize(HEADER_BYTES, 0);
        bytes.extend_from_slice(&sparse::empty());
    }
}

/// Returns the byte and the bit offset at which a register starts.
fn dense_place(index: usize) -> (usize, usize) {
    (index * 6 / 8, index * 6 % 8)
}

fn dense_register(registers: &[u8], index: usize) -> u8 {
    let (at, shift) = dense_place(index);
    // The last register ends with the last byte.
    let pair = [registers[at], registers.get(at + 1).copied().unwrap_or(0)];
    (u16::from_le_bytes(pair) >> shift) as u8 & 0x3f
}

fn set_dense_register(registers: &mut [u8], index: usize, rank: u8) {
    let (at, shift) = dense_place(index);
    let mask = (0x3f_u16 << shift).to_le_bytes();
    let new = (u16::from(rank) << shift).to_le_bytes();
    for (byte, (mask, new)) in registers[at..].iter_mut().zip(mask.into_iter().zip(new)) {
        *byte = *byte & !mask | new;
    }
}
