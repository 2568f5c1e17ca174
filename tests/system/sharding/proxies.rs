//! nutcracker and HAProxy, run with the files in `docs/deploy/sharding`. Only the ports change.

use std::path::Path;
use std::process::{Command, Stdio};

use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::{Cluster, Process, free_port, run_to_end, wait_for};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/deploy/sharding");
const HAPROXY_FILE: &str = "haproxy.cfg";
const NUTCRACKER_FILE: &str = "nutcracker.yml";

/// Returns a command for a daemon. Debian has them in `/usr/sbin`, which only root's PATH includes.
pub(crate) fn command(name: &str) -> Command {
    let debian = Path::new("/usr/sbin").join(name);
    Command::new(if debian.exists() { &debian } else { Path::new(name) })
}

/// Returns the name of a proxy that is not installed, if any.
pub(super) fn missing() -> Option<&'static str> {
    ["nutcracker", "haproxy"].into_iter().find(|name| command(name).arg("-h").output().is_err())
}

/// Lets each proxy check the syntax of its unchanged file.
pub(super) fn check_files() {
    for (name, flags) in
        [("haproxy", ["-c", "-f", HAPROXY_FILE]), ("nutcracker", ["-t", "-c", NUTCRACKER_FILE])]
    {
        let output = run_to_end(command(name).args(flags).current_dir(DIRECTORY));
        assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

/// Both proxies. They are killed on drop.
pub(super) struct Proxies {
    /// nutcracker's port for clients.
    pub(super) port: u16,
    children: Vec<Process>,
    dir: tempfile::TempDir,
}

impl Proxies {
    pub(super) fn start(shards: &[Cluster; 2]) -> Self {
        let (port, balancers) = (free_port(), [free_port(), free_port()]);
        let mut ports = vec![(6380, port), (6381, balancers[0]), (6382, balancers[1])];
        for (first, shard) in [1, 11].into_iter().zip(shards) {
            for (offset, node) in (first..).zip(&shard.nodes) {
                ports.extend([(7000 + offset, node.resp), (8000 + offset, node.http)]);
            }
        }
        let mut this = Self { port, children: Vec::new(), dir: tempfile::tempdir().unwrap() };
        for file in [HAPROXY_FILE, NUTCRACKER_FILE] {
            let text = std::fs::read_to_string(Path::new(DIRECTORY).join(file)).unwrap();
            std::fs::write(this.dir.path().join(file), replace_ports(&text, &ports)).unwrap();
        }
        this.spawn(command("haproxy").args(["-db", "-f", HAPROXY_FILE]), &balancers);
        let mut nutcracker = command("nutcracker");
        nutcracker.args(["-c", NUTCRACKER_FILE, "-o", "log", "-p", "pid", "-a", "127.0.0.1", "-s"]);
        this.spawn(nutcracker.arg(free_port().to_string()), &[port]);
        this
    }

    /// Starts a proxy, and waits until it listens on `ports`.
    fn spawn(&mut self, command: &mut Command, ports: &[u16]) {
        self.children.push(Process::spawn(command.current_dir(&self.dir).stdin(Stdio::null())));
        for port in ports {
            wait_for(&format!("{command:?}"), || Resp::connect(*port).ok());
        }
    }
}

/// Replaces each whole number that is the first of a pair with the second.
fn replace_ports(text: &str, ports: &[(u16, u16)]) -> String {
    let replace = |run: &[u8]| {
        let run = str::from_utf8(run).unwrap();
        let pair = ports.iter().find(|(documented, _)| run.parse() == Ok(*documented));
        pair.map_or_else(|| run.to_owned(), |(_, actual)| actual.to_string())
    };
    text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()).map(replace).collect()
}
