//! SIGBUS handler: prints the likely cause of a failed store into a mapping, and exits.
//!
//! The kernel sends SIGBUS if it cannot read or allocate the page, or the file was truncated. The
//! state of the log is then unknown, so the node cannot continue. The other nodes keep serving.

use std::io;

const MESSAGE: &[u8] = b"raftkv: cannot write to a memory-mapped log segment (SIGBUS): the disk \
    failed, the file was truncated, or a copy-on-write file system is full; the node stops\n";

/// Installs a handler that explains SIGBUS and then exits the process.
///
/// # Errors
///
/// If the signal cannot be handled.
#[allow(unsafe_code)]
pub fn explain_sigbus() -> io::Result<()> {
    // SAFETY: The handler calls only `write` and `_exit`, which are async-signal-safe, on static
    // bytes. It never returns, so the failed store is not retried.
    unsafe {
        signal_hook_registry::register(libc::SIGBUS, || {
            libc::write(libc::STDERR_FILENO, MESSAGE.as_ptr().cast(), MESSAGE.len());
            libc::_exit(1);
        })?;
    }
    Ok(())
}
