//! Test disk: a file system on a loop device, with fault injection.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::namespace::{finish, must};

/// The size of a block of the file system.
const BLOCK: u64 = 4096;
/// A watchdog thaws a frozen file system after this time, even if the test has died.
const FROZEN_SECONDS_MAX: u32 = 60;

/// A mounted file system and its image file. It is unmounted on drop.
pub(crate) struct Disk {
    image: PathBuf,
    mount_point: PathBuf,
    /// The offset from which the image is cut off, and the bytes that were removed.
    broken: Option<(u64, Vec<u8>)>,
    /// The watchdog process that thaws a frozen file system if the test does not.
    thaw: Option<Child>,
}

impl Disk {
    /// Makes a file system of this size in a directory, and mounts it there.
    pub(crate) fn create(dir: &Path, name: &str, bytes: u64) -> Self {
        Self::try_create(dir, name, bytes).unwrap()
    }

    /// Like [`Disk::create`], but returns an error instead of panicking.
    pub(crate) fn try_create(dir: &Path, name: &str, bytes: u64) -> Result<Self, String> {
        // Reserve no blocks for root, because the nodes run as root and could use them. Put all
        // metadata at the start, so that breaking the disk from a file's first block on damages
        // only file data.
        let block = BLOCK.to_string();
        let options = ["-q", "-F", "-m", "0", "-b", &block, "-E", "packed_meta_blocks=1"];
        Self::format(dir, name, bytes, Command::new("mkfs.ext4").args(options))
    }

    /// Makes and mounts a btrfs file system instead of ext4.
    pub(crate) fn try_create_btrfs(dir: &Path, bytes: u64) -> Result<Self, String> {
        Self::format(dir, "btrfs", bytes, Command::new("mkfs.btrfs").arg("-q"))
    }

    fn format(dir: &Path, name: &str, bytes: u64, mkfs: &mut Command) -> Result<Self, String> {
        let (image, mount_point) = (dir.join(name).with_extension("img"), dir.join(name));
        let file = File::create_new(&image).map_err(|error| error.to_string())?;
        file.set_len(bytes).map_err(|error| error.to_string())?;
        std::fs::create_dir(&mount_point).map_err(|error| error.to_string())?;
        finish(mkfs.arg(&image))?;
        let disk = Self { image, mount_point, broken: None, thaw: None };
        finish(&mut disk.mount_command())?;
        Ok(disk)
    }

    fn mount_command(&self) -> Command {
        let mut command = Command::new("mount");
        command.args(["-o", "loop"]).arg(&self.image).arg(&self.mount_point);
        command
    }

    /// Returns the node's data directory.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.mount_point.join("data")
    }

    /// Returns the segments of the log, oldest first.
    pub(crate) fn segments(&self) -> Vec<PathBuf> {
        files(&self.data_dir().join("wal"), ".wal")
    }

    /// Returns the snapshots, oldest first.
    pub(crate) fn snapshots(&self) -> Vec<PathBuf> {
        let mut files = files(&self.data_dir().join("snapshots"), "");
        files.retain(|file| file.extension().is_none());
        files
    }

    /// Mounts it again.
    pub(crate) fn mount(&self) {
        finish(&mut self.mount_command()).unwrap();
    }

    /// Unmounts the file system, which must not be in use.
    pub(crate) fn unmount(&self) {
        must("umount", &[self.mount_point.to_str().unwrap()]);
    }

    /// Opens the mount point, for [`super::shutdown::shut_down`].
    pub(crate) fn open(&self) -> File {
        File::open(&self.mount_point).unwrap()
    }

    /// Fills all free space with one file.
    pub(crate) fn fill(&self) {
        let zeros = vec![0; 1 << 20];
        let mut file = File::options().create(true).append(true).open(self.filler()).unwrap();
        let mut bytes = zeros.len();
        while bytes > 0 {
            match file.write(&zeros[..bytes]) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => bytes /= 2,
                Err(error) => panic!("filling the disk: {error}"),
            }
        }
        file.sync_all().unwrap();
    }

    /// Deletes the file that [`Disk::fill`] wrote.
    pub(crate) fn empty(&self) {
        std::fs::remove_file(self.filler()).unwrap();
    }

    fn filler(&self) -> PathBuf {
        self.mount_point.join("filler")
    }

    /// Makes all reads and writes fail from the first block of this file to the end of the disk, as
    /// if those sectors were bad.
    pub(crate) fn break_from(&mut self, file: &Path) {
        // Freeze first: a write past the new end of the image, before the loop device learns its
        // new size, would extend the image again.
        self.freeze();
        let image = File::options().read(true).write(true).open(&self.image).unwrap();
        let offset = first_block(file) * BLOCK;
        let mut tail = vec![0; usize::try_from(image.metadata().unwrap().len() - offset).unwrap()];
        image.read_exact_at(&mut tail, offset).unwrap();
        image.set_len(offset).unwrap();
        self.broken = Some((offset, tail));
        self.set_capacity();
        self.thaw();
    }

    /// Undoes [`Disk::break_from`], restoring all bytes that had reached the disk before.
    pub(crate) fn mend(&mut self) {
        let (offset, tail) = self.broken.take().expect("it is broken");
        let image = File::options().write(true).open(&self.image).unwrap();
        image.write_all_at(&tail, offset).unwrap();
        self.set_capacity();
    }

    /// Tells the loop device that its file has another length.
    fn set_capacity(&self) {
        let loops = must("losetup", &["--associated", self.image.to_str().unwrap()]);
        let device = loops.split(':').next().unwrap();
        must("losetup", &["--set-capacity", device]);
    }

    /// Freezes the file system, so that every write to it blocks.
    pub(crate) fn freeze(&mut self) {
        let mount_point = self.mount_point.to_str().unwrap();
        // The watchdog must outlive the test, because the kernel cannot kill a process that is
        // blocked on a frozen file system.
        let thaw = format!("sleep {FROZEN_SECONDS_MAX}; exec fsfreeze --unfreeze \"$0\"");
        let mut command = Command::new("sh");
        command.args(["-c", &thaw, mount_point]).current_dir("/").stdin(Stdio::null());
        self.thaw = Some(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
        must("fsfreeze", &["--freeze", mount_point]);
    }

    /// Thaws the file system, so that blocked writes continue.
    pub(crate) fn thaw(&mut self) {
        self.try_thaw().unwrap();
    }

    /// Returns an error if the watchdog has already thawed the file system.
    fn try_thaw(&mut self) -> Result<(), String> {
        let Some(mut thaw) = self.thaw.take() else { return Ok(()) };
        let thawed = finish(Command::new("fsfreeze").arg("--unfreeze").arg(&self.mount_point));
        let _ = thaw.kill();
        let _ = thaw.wait();
        thawed.map(drop)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = self.try_thaw();
        let _ = finish(Command::new("umount").arg("--lazy").arg(&self.mount_point));
    }
}

/// Returns the files in `dir` whose names end with `end`, sorted by name. A missing directory has
/// none.
fn files(dir: &Path, end: &str) -> Vec<PathBuf> {
    let files = std::fs::read_dir(dir).into_iter().flatten().map(|file| file.unwrap().path());
    let mut files: Vec<_> = files.filter(|file| file.to_str().unwrap().ends_with(end)).collect();
    files.sort();
    files
}

/// Returns the first block of the file system that belongs to a file.
fn first_block(file: &Path) -> u64 {
    let extents = must("filefrag", &["-v", "-b4096", file.to_str().unwrap()]);
    // ext: logical_offset: physical_offset: length: …, where an offset is "first.. last".
    let first = |extent: &str| {
        let physical = extent.split(':').nth(2)?;
        physical.split("..").next()?.trim().parse::<u64>().ok()
    };
    extents.lines().filter_map(first).min().expect("the file has blocks")
}
