//! Starting this program again: in this process for a node's self-restart, or as a child process.
//!
//! A self-restart is an `exec`, which keeps the process id, so a supervisor sees no exit. It runs
//! the same version with the same settings, even if the program's file or the configuration file
//! has been replaced.
//!
//! An `exec` resets the signal handlers, but keeps blocked signals pending. So all threads block
//! the stop signals, except for one [`SignalThread`], which ends before the `exec`. A signal has
//! then either run its handler, or waits for the handlers of the restarted program.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::mpsc;
use std::thread::JoinHandle;

use raftkv_config::sources::file;
use raftkv_storage::platform;

/// Returns a command that runs this program, under the name by which it was started.
#[must_use]
pub(crate) fn own_program() -> Command {
    let name = std::env::args_os().next().unwrap_or_else(|| "raftkv".into());
    let mut command = Command::new(platform::process().program().unwrap_or(name.clone().into()));
    command.arg0(name);
    command
}

/// Runs this program again in this process, with the same arguments. Returns only if that fails.
#[must_use]
pub(crate) fn exec() -> io::Error {
    raftkv_archive::abort_uploads();
    own_program()
        .args(crate::arguments::original().iter().skip(1))
        .envs(file::restart_variable())
        .exec()
}

/// Calls `spawn`, whose new threads never receive a stop signal.
pub(crate) fn without_signals<T>(spawn: impl FnOnce() -> T) -> T {
    let was_blocked = platform::process().block_stop_signals(true);
    let result = spawn();
    platform::process().block_stop_signals(was_blocked);
    result
}

/// The only thread on which the handlers of the stop signals run.
#[derive(Debug)]
pub(crate) struct SignalThread {
    end: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl SignalThread {
    /// Starts the thread, and blocks the stop signals in the calling thread and those that it
    /// starts later. Install the handlers first, because a signal may be pending.
    pub(crate) fn start() -> io::Result<Self> {
        platform::process().block_stop_signals(true);
        let (end, ended) = mpsc::channel();
        let thread = std::thread::Builder::new().name("signals".into()).spawn(move || {
            platform::process().block_stop_signals(false);
            let _ = ended.recv();
        })?;
        Ok(Self { end, thread })
    }

    /// Waits for the thread to end. Later signals stay pending.
    pub(crate) fn stop(self) {
        drop(self.end);
        let _ = self.thread.join();
    }
}
