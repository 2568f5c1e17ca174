//! Reads the RDB [length and string encodings](crate::keyspace::rdb::encoding) from a stream of
//! bytes, and keeps its offset and checksum.

use std::io::{self, BufRead, Write};

use crate::keyspace::rdb::{crc64, lzf};

/// No server writes a longer string or a larger count, so these are refused without reading on.
const STRING_BYTES_MAX: u64 = 1 << 36;
const COUNT_MAX: u64 = 1 << 40;

/// Why reading cannot continue.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("{0}")]
    Io(io::Error),
    #[error("the data ends unexpectedly")]
    Truncated,
    #[error("the data ends inside a string that claims {length} bytes from offset {start}")]
    TruncatedString { start: u64, length: u64 },
    #[error("{0}")]
    Damaged(&'static str),
    /// The data may be intact, but has a format or a size that this reader does not support.
    #[error("{0}")]
    Unsupported(String),
    #[error("{0}")]
    Other(String),
}

/// The length of a string that was skipped because it exceeds the caller's limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Skipped(pub(crate) u64);

/// The input of a decoder.
///
/// Bytes stay in the reader's buffer until all of them are used, so that the checksum runs over
/// large blocks.
pub(crate) struct Source<R> {
    input: R,
    /// How many bytes of the reader's buffer have been used.
    used: usize,
    /// The offset of the reader's buffer.
    base: u64,
    digest: Option<crc64::Digest>,
}

enum Head {
    Length(u64),
    Form(u8),
}

impl<R: BufRead> Source<R> {
    pub(crate) fn new(input: R) -> Self {
        Self { input, used: 0, base: 0, digest: None }
    }

    pub(crate) fn with_checksum(input: R) -> Self {
        Self { digest: Some(crc64::digest()), ..Self::new(input) }
    }

    pub(crate) fn offset(&self) -> u64 {
        self.base + self.used as u64
    }

    /// Consumes the used bytes, so that the reader continues after them.
    pub(crate) fn release(&mut self) -> Result<(), Fault> {
        if self.used == 0 {
            return Ok(());
        }
        if let Some(digest) = &mut self.digest {
            digest.update(&self.input.fill_buf().map_err(Fault::Io)?[..self.used]);
        }
        self.input.consume(self.used);
        self.base += std::mem::take(&mut self.used) as u64;
        Ok(())
    }

    /// Returns the checksum of all bytes so far, and stops computing it.
    pub(crate) fn take_checksum(&mut self) -> Result<Option<u64>, Fault> {
        self.release()?;
        Ok(self.digest.take().map(crc64::Digest::finalize))
    }

    /// Passes the next `count` bytes to `sink`, in pieces.
    #[inline]
    fn read(&mut self, mut count: u64, mut sink: impl FnMut(&[u8])) -> Result<(), Fault> {
        while count > 0 {
            let rest = match self.input.fill_buf() {
                Ok([]) => return Err(Fault::Truncated),
                Ok(buffer) => &buffer[self.used..],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(Fault::Io(error)),
            };
            let taken = count.min(rest.len() as u64) as usize;
            sink(&rest[..taken]);
            self.used += taken;
            count -= taken as u64;
            if count > 0 {
                self.release()?;
            }
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        let (mut array, mut filled) = ([0; N], 0);
        self.read(N as u64, |bytes| {
            array[filled..filled + bytes.len()].copy_from_slice(bytes);
            filled += bytes.len();
        })?;
        Ok(array)
    }

    #[inline]
    pub(crate) fn byte(&mut self) -> Result<u8, Fault> {
        let mut byte = 0;
        self.read(1, |bytes| byte = bytes.first().copied().unwrap_or(0))?;
        Ok(byte)
    }

    /// Reads a time in Unix milliseconds. It is `None` for −1, and zero if otherwise negative.
    pub(crate) fn time(&mut self) -> Result<Option<u64>, Fault> {
        let time = i64::from_le_bytes(self.array()?);
        Ok((time != -1).then(|| u64::try_from(time).unwrap_or(0)))
    }

    #[inline]
    fn head(&mut self) -> Result<Head, Fault> {
        let first = self.byte()?;
        let low = first & 0x3f;
        Ok(match (first >> 6, low) {
            (0, _) => Head::Length(low.into()),
            (1, _) => Head::Length(u16::from_be_bytes([low, self.byte()?]).into()),
            (2, 0) => Head::Length(u32::from_be_bytes(self.array()?).into()),
            (2, 1) => Head::Length(u64::from_be_bytes(self.array()?)),
            (2, _) => return Err(Fault::Damaged("invalid length encoding")),
            _ => Head::Form(low),
        })
    }

    /// Reads a number in the length encoding.
    pub(crate) fn number(&mut self) -> Result<u64, Fault> {
        match self.head()? {
            Head::Length(number) => Ok(number),
            Head::Form(_) => Err(Fault::Damaged("invalid length encoding")),
        }
    }

    /// Reads how many items follow.
    pub(crate) fn count(&mut self) -> Result<u64, Fault> {
        let count = self.number()?;
        if count > COUNT_MAX {
            return Err(Fault::Other(format!("impossible element count {count}")));
        }
        Ok(count)
    }

    /// Reads `length` bytes without an encoding.
    pub(crate) fn raw(&mut self, length: u8, output: &mut Vec<u8>) -> Result<(), Fault> {
        output.clear();
        self.read(length.into(), |bytes| output.extend_from_slice(bytes))
    }

    /// Replaces `output` with the next string, or skips the string if it exceeds `bytes_max`.
    #[inline]
    pub(crate) fn string(
        &mut self,
        output: &mut Vec<u8>,
        bytes_max: usize,
    ) -> Result<Result<(), Skipped>, Fault> {
        output.clear();
        let number = match self.head()? {
            Head::Length(length) => {
                let is_wanted = length <= bytes_max as u64;
                self.body(length, is_wanted.then_some(output))?;
                return Ok(if is_wanted { Ok(()) } else { Err(Skipped(length)) });
            }
            Head::Form(0) => i8::from_le_bytes(self.array()?).into(),
            Head::Form(1) => i16::from_le_bytes(self.array()?).into(),
            Head::Form(2) => i32::from_le_bytes(self.array()?),
            Head::Form(3) => return self.compressed(output, bytes_max),
            Head::Form(_) => return Err(Fault::Damaged("invalid string encoding")),
        };
        write!(output, "{number}").expect("writing to a vector cannot fail");
        Ok(if output.len() <= bytes_max { Ok(()) } else { Err(Skipped(output.len() as u64)) })
    }

    pub(crate) fn skip_string(&mut self) -> Result<(), Fault> {
        self.string(&mut Vec::new(), 0).map(drop)
    }

    #[inline]
    fn body(&mut self, length: u64, mut output: Option<&mut Vec<u8>>) -> Result<(), Fault> {
        if length > STRING_BYTES_MAX {
            return Err(Fault::Other(format!("impossible string length {length}")));
        }
        let start = self.offset();
        let result = self.read(length, |bytes| {
            if let Some(output) = &mut output {
                output.extend_from_slice(bytes);
            }
        });
        result.map_err(|fault| match fault {
            Fault::Truncated => Fault::TruncatedString { start, length },
            other => other,
        })
    }

    fn compressed(
        &mut self,
        output: &mut Vec<u8>,
        bytes_max: usize,
    ) -> Result<Result<(), Skipped>, Fault> {
        let (packed, length) = (self.number()?, self.number()?);
        // At worst, every byte is a literal run with a control byte of its own.
        if length > packed.saturating_mul(lzf::EXPANSION_MAX as u64) || packed / 2 > length {
            let text = format!("{packed} bytes of LZF data cannot expand to {length} bytes");
            return Err(Fault::Other(text));
        }
        if length > bytes_max as u64 {
            self.body(packed, None)?;
            return Ok(Err(Skipped(length)));
        }
        self.body(packed, Some(output))?;
        *output = lzf::unpack(output, length as usize).ok_or(Fault::Damaged("invalid LZF data"))?;
        Ok(Ok(()))
    }
}
