//! Joins the exports of several shards into one RDB file, chunk by chunk.
//!
//! An export has its function libraries before its first database. Only that beginning is parsed,
//! in order to write each library once. The rest is copied, up to the end marker.

use std::collections::BTreeSet;
use std::{fmt, io};

use super::crc64::{self, Digest};
use super::decode::source::{Fault, Source};
use super::export::{AUX, END};
use super::file::BLOCK_BYTES_MAX;
use super::functions::LIBRARY;

const HEADER_BYTES: usize = 9;
/// The end marker and the checksum.
const TRAILER_BYTES: usize = 9;

/// The next part of the current export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Section {
    Header,
    Libraries,
    Keys,
}

/// Writes one RDB file from consecutive exports that have no key in common.
pub struct Joiner {
    header: [u8; HEADER_BYTES],
    section: Section,
    /// The input that is not consumed yet.
    pending: Vec<u8>,
    /// The length and checksum of each library that was written.
    libraries: BTreeSet<(usize, u64)>,
    input_checksum: Digest,
    output_checksum: Digest,
}

impl fmt::Debug for Joiner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Joiner").field("section", &self.section).finish_non_exhaustive()
    }
}

impl Joiner {
    /// Continues a file whose header the caller has written. That must be the header of the export
    /// with the highest RDB version.
    #[must_use]
    pub fn new(header: [u8; HEADER_BYTES]) -> Self {
        let (input_checksum, mut output_checksum) = (crc64::digest(), crc64::digest());
        output_checksum.update(&header);
        let (section, pending, libraries) = (Section::Header, Vec::new(), BTreeSet::new());
        Self { header, section, pending, libraries, input_checksum, output_checksum }
    }

    /// Takes the next bytes of the current export, and returns those of the file.
    ///
    /// # Errors
    ///
    /// If the export is damaged, or has a later version than the file.
    pub fn push(&mut self, chunk: &[u8]) -> io::Result<Vec<u8>> {
        self.pending.extend_from_slice(chunk);
        let content = &self.pending[..self.pending.len().saturating_sub(TRAILER_BYTES)];
        let (mut used, mut output) = (0, Vec::new());
        while let rest @ [opcode, ..] = &content[used..] {
            let length = match (self.section, *opcode) {
                (Section::Header, _) => {
                    let Some(header) = rest.first_chunk::<HEADER_BYTES>() else { break };
                    if *header > self.header {
                        let message =
                            "a new hash field TTL needs a later RDB version; export again";
                        return Err(io::Error::other(message));
                    }
                    (self.section, used) = (Section::Libraries, HEADER_BYTES);
                    continue;
                }
                (Section::Libraries, AUX) => record_bytes(rest, 2)?,
                (Section::Libraries, LIBRARY) => record_bytes(rest, 1)?,
                _ => {
                    self.section = Section::Keys;
                    Some(rest.len())
                }
            };
            let Some(length) = length else { break };
            let is_library = self.section == Section::Libraries && *opcode == LIBRARY;
            if !is_library || self.libraries.insert((length, crc64::crc64(&rest[..length]))) {
                output.extend_from_slice(&rest[..length]);
            }
            used += length;
        }
        self.input_checksum.update(&content[..used]);
        self.output_checksum.update(&output);
        self.pending.drain(..used);
        Ok(output)
    }

    /// Ends the current export.
    ///
    /// # Errors
    ///
    /// If it is incomplete, or its checksum is wrong.
    pub fn end_export(&mut self) -> io::Result<()> {
        let expected = trailer(std::mem::replace(&mut self.input_checksum, crc64::digest()));
        self.section = Section::Header;
        if std::mem::take(&mut self.pending) != expected {
            return Err(io::Error::other("the RDB data is incomplete, or its checksum is wrong"));
        }
        Ok(())
    }

    /// Returns the last bytes of the file.
    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        trailer(self.output_checksum)
    }
}

fn trailer(mut checksum: Digest) -> Vec<u8> {
    checksum.update(&[END]);
    [&[END][..], &checksum.finalize().to_le_bytes()].concat()
}

/// Returns the size of an opcode and its strings, or `None` if they are incomplete.
fn record_bytes(input: &[u8], strings: usize) -> io::Result<Option<usize>> {
    let mut source = Source::new(&input[1..]);
    match (0..strings).try_for_each(|_| source.skip_string()) {
        Ok(()) => Ok(Some(1 + source.offset() as usize)),
        Err(Fault::Truncated | Fault::TruncatedString { .. }) if input.len() <= BLOCK_BYTES_MAX => {
            Ok(None)
        }
        Err(fault) => Err(io::Error::other(fault)),
    }
}
