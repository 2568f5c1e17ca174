//! Process clock, resource usage, limits and signals, and their portable implementation.

use std::ffi::{CStr, c_char};
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::{FdFlags, fcntl_setfd};

/// The unit of `ru_maxrss`, which POSIX leaves open.
const MAXRSS_UNIT_BYTES: u64 = if cfg!(target_os = "macos") { 1 } else { 1024 };

/// The resident set size of this process, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResidentMemory {
    /// The present size.
    pub current: u64,
    /// The largest size so far.
    pub peak: u64,
}

/// The CPU time that all threads of this process have used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CpuTime {
    /// In user mode.
    pub user: Duration,
    /// In the kernel.
    pub system: Duration,
}

/// Queries and settings of this process. None of them blocks. A query returns `None` if the
/// operating system does not answer it.
pub trait Process {
    /// Returns the time since a fixed point in the past. On Linux and macOS it includes the time
    /// that the machine slept, unlike `Instant`. Leases depend on that.
    fn monotonic_time(&self) -> Duration {
        read_clock(libc::CLOCK_MONOTONIC)
    }

    /// Returns the CPU time used so far.
    fn cpu_time(&self) -> Option<CpuTime> {
        let duration = |time: libc::timeval| {
            let seconds = Duration::from_secs(time.tv_sec.try_into().ok()?);
            Some(seconds + Duration::from_micros(time.tv_usec.try_into().ok()?))
        };
        let usage = resource_usage()?;
        Some(CpuTime { user: duration(usage.ru_utime)?, system: duration(usage.ru_stime)? })
    }

    /// Returns the resident set size. The portable implementation reports the peak for both.
    fn resident_memory(&self) -> Option<ResidentMemory> {
        peak_resident_bytes().map(|peak| ResidentMemory { current: peak, peak })
    }

    /// Returns the bytes of memory that the OS cannot reclaim from this process, which excludes
    /// mapped files.
    fn heap_memory(&self) -> Option<u64> {
        self.resident_memory().map(|resident| resident.current)
    }

    /// Returns the machine's physical memory in bytes.
    #[allow(unsafe_code)]
    fn machine_memory(&self) -> Option<u64> {
        // SAFETY: `sysconf` takes an integer and accesses no memory of ours.
        let query = |name| u64::try_from(unsafe { libc::sysconf(name) }).ok();
        query(libc::_SC_PHYS_PAGES)?.checked_mul(query(libc::_SC_PAGESIZE)?)
    }

    /// Returns the memory limit of the process' container in bytes, if there is one.
    fn container_memory(&self) -> Option<u64> {
        None
    }

    /// Returns the CPU quota of the process' container in thousandths of a core, if there is one.
    fn container_millicores(&self) -> Option<u64> {
        None
    }

    /// Returns for how long that quota has kept the container from running, if the OS counts it.
    fn throttled_time(&self) -> Option<Duration> {
        None
    }

    /// Returns the limit on open files that applies in addition to `RLIMIT_NOFILE`, if any.
    fn open_files_max(&self) -> Option<u64> {
        None
    }

    /// Disables transparent huge pages for this process, if the platform has them.
    fn disable_huge_pages(&self) {}

    /// Makes a TCP connection fail if its data stays unacknowledged for this long, if the platform
    /// can. Otherwise that takes many minutes, and the result is false.
    fn set_tcp_user_timeout(
        &self,
        _socket: BorrowedFd<'_>,
        _timeout: Duration,
    ) -> io::Result<bool> {
        Ok(false)
    }

    /// Sets whether a descriptor stays open in a program that this process runs.
    fn set_inheritable(&self, descriptor: BorrowedFd<'_>, is_inherited: bool) -> io::Result<()> {
        let flags = if is_inherited { FdFlags::empty() } else { FdFlags::CLOEXEC };
        Ok(fcntl_setfd(descriptor, flags)?)
    }

    /// Returns the name of this machine or container.
    fn host_name(&self) -> String {
        rustix::system::uname().nodename().to_string_lossy().into_owned()
    }

    /// Creates a file without a name that never reaches a disk, if the platform has such files.
    fn memory_file(&self) -> Option<io::Result<std::fs::File>> {
        None
    }

    /// Keeps the C library to one malloc arena, if it has that setting.
    fn limit_libc_arenas(&self) {}

    /// Returns a path that runs this process' program. On Linux that is the running version, even
    /// if its file has been replaced or deleted.
    fn program(&self) -> Option<PathBuf> {
        std::env::current_exe().ok()
    }

    /// Checks that this process may create files in a directory, and creates none.
    ///
    /// # Errors
    ///
    /// The reason why it may not.
    fn check_write_access(&self, dir: &Path) -> io::Result<()> {
        // The final `.` makes a path that is not a directory fail with ENOTDIR.
        Ok(accessat(CWD, dir.join("."), Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS)?)
    }

    /// Restores the name that `ps` and `pkill` see, if running [`Process::program`] changed it.
    /// Call it on the main thread.
    fn restore_name(&self) {}

    /// Replaces the arguments that `ps` shows, if the platform can. `given` are the process'
    /// arguments, and each of `shown` has the length of the one that it replaces. Call it before
    /// any other thread starts.
    fn overwrite_arguments(&self, _given: &[&[u8]], _shown: &[Vec<u8>]) {}

    /// Blocks or unblocks SIGTERM, SIGINT and SIGHUP for the calling thread, and for the threads
    /// that it starts later. Returns whether SIGTERM was blocked before.
    #[allow(unsafe_code)]
    fn block_stop_signals(&self, is_blocked: bool) -> bool {
        let action = if is_blocked { libc::SIG_BLOCK } else { libc::SIG_UNBLOCK };
        // SAFETY: `sigset_t` consists of integers, so zeros are valid. The calls access only the
        // two sets.
        unsafe {
            let [mut signals, mut previous]: [libc::sigset_t; 2] = std::mem::zeroed();
            libc::sigemptyset(&raw mut signals);
            for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP] {
                libc::sigaddset(&raw mut signals, signal);
            }
            libc::pthread_sigmask(action, &raw const signals, &raw mut previous);
            libc::sigismember(&raw const previous, libc::SIGTERM) == 1
        }
    }
}

#[allow(unsafe_code)]
pub(super) fn read_clock(clock: libc::clockid_t) -> Duration {
    // SAFETY: `timespec` consists of integers, so zeros are valid. The call writes only to it.
    let (result, time) = unsafe {
        let mut time: libc::timespec = std::mem::zeroed();
        (libc::clock_gettime(clock, &raw mut time), time)
    };
    assert_eq!(result, 0, "the kernel lacks clock {clock}");
    Duration::new(time.tv_sec.try_into().unwrap_or(0), time.tv_nsec.try_into().unwrap_or(0))
}

/// Overwrites the process' arguments, which the kernel has stored one after the other from `first`
/// on. Stops at a string that is not the expected one.
///
/// # Safety
///
/// `first` must be null or `argv[0]`, and no other thread may read the arguments.
#[allow(unsafe_code)]
pub(super) unsafe fn overwrite_strings(first: *mut c_char, given: &[&[u8]], shown: &[Vec<u8>]) {
    let mut next = first;
    for (given, shown) in given.iter().zip(shown) {
        // SAFETY: `next` is the start of a string, because all earlier strings were arguments. The
        // copy stays within that string, and leaves its NUL.
        unsafe {
            if next.is_null()
                || CStr::from_ptr(next).to_bytes() != *given
                || shown.len() != given.len()
            {
                return;
            }
            next.cast::<u8>().copy_from_nonoverlapping(shown.as_ptr(), shown.len());
            next = next.add(given.len() + 1);
        }
    }
}

pub(super) fn peak_resident_bytes() -> Option<u64> {
    u64::try_from(resource_usage()?.ru_maxrss).ok()?.checked_mul(MAXRSS_UNIT_BYTES)
}

#[allow(unsafe_code)]
fn resource_usage() -> Option<libc::rusage> {
    // SAFETY: `rusage` consists of integers, so zeros are valid. The call writes only to it.
    unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        (libc::getrusage(libc::RUSAGE_SELF, &raw mut usage) == 0).then_some(usage)
    }
}
