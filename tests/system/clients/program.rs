//! Workload subprocess: starts it, collects its output and stops it.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use raftkv_test_support::process::wait_for;
use rustix::time::{ClockId, clock_gettime};

use super::ledger::Ledger;

/// A program at work. It ends when its standard input does, so also with this process.
pub(crate) struct Program {
    child: Child,
    /// What it says beside its lines.
    errors: PathBuf,
    ledger: Arc<Mutex<Ledger>>,
    reader: Option<JoinHandle<()>>,
}

impl Program {
    pub(crate) fn start(mut command: Command, ports: &[u16], dir: &Path) -> Self {
        let errors = dir.join("program.log");
        command.args(ports.iter().map(u16::to_string));
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(File::create(&errors).unwrap());
        let mut child = command.spawn().unwrap();
        let ledger = Arc::new(Mutex::new(Ledger::default()));
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let reader = std::thread::spawn({
            let ledger = Arc::clone(&ledger);
            move || lines.map_while(Result::ok).for_each(|line| lock(&ledger).take(&line))
        });
        Self { child, errors, ledger, reader: Some(reader) }
    }

    /// Waits until so many operations of each kind were done after a time.
    pub(crate) fn wait_for(&mut self, kinds: &[&str], count: usize, after: u64) {
        let ledger = Arc::clone(&self.ledger);
        let late = |kind: &&&str| lock(&ledger).done_after(kind, after) < count;
        for kind in kinds {
            let what = format!("{kind}; {:?}", lock(&self.ledger).reasons);
            wait_for(&what, || {
                assert!(
                    self.child.try_wait().unwrap().is_none(),
                    "it has ended: {}",
                    self.errors()
                );
                (!late(&kind)).then_some(())
            });
        }
    }

    /// Ends the program, and returns what it has told.
    pub(crate) fn stop(mut self) -> Result<Ledger, String> {
        drop(self.child.stdin.take());
        let status = wait_for("the end of the program", || self.child.try_wait().unwrap());
        if let Some(reader) = self.reader.take() {
            reader.join().unwrap();
        }
        if !status.success() {
            return Err(format!("the program ended with {status}: {}", self.errors()));
        }
        Ok(std::mem::take(&mut lock(&self.ledger)))
    }

    fn errors(&self) -> String {
        std::fs::read_to_string(&self.errors).unwrap_or_default()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn lock(ledger: &Mutex<Ledger>) -> MutexGuard<'_, Ledger> {
    ledger.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the time by the clock that programs go by.
pub(crate) fn now() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    u64::try_from(now.tv_sec).unwrap() * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap()
}
