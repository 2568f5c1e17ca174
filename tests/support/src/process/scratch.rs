//! Temporary directories for test clusters, on tmpfs if possible.
//!
//! Three nodes write and sync 144 MiB as they start, and few tests are about the disk. Setting
//! `TMPDIR` turns this off.

use std::fs;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::fs::{Access, access, statvfs};
use tempfile::TempDir;

const TMPFS: &str = "/dev/shm";
const PREFIX: &str = "raftkv-test-";
const FREE_BYTES_MIN: u64 = 6 << 30;
/// An older directory was left by a killed test.
const AGE_MAX: Duration = Duration::from_hours(2);
/// `ST_NOEXEC` of Linux. Tests load a library from their directory.
const NO_EXEC: u64 = 8;

pub(super) fn is_in_memory() -> bool {
    static IS_USABLE: LazyLock<bool> = LazyLock::new(|| {
        remove_abandoned();
        std::env::var_os("TMPDIR").is_none()
            && available_memory() >= Some(FREE_BYTES_MIN)
            && access(TMPFS, Access::WRITE_OK).is_ok()
            && statvfs(TMPFS).is_ok_and(|it| {
                it.f_bavail * it.f_frsize >= FREE_BYTES_MIN && it.f_flag.bits() & NO_EXEC == 0
            })
    });
    *IS_USABLE
}

pub(super) fn directory() -> TempDir {
    if is_in_memory() { TempDir::with_prefix_in(PREFIX, TMPFS) } else { TempDir::new() }.unwrap()
}

fn available_memory() -> Option<u64> {
    let info = fs::read_to_string("/proc/meminfo").ok()?;
    let kibibytes = info.split_once("MemAvailable:")?.1.split_whitespace().next()?;
    Some(kibibytes.parse::<u64>().ok()? << 10)
}

fn remove_abandoned() {
    for entry in fs::read_dir(TMPFS).into_iter().flatten().flatten() {
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if entry.file_name().to_string_lossy().starts_with(PREFIX) && age() > Some(AGE_MAX) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}
