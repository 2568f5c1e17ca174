//! A simulated machine or container: an IP address, a host name, and a root file system that is an
//! overlay on this machine's, without the checkout.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};

use raftkv_test_support::process::wait_for;

use super::documents::{checkout, output, read};
use super::sandbox::{GATEWAY, Sandbox, ip, mount_tmpfs};

/// The search list that Kubernetes gives a pod in the namespace `default`.
pub(super) const DOMAIN: &str = "default.svc.cluster.local";
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// How a process is started.
#[derive(Clone, Default)]
pub(super) struct Settings {
    /// `USER:GROUP`, or root.
    pub(super) user: Option<String>,
    pub(super) directory: Option<String>,
    pub(super) environment: BTreeMap<String, String>,
    /// Whether it is process 1 of its own namespace, which ignores signals without a handler.
    pub(super) is_init: bool,
}

pub(super) struct Host {
    pub(super) name: String,
    pub(super) address: Ipv4Addr,
    /// The name of its network namespace, and of its port on the bridge.
    link: String,
    owns_link: bool,
    directory: PathBuf,
}

impl Host {
    /// Creates a host. `layer` holds the file changes of an earlier host, which this one starts
    /// with.
    pub(super) fn new(sandbox: &Sandbox, name: &str, layer: Option<&Path>) -> Self {
        let number = sandbox.next_number();
        let (address, link) = (Ipv4Addr::new(10, 88, 0, number), format!("host{number}"));
        ip(&format!("netns add {link}"));
        ip(&format!("link add {link} up master switch type veth peer name eth0 netns {link}"));
        ip(&format!("-n {link} address add {address}/24 dev eth0"));
        ip(&format!("-n {link} link set eth0 up"));
        ip(&format!("-n {link} link set lo up"));
        let directory = sandbox.new_directory();
        Self { name: name.into(), address, link, owns_link: true, directory }.with_files(layer)
    }

    /// Creates a host with this one's name and network, like another container of its pod.
    pub(super) fn sibling(&self, sandbox: &Sandbox, layer: Option<&Path>) -> Self {
        let (name, link, directory) =
            (self.name.clone(), self.link.clone(), sandbox.new_directory());
        Self { name, address: self.address, link, owns_link: false, directory }.with_files(layer)
    }

    fn with_files(self, layer: Option<&Path>) -> Self {
        self.mount_root(layer);
        self.set_domain(DOMAIN);
        self.write("/etc/hosts", &format!("127.0.0.1 localhost\n{} {}\n", self.address, self.name));
        self.write("/etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n");
        self
    }

    /// Sets the first entry of the DNS search list.
    pub(super) fn set_domain(&self, domain: &str) {
        let search = format!("search {domain} svc.cluster.local cluster.local");
        self.write("/etc/resolv.conf", &format!("nameserver {GATEWAY}\n{search}\noptions ndots:5"));
    }

    fn mount_root(&self, layer: Option<&Path>) {
        for name in ["root", "changes", "work"] {
            fs::create_dir(self.directory.join(name)).unwrap();
        }
        let lower = layer.map_or(String::new(), |layer| format!("{}:", layer.display()));
        let options = format!("lowerdir={lower}/,upperdir=changes,workdir=work");
        let mount = |words: &[&str]| {
            output(Command::new("mount").args(words).current_dir(&self.directory));
        };
        mount(&["-t", "overlay", "-o", &options, "overlay", "root"]);
        mount(&["-t", "proc", "proc", "root/proc"]);
        mount(&["--rbind", "/dev", "root/dev"]);
        for hidden in [checkout("").to_str().unwrap(), "/run", "/tmp"].map(|it| self.path(it)) {
            if hidden.exists() {
                mount_tmpfs(&hidden);
            }
        }
    }

    /// Returns the path at which the test reaches a file of the host.
    pub(super) fn path(&self, path: &str) -> PathBuf {
        self.directory.join("root").join(path.trim_start_matches('/'))
    }

    pub(super) fn write(&self, path: &str, text: &str) {
        // The file may be a symbolic link, which would be followed out of the host's root.
        let _ = fs::remove_file(self.path(path));
        fs::write(self.path(path), text).unwrap();
        fs::set_permissions(self.path(path), fs::Permissions::from_mode(0o644)).unwrap();
    }

    /// Mounts a directory or a file of the test in the host.
    pub(super) fn bind(&self, source: &Path, path: &str, is_read_only: bool) {
        if source.is_file() {
            fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
            self.write(path, "");
        } else {
            fs::create_dir_all(self.path(path)).unwrap();
        }
        let options = if is_read_only { "bind,ro" } else { "bind" };
        output(Command::new("mount").args(["-o", options]).arg(source).arg(self.path(path)));
    }

    /// Makes everything read-only except the directories that were mounted.
    pub(super) fn make_read_only(&self) {
        output(Command::new("mount").args(["-o", "remount,bind,ro"]).arg(self.path("/")));
    }

    /// Ends the host, and returns its changes as a layer for others.
    pub(super) fn into_layer(self) -> PathBuf {
        self.directory.join("changes")
    }

    /// Cuts the link, so that peers get no reset when the host's processes die.
    pub(super) fn unplug(&self) {
        ip(&format!("link set {} down", self.link));
    }

    pub(super) fn command(&self, settings: &Settings, words: &[impl AsRef<str>]) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.link)).args(["unshare", "--uts"]);
        if settings.is_init {
            command.args(["--pid", "--kill-child", "--mount-proc"]);
        }
        command.arg("--root").arg(self.path("/"));
        command.args(["--wd", settings.directory.as_deref().unwrap_or("/tmp")]);
        command.args(["sh", "-c", r#"hostname "$0" && exec "$@""#, &self.name]);
        if let Some((user, group)) = settings.user.as_ref().map(|it| it.split_once(':').unwrap()) {
            command.args(["setpriv", "--reuid", user, "--regid", group, "--clear-groups"]);
            command.args(["--no-new-privs", "--bounding-set=-all", "--pdeathsig=keep"]);
        }
        command.args(["env", "-i", PATH]);
        command.args(settings.environment.iter().map(|(name, value)| format!("{name}={value}")));
        command.args(words.iter().map(AsRef::as_ref));
        command
    }

    /// Runs a script as root in `/tmp`, and returns its output.
    #[track_caller]
    pub(super) fn shell(&self, script: &str) -> String {
        let words = ["timeout", "60", "bash", "-euo", "pipefail", "-c", script];
        output(&mut self.command(&Settings::default(), &words))
    }

    pub(super) fn spawn(&self, settings: &Settings, words: &[impl AsRef<str>]) -> Process {
        let (file, log) = tempfile::NamedTempFile::new_in(&self.directory).unwrap().keep().unwrap();
        let mut command = self.command(settings, words);
        let child = command.stdout(File::try_clone(&file).unwrap()).stderr(file).spawn().unwrap();
        Process { child, log, is_init: settings.is_init }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.path("/")).status();
        if self.owns_link {
            let _ = Command::new("ip").args(["link", "delete", &self.link]).status();
        }
    }
}

/// A process in a host. It is killed when dropped.
pub(super) struct Process {
    child: Child,
    log: PathBuf,
    is_init: bool,
}

impl Process {
    /// Sends SIGTERM to a container that may have exited already.
    pub(super) fn terminate(&self) {
        assert!(self.is_init);
        let _ = Command::new("pkill").args(["-P", &self.child.id().to_string()]).status();
    }

    pub(super) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    pub(super) fn wait(&mut self) -> ExitStatus {
        wait_for("the process to exit", || self.exit_status())
    }

    pub(super) fn log(&self) -> String {
        read(&self.log)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            let tail: Vec<_> = log.lines().rev().take(15).collect();
            eprintln!("--- the last lines of a process, newest first:\n{}", tail.join("\n"));
        }
    }
}
