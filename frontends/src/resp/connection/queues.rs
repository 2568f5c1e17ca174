//! Byte queues for a client that sends faster than it reads. Both are lists of chunks, so growing
//! copies nothing and memory is released as they drain.

use std::collections::VecDeque;
use std::io;

use bytes::{Buf, Bytes};
use tokio::io::AsyncReadExt;

use super::intake::{READ_BYTES_MAX, READ_BYTES_MIN};
use crate::resp::Reader;

/// Input that was read while the connection waited for something else.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    chunks: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl Backlog {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends one read and returns its length, zero at the end of the stream. Cancel safe.
    pub(super) async fn read_from(&mut self, reader: &mut Reader) -> io::Result<usize> {
        if self.chunks.back().is_none_or(|last| last.len() == last.capacity()) {
            let capacity = self.bytes.clamp(READ_BYTES_MIN, READ_BYTES_MAX);
            self.chunks.push_back(Vec::with_capacity(capacity));
        }
        let last = self.chunks.back_mut().expect("a chunk with spare capacity was just ensured");
        let read = reader.read_buf(last).await?;
        self.bytes += read;
        Ok(read)
    }

    /// Removes the oldest chunk.
    pub(super) fn pop(&mut self) -> Option<Vec<u8>> {
        let chunk = self.chunks.pop_front()?;
        self.bytes -= chunk.len();
        if self.bytes == 0 {
            self.clear();
        }
        Some(chunk)
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}

/// Encoded replies that the socket has not accepted yet.
#[derive(Debug, Default)]
pub(super) struct Unsent {
    chunks: VecDeque<Bytes>,
    bytes: usize,
}

impl Unsent {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the bytes that count against the client buffer limit. The newest chunk does not: it
    /// is one output buffer or one value, which any slow reader may hold.
    pub(super) fn held_bytes(&self) -> usize {
        self.bytes - self.chunks.back().map_or(0, Bytes::len)
    }

    pub(super) fn push(&mut self, chunk: Bytes) {
        if !chunk.is_empty() {
            self.bytes += chunk.len();
            self.chunks.push_back(chunk);
        }
    }

    /// Returns up to `max_bytes` of the oldest chunk.
    pub(super) fn front(&self, max_bytes: usize) -> &[u8] {
        self.chunks.front().map_or(&[], |chunk| &chunk[..chunk.len().min(max_bytes)])
    }

    /// Removes a prefix of [`Unsent::front`].
    pub(super) fn advance(&mut self, written: usize) {
        let Some(chunk) = self.chunks.front_mut() else { return };
        chunk.advance(written);
        self.bytes -= written;
        if self.bytes == 0 {
            *self = Self::default();
        } else if chunk.is_empty() {
            self.chunks.pop_front();
        }
    }
}
