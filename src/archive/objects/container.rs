//! The container of every object: a stream of compressed, checksummed and optionally encrypted
//! blocks. docs/internals/storage-formats.md describes it.
//!
//! ```text
//! object = header | block* | last block
//! header = magic | version u8 | cipher u8 | name length u8 | name | wrapped key? | crc u32
//! block  = body length u32 | is_last u8 | body | crc u32
//! ```
//!
//! A block's checksum continues that of all bytes before it, and its number is its nonce. The
//! reader holds one block, and returns no byte that it has not verified.

use std::io::{self, BufRead, Read, Write};

use ring::aead::{Aad, LessSafeKey, NONCE_LEN, Nonce};
use zstd::bulk::{Compressor, Decompressor};

use super::keys::{Keys, TAG_BYTES, WRAPPED_BYTES};
use crate::error::Error;

/// The first bytes of a container.
pub const MAGIC: [u8; 8] = *b"raftkvAR";
const VERSION: u8 = 1;
const PLAIN: u8 = 0;
const AES_256_GCM: u8 = 1;
const ZSTD_LEVEL: i32 = 1;
/// The most content in a block.
const BLOCK_BYTES: usize = 1 << 20;
/// Zstandard expands incompressible input by less than 1 %.
const BODY_BYTES_MAX: usize = BLOCK_BYTES + BLOCK_BYTES / 64 + TAG_BYTES;

/// The state that ties a block to its object and position.
struct Chain {
    key: Option<LessSafeKey>,
    crc: crc32fast::Hasher,
    blocks: u64,
}

impl Chain {
    fn checksum(&mut self, parts: &[&[u8]]) -> [u8; 4] {
        parts.iter().for_each(|part| self.crc.update(part));
        self.crc.clone().finalize().to_le_bytes()
    }

    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.blocks.to_le_bytes());
        self.blocks += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

/// Writes a container. It is valid only after [`Packer::finish`].
pub struct Packer<W> {
    output: W,
    chain: Chain,
    compressor: Compressor<'static>,
    content: Vec<u8>,
}

impl<W: Write> Packer<W> {
    /// Writes the header. `name` is the object's place in its archive, or empty for a backup.
    pub fn new(mut output: W, name: &str, keys: &Keys) -> io::Result<Self> {
        let cipher = if keys.is_empty() { PLAIN } else { AES_256_GCM };
        let length = u8::try_from(name.len()).map_err(io::Error::other)?;
        let mut header = [&MAGIC[..], &[VERSION, cipher, length], name.as_bytes()].concat();
        let key = keys.wrap_new(&mut header)?;
        let mut chain = Chain { key, crc: crc32fast::Hasher::new(), blocks: 0 };
        header.extend(chain.checksum(&[&header]));
        output.write_all(&header)?;
        Ok(Self { output, chain, compressor: Compressor::new(ZSTD_LEVEL)?, content: Vec::new() })
    }

    /// Writes the last block, and returns the output.
    pub fn finish(mut self) -> io::Result<W> {
        self.write_block(true)?;
        Ok(self.output)
    }

    fn write_block(&mut self, is_last: bool) -> io::Result<()> {
        let mut body = self.compressor.compress(&self.content)?;
        let (is_last, nonce) = ([u8::from(is_last)], self.chain.next_nonce());
        if let Some(key) = &self.chain.key {
            key.seal_in_place_append_tag(nonce, Aad::from(is_last), &mut body)
                .map_err(|_| io::Error::other("cannot encrypt a block"))?;
        }
        let head = [&(body.len() as u32).to_le_bytes()[..], &is_last].concat();
        let checksum = self.chain.checksum(&[&head, &body]);
        self.content.clear();
        [&head[..], &body, &checksum].into_iter().try_for_each(|part| self.output.write_all(part))
    }
}

impl<W: Write> Write for Packer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.content.len() == BLOCK_BYTES {
            self.write_block(false)?;
        }
        let length = bytes.len().min(BLOCK_BYTES - self.content.len());
        self.content.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    /// Does nothing: only full blocks are written before the end.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a container. Its errors wrap an [`Error`], and repeat once one has occurred.
pub(crate) struct Unpacker<R> {
    input: R,
    /// The object's path or URL, for errors.
    object: String,
    name: Vec<u8>,
    chain: Chain,
    decompressor: Decompressor<'static>,
    content: Vec<u8>,
    taken: usize,
    end: Option<Result<(), Error>>,
}

impl<R: Read> Unpacker<R> {
    pub(crate) fn new(mut input: R, object: &str, keys: &Keys) -> Result<Self, Error> {
        let failed = |error| Error::from_io(object, error);
        let mut header = take(&mut input, MAGIC.len() + 3).map_err(failed)?;
        let Some(&[version, cipher, length]) = header.strip_prefix(&MAGIC) else {
            return Err(Error::damaged(object, "it does not begin like an archive object"));
        };
        if version != VERSION || cipher > AES_256_GCM {
            let reason = format!(
                "unknown format {version} with cipher {cipher}, unless a newer version of raftkv \
                 wrote it"
            );
            return Err(Error::damaged(object, reason));
        }
        let name = take(&mut input, length.into()).map_err(failed)?;
        header.extend(&name);
        if cipher != PLAIN {
            header.extend(take(&mut input, WRAPPED_BYTES).map_err(failed)?);
        }
        let mut chain = Chain { key: None, crc: crc32fast::Hasher::new(), blocks: 0 };
        if take(&mut input, 4).map_err(failed)? != chain.checksum(&[&header]) {
            return Err(Error::damaged(object, "checksum mismatch in its header"));
        }
        if cipher != PLAIN {
            chain.key = Some(keys.unwrap_from(object, &header)?);
        }
        let (object, decompressor) = (object.to_owned(), Decompressor::new().map_err(failed)?);
        let content = Vec::with_capacity(BLOCK_BYTES);
        Ok(Self { input, object, name, chain, decompressor, content, taken: 0, end: None })
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.chain.key.is_some()
    }

    /// Fails unless the object was written under this name.
    pub(crate) fn named(self, name: &str) -> Result<Self, Error> {
        if self.name == name.as_bytes() {
            return Ok(self);
        }
        let reason = format!("it was written as '{}'", self.name.escape_ascii());
        Err(Error::damaged(&self.object, reason))
    }

    /// Replaces the content with that of the next block. Returns whether it is the last.
    fn read_block(&mut self) -> io::Result<bool> {
        let number = self.chain.blocks;
        let invalid = |problem: &str| io::Error::other(format!("{problem} in block {number}"));
        let mut head = [0; 5];
        self.input.read_exact(&mut head)?;
        let [length @ .., is_last] = head;
        let length = u32::from_le_bytes(length) as usize;
        if length > BODY_BYTES_MAX || is_last > 1 {
            return Err(invalid("invalid header"));
        }
        let mut body = take(&mut self.input, length)?;
        if take(&mut self.input, 4)? != self.chain.checksum(&[&head, &body]) {
            return Err(invalid("checksum mismatch"));
        }
        let nonce = self.chain.next_nonce();
        let compressed = match &self.chain.key {
            Some(key) => key
                .open_in_place(nonce, Aad::from([is_last]), &mut body)
                .map_err(|_| invalid("authentication failure"))?,
            None => &mut body[..],
        };
        // The capacity of the buffer limits the output.
        self.decompressor
            .decompress_to_buffer(compressed, &mut self.content)
            .map_err(|_| invalid("invalid compressed data"))?;
        if is_last == 1 && self.input.read(&mut [0])? > 0 {
            return Err(io::Error::other("trailing bytes after its last block"));
        }
        Ok(is_last == 1)
    }
}

impl<R: Read> BufRead for Unpacker<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.taken == self.content.len() && self.end.is_none() {
            self.content.clear();
            self.taken = 0;
            self.end = match self.read_block() {
                Ok(is_last) => is_last.then_some(Ok(())),
                Err(error) => Some(Err(Error::from_io(&self.object, error))),
            };
        }
        match &self.end {
            Some(Err(error)) => Err(error.clone().into()),
            _ => Ok(&self.content[self.taken..]),
        }
    }

    fn consume(&mut self, length: usize) {
        self.taken += length;
    }
}

impl<R: Read> Read for Unpacker<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(bytes)?;
        self.consume(length);
        Ok(length)
    }
}

/// Reads exactly `length` bytes. A false length allocates little more than the input holds.
pub(crate) fn take(input: &mut impl Read, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while bytes.len() < length {
        let start = bytes.len();
        bytes.resize(length.min(start + BLOCK_BYTES), 0);
        input.read_exact(&mut bytes[start..])?;
    }
    Ok(bytes)
}
