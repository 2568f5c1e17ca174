//! Server-wide memory accounting for the client buffer limit.

use std::sync::atomic::{AtomicU64, Ordering};

/// Bytes of unfinished requests that all connections hold together, beyond what each may hold for
/// nothing.
#[derive(Debug, Default)]
pub(crate) struct BufferUsage(AtomicU64);

impl BufferUsage {
    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// What one connection holds of them; nothing any more once it is gone.
#[derive(Debug)]
pub(crate) struct BufferShare<'a> {
    held: &'a BufferUsage,
    bytes: u64,
}

impl<'a> BufferShare<'a> {
    pub(crate) fn of(held: &'a BufferUsage) -> Self {
        Self { held, bytes: 0 }
    }

    /// Says how much it is now; returns whether it has grown.
    pub(crate) fn set(&mut self, bytes: usize) -> bool {
        let bytes = bytes as u64;
        let has_grown = bytes > self.bytes;
        if has_grown {
            self.held.0.fetch_add(bytes - self.bytes, Ordering::Relaxed);
        } else if bytes < self.bytes {
            self.held.0.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
        }
        self.bytes = bytes;
        has_grown
    }
}

impl Drop for BufferShare<'_> {
    fn drop(&mut self) {
        self.set(0);
    }
}
