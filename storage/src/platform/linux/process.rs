//! Linux process queries and settings: the boot clock, `/proc`, huge pages and glibc's allocator.

use std::ffi::CString;
use std::fs::read_to_string;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Duration;

use super::{Linux, cgroup};
use crate::platform::process::{Process, ResidentMemory, overwrite_strings, read_clock};

impl Process for Linux {
    fn monotonic_time(&self) -> Duration {
        read_clock(libc::CLOCK_BOOTTIME)
    }

    fn resident_memory(&self) -> Option<ResidentMemory> {
        let status = read_to_string("/proc/self/status").ok()?;
        Some(ResidentMemory { current: bytes(&status, "VmRSS:")?, peak: bytes(&status, "VmHWM:")? })
    }

    fn heap_memory(&self) -> Option<u64> {
        let status = read_to_string("/proc/self/status").ok()?;
        // Sandboxed kernels report only the total.
        let resident = bytes(&status, "RssAnon:").or_else(|| bytes(&status, "VmRSS:"))?;
        Some(resident + bytes(&status, "VmSwap:").unwrap_or(0))
    }

    fn machine_memory(&self) -> Option<u64> {
        bytes(&read_to_string("/proc/meminfo").ok()?, "MemTotal:")
    }

    fn container_memory(&self) -> Option<u64> {
        let read = |path| read_to_string(path).unwrap_or_default();
        cgroup::memory_limit(&read("/proc/self/cgroup"), &read("/proc/self/mountinfo"))
    }

    fn container_millicores(&self) -> Option<u64> {
        let read = |path| read_to_string(path).unwrap_or_default();
        cgroup::cpu_limit(&read("/proc/self/cgroup"), &read("/proc/self/mountinfo"))
    }

    fn throttled_time(&self) -> Option<Duration> {
        let read = |path| read_to_string(path).unwrap_or_default();
        cgroup::throttled_us(&read("/proc/self/cgroup"), &read("/proc/self/mountinfo"))
            .map(Duration::from_micros)
    }

    fn disable_huge_pages(&self) {
        // The call fails harmlessly on kernels without huge pages.
        let _ = rustix::thread::disable_transparent_huge_pages(true);
    }

    fn set_tcp_user_timeout(&self, socket: BorrowedFd<'_>, timeout: Duration) -> io::Result<bool> {
        let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        rustix::net::sockopt::set_tcp_user_timeout(socket, timeout_ms)?;
        Ok(true)
    }

    fn memory_file(&self) -> Option<io::Result<std::fs::File>> {
        let created = rustix::fs::memfd_create("raftkv", rustix::fs::MemfdFlags::CLOEXEC);
        Some(created.map(Into::into).map_err(Into::into))
    }

    fn program(&self) -> Option<PathBuf> {
        Some(PathBuf::from("/proc/self/exe")).filter(|link| link.exists())
    }

    /// The kernel names a process after the last component of the path that it executes.
    fn restore_name(&self) {
        let started_as = PathBuf::from(std::env::args_os().next().unwrap_or_default());
        if rustix::thread::name().is_ok_and(|name| name.as_bytes() == b"exe")
            && let Some(Ok(name)) = started_as.file_name().map(|it| CString::new(it.as_bytes()))
        {
            let _ = rustix::thread::set_name(name.as_c_str());
        }
    }

    #[allow(unsafe_code)]
    fn overwrite_arguments(&self, given: &[&[u8]], shown: &[Vec<u8>]) {
        unsafe extern "C" {
            static program_invocation_name: *mut libc::c_char;
        }
        // SAFETY: The C library sets this variable to `argv[0]` before `main` runs.
        unsafe { overwrite_strings(program_invocation_name, given, shown) }
    }

    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code)]
    fn limit_libc_arenas(&self) {
        // SAFETY: The call takes two integers and only sets a tuning parameter.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
    }
}

/// Finds a size among lines like `VmRSS:   1234 kB`.
fn bytes(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}
