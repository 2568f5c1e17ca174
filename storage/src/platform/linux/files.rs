//! Linux file operations: preallocation, direct I/O, page cache advice and file leases.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use rustix::fs::{Advice, AtFlags, CWD, FallocateFlags, Mode, OFlags, StatxFlags};
use rustix::io::Errno;

use super::{Linux, btrfs};
use crate::platform::files::{ChangeNotifier, FileStat, Files, posix_stat};

/// The `fcntl` command, which the `libc` crate does not define.
const F_SETSIG: libc::c_int = 10;

impl Files for Linux {
    fn write_back(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    fn is_msync_durable(&self) -> bool {
        true
    }

    fn change_notifier(&self) -> Option<Box<dyn ChangeNotifier>> {
        super::changes::open()
    }

    fn allocate(&self, file: &File, bytes: u64) -> io::Result<()> {
        match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes) {
            Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// The kernel grants a write lease only to a file's sole handle. It is released at once.
    #[allow(unsafe_code)]
    fn is_open_exclusively(&self, file: &File) -> bool {
        let control = |command: libc::c_int, value: libc::c_int| {
            // SAFETY: The descriptor is open, and these commands take a number and touch no memory.
            unsafe { libc::fcntl(file.as_raw_fd(), command, value) == 0 }
        };
        // Opening a leased file signals the holder. The default, SIGIO, would end this process.
        control(F_SETSIG, libc::SIGURG)
            && control(libc::F_SETLEASE, libc::F_WRLCK)
            && control(libc::F_SETLEASE, libc::F_UNLCK)
    }

    fn reserve_overwrite(&self, file: &File) -> io::Result<bool> {
        if btrfs::is_copy_on_write(file) {
            return Ok(false);
        }
        // A backup may share the file's blocks, and a restored file may have holes.
        let bytes = file.metadata()?.len();
        match rustix::fs::fallocate(file, FallocateFlags::UNSHARE_RANGE, 0, bytes) {
            Ok(()) => {}
            Err(Errno::OPNOTSUPP) => self.allocate(file, bytes)?,
            Err(error) => return Err(error.into()),
        }
        Ok(true)
    }

    fn seeks_space_for_every_write(&self, file: &File) -> bool {
        btrfs::holds(file)
    }

    fn disable_copy_on_write(&self, path: &Path) -> io::Result<bool> {
        btrfs::disable_copy_on_write(path)
    }

    fn evict(&self, file: &File, offset: u64, bytes: u64) {
        // The kernel rejects a length that no file can have.
        let length = NonZeroU64::new(bytes).filter(|length| length.get() <= i64::MAX as u64);
        let _ = rustix::fs::fadvise(file, offset, length, Advice::DontNeed);
    }

    fn prefault(&self, map: &memmap2::MmapMut, offset: usize, bytes: usize) {
        // Kernels before 5.14 refuse this, and the pages then fault as usual.
        let _ = map.advise_range(memmap2::Advice::PopulateWrite, offset, bytes);
    }

    #[allow(unsafe_code)]
    fn unmap_pages(&self, map: &memmap2::MmapMut, offset: usize, bytes: usize) {
        let advice = memmap2::UncheckedAdvice::DontNeed;
        // SAFETY: This advice discards data only in a private mapping. The caller's is a shared
        // mapping of a file, whose contents do not change. A failure only makes the log slower.
        let _ = unsafe { map.unchecked_advise_range(advice, offset, bytes) };
    }

    fn set_direct(&self, file: &File, is_direct: bool) -> bool {
        // Disables read-ahead, in case the I/O is buffered after all.
        let _ = rustix::fs::fadvise(file, 0, None, Advice::Random);
        let set = rustix::fs::fcntl_getfl(file).and_then(|mut flags| {
            flags.set(OFlags::DIRECT, is_direct);
            rustix::fs::fcntl_setfl(file, flags)
        });
        is_direct && set.is_ok()
    }

    /// An `O_PATH` descriptor does not prevent a lease.
    fn pin(&self, path: &Path) -> io::Result<OwnedFd> {
        Ok(rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)
    }

    fn stat(&self, path: &Path) -> io::Result<FileStat> {
        // Timestamps are not requested: since Linux 6.13 that makes the next write dirty the inode.
        match rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::INO | StatxFlags::SIZE) {
            Ok(found) => {
                let device = rustix::fs::makedev(found.stx_dev_major, found.stx_dev_minor);
                Ok(FileStat { id: (device, found.stx_ino), bytes: found.stx_size })
            }
            Err(Errno::NOSYS) => posix_stat(path),
            Err(error) => Err(error.into()),
        }
    }
}
