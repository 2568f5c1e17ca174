//! Runs work on a thread whose abort does not end the process.
//!
//! A stack overflow and a failed allocation both raise SIGABRT on their own thread, and cannot be
//! unwound. The handler tells the waiting caller, and then puts that thread to sleep for good. All
//! that the thread owns is leaked, so the work must hold no lock and change no shared state.

use std::cell::Cell;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Once;
use std::sync::atomic::{AtomicU32, Ordering};

/// After this many aborts, the next one ends the process, which frees what they have leaked.
const ABORTS_MAX: u32 = 16;

static ABORTS: AtomicU32 = AtomicU32::new(0);

thread_local! {
    /// On an isolated thread, the pipe on which the caller waits.
    static PIPE: Cell<Option<RawFd>> = const { Cell::new(None) };
}

/// Runs `work` on a new thread, and waits for it. Returns `None` if it has aborted or panicked.
///
/// # Errors
///
/// If the system cannot create the thread or its pipe. The work has not run then.
pub fn isolate<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<Option<T>> {
    static HANDLER: Once = Once::new();
    HANDLER.call_once(install_handler);
    let (mut reader, writer) = io::pipe()?;
    let thread = std::thread::Builder::new().name("isolated".into()).spawn(move || {
        PIPE.set(Some(writer.as_raw_fd()));
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        PIPE.set(None);
        drop(writer);
        result.ok()
    })?;
    let has_aborted = reader.read_exact(&mut [0]).is_ok();
    Ok(if has_aborted { None } else { thread.join().ok().flatten() })
}

#[allow(unsafe_code)]
fn install_handler() {
    // SAFETY: The handler makes only async-signal-safe calls.
    unsafe { libc::signal(libc::SIGABRT, on_abort as *const () as libc::sighandler_t) };
}

#[allow(unsafe_code)]
extern "C" fn on_abort(signal: libc::c_int) {
    let pipe = PIPE.get().filter(|_| ABORTS.fetch_add(1, Ordering::Relaxed) < ABORTS_MAX);
    // SAFETY: These calls are async-signal-safe. The pipe is open while `PIPE` is set.
    unsafe {
        if let Some(pipe) = pipe {
            libc::write(pipe, b"!".as_ptr().cast(), 1);
            loop {
                libc::pause();
            }
        }
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_survives_an_abort_and_a_failed_allocation() {
        assert_eq!(isolate(|| 7).unwrap(), Some(7));
        assert_eq!(isolate::<()>(|| std::process::abort()).unwrap(), None);
        let huge = || std::hint::black_box(Vec::<u8>::with_capacity(1 << 60)).capacity();
        assert_eq!(isolate(huge).unwrap(), None);
    }
}
