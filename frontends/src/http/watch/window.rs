//! Send window: limits the bytes of a stream that hyper holds but has not written to the socket.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;

use atomic_waker::AtomicWaker;
use bytes::Bytes;

/// Hyper alone would buffer 256 KiB for each slow reader.
const WINDOW_BYTES: usize = 32 << 10;

#[derive(Debug, Default)]
pub(in crate::http) struct Window {
    unsent: AtomicUsize,
    waker: AtomicWaker,
}

impl Window {
    /// Returns whether more may be sent. If not, the task is woken when that may have changed.
    pub(in crate::http) fn is_open(&self, waker: &Waker) -> bool {
        let is_open = || self.unsent.load(Ordering::Acquire) < WINDOW_BYTES;
        is_open() || {
            self.waker.register(waker);
            is_open()
        }
    }

    /// Counts bytes until the result is dropped.
    pub(in crate::http) fn track(self: &Arc<Self>, bytes: Vec<u8>) -> Bytes {
        self.unsent.fetch_add(bytes.len(), Ordering::AcqRel);
        Bytes::from_owner(Unsent { bytes, window: Arc::clone(self) })
    }
}

struct Unsent {
    bytes: Vec<u8>,
    window: Arc<Window>,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.window.unsent.fetch_sub(self.bytes.len(), Ordering::AcqRel);
        self.window.waker.wake();
    }
}
