//! A small file system that a test can fill. Its tests have `#[needs("mount-namespaces")]`.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::process::Process;

/// Prints a line once the tmpfs is mounted. `cat` ends with the test, which holds its input open.
const MOUNT: &str = r#"mount -t tmpfs -o size="$1" tmpfs "$0" && echo && exec cat"#;

/// A tmpfs in the mount namespace of a child process. It needs no root, and vanishes on drop.
pub struct SmallDisk {
    path: PathBuf,
    _child: Process,
    _mount_point: TempDir,
}

impl SmallDisk {
    pub fn new(bytes: usize) -> Self {
        let (mount_point, mut command) = (TempDir::new().unwrap(), Command::new("unshare"));
        command.args(["--map-root-user", "--mount", "sh", "-c", MOUNT]);
        command.arg(mount_point.path()).arg(bytes.to_string());
        let mut child = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let mounted = child.0.stdout.as_mut().unwrap().read_exact(&mut [0]);
        mounted.expect("unshare can mount a tmpfs");
        let path = format!("/proc/{}/root{}", child.0.id(), mount_point.path().display());
        Self { path: path.into(), _child: child, _mount_point: mount_point }
    }

    /// Returns the path by which processes outside the namespace reach the file system's root.
    pub fn path(&self) -> &Path {
        &self.path
    }
}
