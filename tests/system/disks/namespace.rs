//! Private mount namespace that guarantees the cleanup of test disks.
//!
//! The suite re-executes itself in a new mount namespace and mounts everything under a tmpfs. When
//! its last process exits, even by kill -9, the kernel unmounts it all and frees the loop devices.
//! The parent-death signal kills nodes when the thread that started them exits.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use raftkv_test_support::process::{Cluster, run_to_end};

use super::disk::Disk;

/// The environment variable that is set once the program runs in its namespace.
const INSIDE: &str = "RAFTKV_DISKS_INSIDE";

/// The tmpfs on which the disks are.
pub(crate) struct Namespace {
    dir: tempfile::TempDir,
}

impl Namespace {
    /// Re-executes this program in a new mount namespace, and returns in that process. The error
    /// says why this machine cannot run the suite.
    pub(crate) fn enter() -> Result<Self, String> {
        let unshare = |then: &Path| {
            let mut command = Command::new("unshare");
            command.args(["--mount", "--propagation", "private", "--"]).arg(then);
            command
        };
        if std::env::var_os(INSIDE).is_none() {
            finish(&mut unshare(Path::new("true")))?;
            let program = std::env::current_exe().map_err(|error| error.to_string())?;
            let mut command = unshare(&program);
            let error = command.args(std::env::args_os().skip(1)).env(INSIDE, "1").exec();
            return Err(error.to_string());
        }
        let namespace = Self { dir: tempfile::tempdir().map_err(|error| error.to_string())? };
        finish(Command::new("mount").args(["-t", "tmpfs", "none"]).arg(namespace.dir.path()))?;
        // Create a trial disk, to detect any other missing tool or privilege.
        Disk::try_create(namespace.dir.path(), "probe", 16 << 20).map(drop)?;
        Ok(namespace)
    }

    /// Returns a new directory for the disks of one case, which is removed when it is dropped.
    pub(crate) fn case_dir(&self) -> tempfile::TempDir {
        tempfile::tempdir_in(self.dir.path()).unwrap()
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = finish(Command::new("umount").arg("--lazy").arg(self.dir.path()));
    }
}

/// Runs a command, and returns its standard output, or its standard error if it fails.
pub(crate) fn finish(command: &mut Command) -> Result<String, String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let found = std::env::var_os("PATH")
        .is_some_and(|path| std::env::split_paths(&path).any(|dir| dir.join(&name).is_file()));
    if !found {
        return Err(format!("{name} is not on the PATH"));
    }
    let output = run_to_end(command);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        // These commands start their error messages with their own name, so none is added.
        false => Err(text(&output.stderr).replace('\n', " ")),
    }
}

/// Runs a command that must succeed.
pub(crate) fn must(program: &str, arguments: &[&str]) -> String {
    finish(Command::new(program).args(arguments)).unwrap()
}

/// Some nodes, each with its data on a disk of its own.
pub(crate) struct Machines {
    /// Dropped first: a disk cannot be unmounted under a process that uses it.
    pub(crate) cluster: Cluster,
    pub(crate) disks: Vec<Disk>,
    _case_dir: tempfile::TempDir,
}

impl Machines {
    /// Starts three nodes that take snapshots often, on disks of this size.
    pub(crate) fn start(namespace: &Namespace, disk_bytes: u64) -> Self {
        let case_dir = namespace.case_dir();
        let disks =
            (0..3).map(|at| Disk::create(case_dir.path(), &format!("disk{at}"), disk_bytes));
        Self::on(disks.collect(), case_dir)
    }

    /// Starts a node on each of these disks, which are in `case_dir`.
    pub(crate) fn on(disks: Vec<Disk>, case_dir: tempfile::TempDir) -> Self {
        let data_dirs: Vec<PathBuf> = disks.iter().map(Disk::data_dir).collect();
        let flags = ["--snapshot-log-bytes", "262144"];
        let mut cluster = Cluster::in_data_dirs(&data_dirs, &flags);
        for node in &mut cluster.nodes {
            node.host.enter = ["setpriv", "--pdeathsig", "KILL"].map(str::to_owned).to_vec();
        }
        cluster.start_all();
        cluster.settle();
        Self { cluster, disks, _case_dir: case_dir }
    }

    /// Remounts the disk of a stopped node, which discards everything that was only in the page
    /// cache.
    pub(crate) fn remount(&self, at: usize) {
        self.disks[at].unmount();
        self.disks[at].mount();
    }

    /// Waits until the node exits because of its disk, and returns its one error line. A disk
    /// failure is not a bug, so the node must exit with status 1 and must not panic.
    pub(crate) fn end_of(&mut self, at: usize) -> String {
        let node = &mut self.cluster.nodes[at];
        let status = node.end();
        let log = node.log_of_this_run();
        assert_eq!(status.code(), Some(1), "{log}");
        one_line(&log)
    }
}

/// Returns the single fatal error line of a node's log, which must contain no panic.
pub(crate) fn one_line(log: &str) -> String {
    assert!(!log.contains("panicked"), "{log}");
    let lines: Vec<&str> = log.lines().filter(|line| line.starts_with("raftkv: ")).collect();
    assert_eq!(lines.len(), 1, "expected one error line: {log}");
    lines[0].to_owned()
}
