//! Notifications of outside changes to files, with inotify.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

use crate::platform::ChangeNotifier;

/// ext4, XFS, Btrfs, ZFS, tmpfs and overlayfs. Others may be changed from another machine, which
/// inotify does not report.
const LOCAL_TYPES: [u32; 6] =
    [0xef53, 0x5846_5342, 0x9123_683e, 0x2fc1_2fc1, 0x0102_1994, 0x794c_7630];

#[derive(Debug)]
struct Inotify {
    events: OwnedFd,
    /// The mount table, because inotify does not report a mount that hides a file.
    mounts: File,
}

pub(super) fn open() -> Option<Box<dyn ChangeNotifier>> {
    let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok()?;
    Some(Box::new(Inotify { events, mounts: File::open("/proc/self/mountinfo").ok()? }))
}

impl ChangeNotifier for Inotify {
    fn watch(&self, file: &Path) -> io::Result<()> {
        let resolved = file.canonicalize()?;
        let is_local = LOCAL_TYPES.contains(&(rustix::fs::statfs(file)?.f_type as u32));
        // A symbolic link may lead through further links, which would not be watched.
        if !is_local || resolved != std::path::absolute(file)? {
            return Err(io::ErrorKind::Unsupported.into());
        }
        for path in resolved.ancestors() {
            let mut flags = WatchFlags::MOVE_SELF | WatchFlags::DONT_FOLLOW | WatchFlags::ONESHOT;
            // Removing or replacing a file changes its link count, which is an attribute.
            flags.set(WatchFlags::ATTRIB | WatchFlags::MODIFY, path == resolved);
            inotify::add_watch(&self.events, path, flags)?;
        }
        Ok(())
    }

    fn take_changes(&self) -> bool {
        let mut sources =
            [PollFd::new(&self.events, PollFlags::IN), PollFd::new(&self.mounts, PollFlags::PRI)];
        let has_changes = poll(&mut sources, Some(&Timespec::default())) != Ok(0);
        if has_changes {
            let _ = rustix::io::read(&self.events, &mut [0; 256]);
        }
        has_changes
    }
}
