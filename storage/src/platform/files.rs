//! File operations that differ between platforms, and their portable implementation.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{Mode, OFlags};

/// A page, and the unit in which segments are filled with zeros.
///
/// The unit matters: larger writes leave larger folios in Linux's page cache, and one dirty byte
/// then writes a whole folio back. Segments filled with 1 MiB writes sync 2.5 times slower;
/// `benches/log.rs` measures it.
pub const PAGE: usize = 4096;

/// The temporary name of the copy that [`Files::disable_copy_on_write`] may make.
pub(crate) const NOCOW_COPY: &str = "nocow.tmp";

/// A file's identity and length.
#[derive(Debug)]
pub(crate) struct FileStat {
    /// Device and inode number.
    pub(crate) id: (u64, u64),
    pub(crate) bytes: u64,
}

/// Reports that a file was removed, renamed, replaced or truncated, by the time that the change is
/// complete. It may also report harmless changes.
pub(crate) trait ChangeNotifier: std::fmt::Debug + Send {
    /// Watches a file and the directories above it, until the next change.
    fn watch(&self, file: &Path) -> io::Result<()>;

    /// Returns whether there was a change since the last call.
    fn take_changes(&self) -> bool;
}

/// File operations. The provided methods use only POSIX, and skip the optimisations it lacks.
pub(crate) trait Files {
    /// Makes a file's contents and length durable.
    fn sync_data(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    /// Makes a file or directory durable, with all its metadata.
    fn sync_all(&self, file: &File) -> io::Result<()> {
        file.sync_all()
    }

    /// Writes a file's dirty pages to the drive, which may keep them in its volatile cache.
    fn write_back(&self, file: &File) -> io::Result<()> {
        Ok(rustix::io::retry_on_intr(|| rustix::fs::fsync(file))?)
    }

    /// Returns whether `msync` flushes the drive's cache. If not, the file must be synced after it.
    fn is_msync_durable(&self) -> bool {
        false
    }

    /// Returns `None` if the OS cannot report changes to files, or has no resources left for that.
    fn change_notifier(&self) -> Option<Box<dyn ChangeNotifier>> {
        None
    }

    /// Extends a file to at least `bytes`, and reserves its blocks where that is possible. Callers
    /// then write the bytes, which detects a full disk on platforms that reserve nothing.
    fn allocate(&self, file: &File, bytes: u64) -> io::Result<()> {
        if file.metadata()?.len() < bytes { file.set_len(bytes) } else { Ok(()) }
    }

    /// Returns true only if this is known to be the file's only open handle in any process.
    fn is_open_exclusively(&self, _file: &File) -> bool {
        false
    }

    /// Gives a file its own block for every byte. Returns whether overwriting it is now known to
    /// need no free space.
    fn reserve_overwrite(&self, _file: &File) -> io::Result<bool> {
        Ok(false)
    }

    /// Returns whether the file system looks for free space before every write to this file, even
    /// before one that needs none. On a full disk, each such search is slow, and a store into a
    /// mapping may fail although the same `write` would succeed.
    fn seeks_space_for_every_write(&self, _file: &File) -> bool {
        false
    }

    /// Disables copy-on-write for a directory or a closed file, where that is possible. Returns
    /// whether the file was replaced by a copy, in which case the caller syncs its directory.
    fn disable_copy_on_write(&self, _path: &Path) -> io::Result<bool> {
        Ok(false)
    }

    /// Advises the kernel to start writing a range's dirty pages, and to evict its clean ones.
    /// A length of zero extends to the end of the file.
    fn evict(&self, _file: &File, _offset: u64, _bytes: u64) {}

    /// Makes a mapped range writable in one system call, instead of one page fault for each page.
    fn prefault(&self, _map: &memmap2::MmapMut, _offset: usize, _bytes: usize) {}

    /// Drops a range of a shared file mapping from the page tables. Its data stays in the page
    /// cache, dirty or not, and a later access maps it again.
    fn unmap_pages(&self, _map: &memmap2::MmapMut, _offset: usize, _bytes: usize) {}

    /// Turns the page cache off or on for this handle, where that is possible. Returns whether
    /// offsets, lengths and buffers must now be aligned to [`PAGE`].
    fn set_direct(&self, _file: &File, _is_direct: bool) -> bool {
        false
    }

    /// Opens a file or directory only to keep its inode number from being reused.
    fn pin(&self, path: &Path) -> io::Result<OwnedFd> {
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(rustix::fs::open(path, flags, Mode::empty())?)
    }

    /// Looks up a path, following symbolic links.
    fn stat(&self, path: &Path) -> io::Result<FileStat> {
        posix_stat(path)
    }
}

pub(super) fn posix_stat(path: &Path) -> io::Result<FileStat> {
    path.metadata().map(|found| FileStat { id: (found.dev(), found.ino()), bytes: found.len() })
}

/// Refuses to open a symbolic link.
pub(crate) fn no_follow(options: &mut OpenOptions) -> &mut OpenOptions {
    options.custom_flags(libc::O_NOFOLLOW)
}
