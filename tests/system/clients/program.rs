//! Workload subprocess: starts it, collects its output and stops it.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Instant;

use raftkv_test_support::process::{TIMEOUT, wait_for};
use rustix::process::{Pid, Signal, kill_process_group};
use rustix::time::{ClockId, clock_gettime};

/// A parser for a program's standard output.
pub(crate) trait Log: Default {
    fn record(&mut self, line: &str);
}

/// A running program. It exits when its standard input closes, and so also with this process.
pub(crate) struct Program<L> {
    pub(crate) name: &'static str,
    /// The output that has been read so far.
    pub(crate) log: L,
    child: Child,
    lines: Receiver<String>,
    stderr: PathBuf,
    has_exited: bool,
}

impl<L: Log> Program<L> {
    /// Starts a program, with its standard error in a file in `dir`.
    pub(crate) fn start(name: &'static str, mut command: Command, dir: &Path) -> Self {
        let stderr = dir.join(name).with_extension("log");
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(File::create(&stderr).unwrap());
        // Its workers join the process group, and are killed with it.
        let mut child = command.process_group(0).spawn().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            stdout.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { name, log: L::default(), child, lines, stderr, has_exited: false }
    }

    /// Reads output until the log meets a condition.
    pub(crate) fn wait_until(&mut self, is_met: impl Fn(&L) -> bool) -> Result<(), String> {
        if self.read_until(Instant::now() + TIMEOUT, is_met)? {
            Ok(())
        } else {
            Err(self.failure("timed out while running"))
        }
    }

    /// Like [`Program::wait_until`], but returns false at the deadline.
    pub(crate) fn read_until(
        &mut self,
        deadline: Instant,
        is_met: impl Fn(&L) -> bool,
    ) -> Result<bool, String> {
        while !is_met(&self.log) {
            match self.read_output(deadline) {
                Ok(()) => {}
                Err(RecvTimeoutError::Timeout) => return Ok(false),
                Err(RecvTimeoutError::Disconnected) => return Err(self.failure("exited early")),
            }
        }
        Ok(true)
    }

    /// Writes to the program's standard input. If the program has exited, the next wait says so.
    pub(crate) fn send_line(&self, line: &str) {
        let _ = writeln!(self.child.stdin.as_ref().unwrap(), "{line}");
    }

    /// Asks the program to finish its work and exit.
    pub(crate) fn request_stop(&mut self) {
        drop(self.child.stdin.take());
    }

    /// Stops the program, which must exit successfully, and reads the rest of its output.
    pub(crate) fn stop(&mut self) -> Result<(), String> {
        self.request_stop();
        let deadline = Instant::now() + TIMEOUT;
        let end = std::iter::repeat_with(|| self.read_output(deadline)).find_map(Result::err);
        if end == Some(RecvTimeoutError::Timeout) {
            return Err(self.failure("timed out while stopping"));
        }
        let status = wait_for("the program to exit", || self.child.try_wait().unwrap());
        self.has_exited = true;
        if status.success() { Ok(()) } else { Err(self.failure(&status.to_string())) }
    }

    /// Waits for a line and records all available ones.
    fn read_output(&mut self, deadline: Instant) -> Result<(), RecvTimeoutError> {
        let timeout = deadline.checked_duration_since(Instant::now());
        self.log.record(&self.lines.recv_timeout(timeout.ok_or(RecvTimeoutError::Timeout)?)?);
        self.lines.try_iter().for_each(|line| self.log.record(&line));
        Ok(())
    }

    pub(crate) fn stderr(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.stderr).unwrap()).into_owned()
    }

    /// Formats a failure, with the program's standard error.
    pub(crate) fn failure(&self, reason: &str) -> String {
        format!("{}: {reason}\n{}", self.name, self.stderr()).trim_end().to_owned()
    }
}

impl<L> Drop for Program<L> {
    fn drop(&mut self) {
        if !self.has_exited {
            let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
            let _ = self.child.wait();
        }
    }
}

/// Returns the nanoseconds of the monotonic clock, which the programs also use.
pub(crate) fn now() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    u64::try_from(now.tv_sec).unwrap() * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap()
}
