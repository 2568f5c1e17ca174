//! Private mount, network and PID namespaces for one case.
//!
//! The suite runs itself again inside them, with its files on a tmpfs and one bridge that leads
//! nowhere else. When it exits, the kernel ends its processes and drops its mounts and links.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, Ordering};

use super::dns::Dns;
use super::documents::{output, try_output};

/// The environment variable with the directory for the tmpfs. It is set only inside the namespaces.
const DIRECTORY: &str = "RAFTKV_DEPLOY_DIRECTORY";
const PACKAGES: &str = "curl iproute2 openssl procps python3-yaml redis-tools";
/// With more Kubernetes clusters than this on two cores, the nodes miss their timeouts.
const CONCURRENT_RUNS: usize = 2;
/// The address of the bridge and of the DNS server.
pub(super) const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 1);

pub(super) struct Sandbox {
    directory: PathBuf,
    last_number: AtomicU8,
    pub(super) dns: Dns,
}

impl Sandbox {
    /// Returns the sandbox of a process that [`Self::run_each`] has started.
    pub(super) fn current() -> Option<Self> {
        std::env::var_os(DIRECTORY).map(|directory| Self::prepare(directory.into()))
    }

    /// Runs this program with each list of arguments, a few at a time, in separate namespaces.
    pub(super) fn run_each<'a>(runs: impl Iterator<Item = [&'a str; 3]> + Send) -> ExitCode {
        let installed = try_output(Command::new("dpkg").arg("-s").args(PACKAGES.split(' ')));
        if installed.is_err() || !rustix::process::geteuid().is_root() {
            println!("FAILED: needs root and the Debian packages {PACKAGES}");
            return ExitCode::FAILURE;
        }
        let directory = tempfile::tempdir().unwrap();
        let start = |arguments: [&str; 3]| {
            let mut command = Command::new("setpriv");
            command
                .args("--pdeathsig KILL unshare --net --pid --kill-child --mount-proc".split(' '));
            command.arg(std::env::current_exe().unwrap()).args(arguments);
            command.env(DIRECTORY, directory.path()).spawn().unwrap()
        };
        let runs = Mutex::new(runs);
        let count_failures = || {
            let runs = std::iter::from_fn(|| runs.lock().unwrap().next());
            runs.filter(|run| !start(*run).wait().unwrap().success()).count()
        };
        let failures: usize = std::thread::scope(|scope| {
            let lanes = [(); CONCURRENT_RUNS].map(|()| scope.spawn(count_failures));
            lanes.map(|lane| lane.join().unwrap()).iter().sum()
        });
        if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    fn prepare(directory: PathBuf) -> Self {
        assert_eq!(std::process::id(), 1, "{DIRECTORY} is set outside the namespaces");
        mount_tmpfs(&directory);
        // `ip netns` keeps the names of network namespaces in `/run`.
        mount_tmpfs(Path::new("/run"));
        ip("link set lo up");
        // Without a fixed MAC address, the bridge would change it as ports come and go.
        ip("link add switch up address 02:00:00:00:00:01 type bridge");
        ip(&format!("address add {GATEWAY}/24 dev switch"));
        let dns = Dns::start(GATEWAY);
        Self { directory, last_number: AtomicU8::new(1), dns }
    }

    /// Returns a number from 2 on that has not been returned before.
    pub(super) fn next_number(&self) -> u8 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(super) fn new_directory(&self) -> PathBuf {
        tempfile::tempdir_in(&self.directory).unwrap().keep()
    }
}

pub(super) fn mount_tmpfs(path: &Path) {
    output(Command::new("mount").args(["-t", "tmpfs", "none"]).arg(path));
}

pub(super) fn ip(words: &str) {
    output(Command::new("ip").args(words.split(' ')));
}
