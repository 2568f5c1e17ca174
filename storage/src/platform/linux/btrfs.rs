//! Disables copy-on-write on btrfs, so that overwriting a preallocated file needs no free space.
//!
//! New files inherit the attribute (`chattr +C`) from their directory. It has no effect on a file
//! that already holds data, so such a file is replaced by a copy.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

use crate::platform::files::{NOCOW_COPY, PAGE, no_follow};

/// `BTRFS_SUPER_MAGIC` of statfs(2).
const MAGIC: u32 = 0x9123_683e;

/// Returns whether a file or directory is on btrfs.
pub(super) fn holds(file: &File) -> bool {
    rustix::fs::fstatfs(file).is_ok_and(|system| system.f_type as u32 == MAGIC)
}

/// Returns whether a file or directory is on btrfs and has copy-on-write enabled.
pub(super) fn is_copy_on_write(file: &File) -> bool {
    holds(file) && ioctl_getflags(file).is_ok_and(|flags| !flags.contains(IFlags::NOCOW))
}

/// Disables copy-on-write for a directory or file. Returns whether the file was replaced, in which
/// case the caller syncs its directory. After an error the file is unchanged.
pub(super) fn disable_copy_on_write(path: &Path) -> io::Result<bool> {
    let is_dir = path.is_dir();
    let file =
        if is_dir { File::open(path) } else { no_follow(OpenOptions::new().read(true)).open(path) };
    // A file that cannot be opened is reported by its reader.
    let Some(file) = file.ok().filter(is_copy_on_write) else { return Ok(false) };
    if is_dir {
        return set_attribute(&file).map(|()| false);
    }
    let temporary = path.with_file_name(NOCOW_COPY);
    let replaced = copy(&file, &temporary).and_then(|()| std::fs::rename(&temporary, path));
    if replaced.is_err() {
        let _ = std::fs::remove_file(&temporary);
    }
    replaced.map(|()| true)
}

fn set_attribute(file: &File) -> io::Result<()> {
    // btrfs rejects the attribute together with either of the compression attributes.
    let compression = IFlags::COMPRESSED | IFlags::from_bits_retain(0x400);
    Ok(ioctl_setflags(file, ioctl_getflags(file)?.difference(compression) | IFlags::NOCOW)?)
}

/// Copies page by page: `io::copy` might share the extents. See also [`PAGE`].
fn copy(from: &File, to: &Path) -> io::Result<()> {
    let to = OpenOptions::new().write(true).create_new(true).mode(0o600).open(to)?;
    set_attribute(&to)?;
    let (mut page, mut offset) = ([0; PAGE], 0);
    while let count @ 1.. = from.read_at(&mut page, offset)? {
        to.write_all_at(&page[..count], offset)?;
        offset += count as u64;
    }
    to.sync_all()
}
