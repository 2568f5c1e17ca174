//! macOS: the calls for which the portable implementation is wrong or incomplete.
//!
//! This file is type-checked by `.ci/check-macos`, but no test runs it. Keep it small.

use std::ffi::c_int;
use std::fs::File;
use std::io;
use std::time::Duration;

use super::files::Files;
use super::process::{Process, ResidentMemory, overwrite_strings, peak_resident_bytes, read_clock};

pub(super) struct MacOs;

impl Files for MacOs {
    fn sync_data(&self, file: &File) -> io::Result<()> {
        self.sync_all(file)
    }

    /// `fsync` leaves the data in the drive's cache; `F_FULLFSYNC` flushes it. There is no fallback
    /// for file systems without it, because acknowledged writes could be lost there.
    fn sync_all(&self, file: &File) -> io::Result<()> {
        Ok(rustix::io::retry_on_intr(|| rustix::fs::fcntl_fullfsync(file))?)
    }

    /// `F_NOCACHE` is advice, and accepts unaligned I/O.
    fn set_direct(&self, file: &File, is_direct: bool) -> bool {
        let _ = rustix::fs::fcntl_nocache(file, is_direct);
        false
    }
}

#[allow(unsafe_code)]
impl Process for MacOs {
    /// `CLOCK_MONOTONIC_RAW` is `mach_continuous_time`, which advances during sleep.
    fn monotonic_time(&self) -> Duration {
        read_clock(libc::CLOCK_MONOTONIC_RAW)
    }

    fn resident_memory(&self) -> Option<ResidentMemory> {
        let size = size_of::<libc::proc_taskinfo>() as c_int;
        // SAFETY: `proc_taskinfo` consists of integers, so zeros are valid. The call writes at most
        // `size` bytes to it.
        let current = unsafe {
            let mut task: libc::proc_taskinfo = std::mem::zeroed();
            let buffer = (&raw mut task).cast();
            let written =
                libc::proc_pidinfo(libc::getpid(), libc::PROC_PIDTASKINFO, 0, buffer, size);
            (written == size).then_some(task.pti_resident_size)?
        };
        Some(ResidentMemory { current, peak: peak_resident_bytes()?.max(current) })
    }

    fn overwrite_arguments(&self, given: &[&[u8]], shown: &[Vec<u8>]) {
        // SAFETY: The call returns the address of `argv`, which has at least its final null.
        unsafe { overwrite_strings(**libc::_NSGetArgv(), given, shown) }
    }

    /// The hard `RLIMIT_NOFILE` is usually unlimited, but the kernel enforces this setting. Some
    /// versions reject a soft limit above it.
    fn open_files_max(&self) -> Option<u64> {
        let (mut files, mut size): (c_int, _) = (0, size_of::<c_int>());
        let (name, buffer) = (c"kern.maxfilesperproc".as_ptr(), (&raw mut files).cast());
        // SAFETY: The name ends in NUL, and the call writes at most `size` bytes to `files`.
        let result =
            unsafe { libc::sysctlbyname(name, buffer, &raw mut size, std::ptr::null_mut(), 0) };
        u64::try_from(files).ok().filter(|_| result == 0)
    }
}
