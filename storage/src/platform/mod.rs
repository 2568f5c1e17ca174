//! Platform layer: every system call that differs between Linux and macOS.
//!
//! The provided methods of two traits are the portable implementation: `Files` for the data
//! directory, and [`Process`] for clocks, memory and limits. Linux overrides most of them, and
//! macOS a few. Tests run the portable implementation on Linux by setting [`PORTABLE_VARIABLE`].

pub mod abort;
pub mod allocator;
mod files;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
mod process;

use std::sync::LazyLock;

pub use self::files::PAGE;
pub(crate) use self::files::{ChangeNotifier, FileStat, Files, NOCOW_COPY, no_follow};
#[cfg(target_os = "linux")]
use self::linux::Linux as Native;
#[cfg(target_os = "macos")]
use self::macos::MacOs as Native;
pub use self::process::{CpuTime, Process, ResidentMemory};

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("raftkv supports Linux and macOS; see docs/operate/install.md");

/// The environment variable that selects the portable implementation if it is `1`. For tests only:
/// the portable clock may stop while the machine sleeps, which makes leases unsafe.
pub const PORTABLE_VARIABLE: &str = "RAFTKV_TEST_PORTABLE";

/// The implementation that overrides nothing.
struct Portable;

impl Files for Portable {}
impl Process for Portable {}

/// Returns whether [`PORTABLE_VARIABLE`] has selected the portable implementation.
#[must_use]
pub fn is_portable() -> bool {
    static IS_PORTABLE: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os(PORTABLE_VARIABLE).is_some_and(|value| value == "1"));
    *IS_PORTABLE
}

/// Returns this platform's file operations.
pub(crate) fn files() -> &'static dyn Files {
    if is_portable() { &Portable } else { &Native }
}

/// Returns this platform's clock, resource usage and limits.
#[must_use]
pub fn process() -> &'static dyn Process {
    if is_portable() { &Portable } else { &Native }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    const PROCESSES: [&dyn Process; 2] = [&Native, &Portable];
    const FILES: [&dyn Files; 2] = [&Native, &Portable];

    #[test]
    fn monotonic_clock_keeps_up_with_elapsed_time() {
        for process in PROCESSES {
            let (before, instant) = (process.monotonic_time(), Instant::now());
            std::thread::sleep(Duration::from_millis(20));
            let elapsed = instant.elapsed();
            assert!(process.monotonic_time() - before + Duration::from_micros(1) >= elapsed);
        }
    }

    #[test]
    fn resident_memory_is_in_bytes_and_within_the_machine() {
        let filled = std::hint::black_box(vec![1_u8; 8 << 20]);
        for process in PROCESSES {
            let ResidentMemory { current, peak } = process.resident_memory().unwrap();
            assert!(filled.len() as u64 <= current && current <= peak, "{current} of {peak}");
            assert!(peak < process.machine_memory().unwrap());
        }
    }

    #[test]
    fn cpu_time_grows_with_work() {
        let total = || Native.cpu_time().map(|time| time.user + time.system).unwrap();
        let (before, deadline) = (total(), Instant::now() + Duration::from_secs(60));
        while total() == before {
            assert!(Instant::now() < deadline, "the CPU time stays at {before:?}");
        }
    }

    #[test]
    fn pinned_file_is_distinguished_from_its_replacement() {
        for files in FILES {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("file");
            std::fs::write(&path, "abc").unwrap();
            let (_pin, before) = (files.pin(&path).unwrap(), files.stat(&path).unwrap());
            assert_eq!(before.bytes, 3);
            std::fs::remove_file(&path).unwrap();
            assert_eq!(files.stat(&path).unwrap_err().kind(), std::io::ErrorKind::NotFound);
            std::fs::write(&path, "abc").unwrap();
            assert_ne!(files.stat(&path).unwrap().id, before.id);
        }
    }
}
