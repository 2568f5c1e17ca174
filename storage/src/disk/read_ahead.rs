//! Read-ahead: reads and verifies data on a second thread, while the caller decodes or applies it.

use std::io;
use std::sync::mpsc::{IntoIter, sync_channel};

/// The most items that wait for the caller. Each should have at most a few megabytes.
const ITEMS_MAX: usize = 4;

/// Runs an iterator on its own thread, which stops soon after the result is dropped. If that thread
/// panics, the result ends early, so the caller must check that it has got all items.
pub(crate) fn read_ahead<T: Send + 'static>(
    mut items: impl Iterator<Item = T> + Send + 'static,
) -> io::Result<IntoIter<T>> {
    let (sender, receiver) = sync_channel(ITEMS_MAX);
    let thread = std::thread::Builder::new().name("read-ahead".into());
    thread.spawn(move || items.all(|item| sender.send(item).is_ok()))?;
    Ok(receiver.into_iter())
}
