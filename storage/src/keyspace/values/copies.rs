//! Counts the bytes that edits allocate for the nodes of sequences and maps.
//!
//! The difference across an edit tells how much of a shared collection the edit has copied. The
//! count is local to a thread, and affects no result.

use std::cell::Cell;

thread_local! {
    static BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Returns this thread's count, which wraps around.
pub(crate) fn bytes() -> usize {
    BYTES.get()
}

pub(super) fn count(bytes: usize) {
    BYTES.set(BYTES.get().wrapping_add(bytes));
}
