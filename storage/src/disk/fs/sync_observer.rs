//! Reports each finished sync of a thread, so that a slow disk can be told from a hung one.

use std::cell::OnceCell;

thread_local! {
    static OBSERVER: OnceCell<Box<dyn Fn()>> = const { OnceCell::new() };
}

/// Calls `observer` whenever this thread has finished a sync on the [`Os`](super::Os) file system.
/// A thread keeps its first observer.
pub fn observe_syncs(observer: impl Fn() + 'static) {
    OBSERVER.with(|cell| drop(cell.set(Box::new(observer))));
}

/// Reports a finished sync, and returns its result.
pub(crate) fn report<T>(result: T) -> T {
    // The observer is gone if a destructor syncs while its thread exits.
    let _ = OBSERVER.try_with(|cell| cell.get().map(|observer| observer()));
    result
}
