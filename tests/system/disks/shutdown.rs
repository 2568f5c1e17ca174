//! Simulated power failure through `EXT4_IOC_SHUTDOWN`.
//!
//! File system developers use this ioctl for the same purpose. After it, nothing reaches the disk
//! and every write fails with EIO.

use std::fs::File;

use rustix::ioctl::{Setter, ioctl, opcode};

/// `_IOR('X', 125, __u32)`, from the kernel's `fs/ext4/ext4.h`.
const EXT4_IOC_SHUTDOWN: rustix::ioctl::Opcode = opcode::read::<u32>(b'X', 125);
/// Flush the journal first, so that all metadata and all synced data survive.
const LOG_FLUSH: u32 = 1;
/// Do not flush the journal, so that its unwritten part is lost too.
const NO_LOG_FLUSH: u32 = 2;

/// Shuts down the file system of this directory at once. It stays down until it is remounted.
#[allow(unsafe_code)]
pub(crate) fn shut_down(dir: &File, flush_log: bool) {
    let flag = if flush_log { LOG_FLUSH } else { NO_LOG_FLUSH };
    // SAFETY: The request takes a pointer to a `u32`, which it only reads, whatever its number
    // says about the direction. Another file system than ext4 refuses a request it does not know.
    let done = unsafe { ioctl(dir, Setter::<EXT4_IOC_SHUTDOWN, u32>::new(flag)) };
    done.expect("ext4 can be shut down");
}
