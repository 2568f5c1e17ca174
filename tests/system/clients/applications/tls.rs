//! TLS client test: redis-cli, curl, redis-py and ioredis, with passwords, through a certificate
//! rotation and then a leader kill.
//!
//! The new certificates come from a second CA, so a client that trusts only one CA shows which
//! certificate a node serves. Each library runs twice: from the start trusting both CAs, and from
//! the rotation trusting only the new one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use raftkv_test_support::process::{
    Cluster, Node, assert_says, cli, run_to_end, wait_for, wait_until,
};
use serde_json::Value as Json;

use super::journal::Journal;
use super::{finish, wait_for_jobs};
use crate::clients::language::Language;
use crate::clients::program::{Program, now};

pub(crate) const NAME: &str = "tls";

const PASSWORD: &str = "default-secret";
const CREATE_USER: &str = "ACL SETUSER app on >app-secret ~app:* +@all -@dangerous +info";

pub(crate) struct Library {
    /// The names of the runs that start before and after the rotation.
    names: [&'static str; 2],
    pub(crate) language: Language,
    program: &'static str,
}

pub(crate) const LIBRARIES: [Library; 2] = [
    Library {
        names: ["redis-py-tls", "redis-py-tls-new-ca"],
        language: Language::Python,
        program: "tls.py",
    },
    Library {
        names: ["ioredis-tls", "ioredis-tls-new-ca"],
        language: Language::JavaScript,
        program: "tls.mjs",
    },
];

/// Runs the test in one routing mode, and prints a table row for each run of a library.
pub(crate) fn run(routing: &str) -> Result<(), String> {
    let flags = ["--routing", routing, "--requirepass", PASSWORD];
    let mut cluster = Cluster::stopped(3, &flags);
    let dir = cluster.dir().to_owned();
    let [old, new] = ["old", "new"].map(|name| Tools::with_new_ca(&dir.join(name)));
    let both = dir.join("both.pem");
    fs::write(&both, [&old, &new].map(|tools| fs::read(&tools.ca).unwrap()).concat()).unwrap();
    for node in &mut cluster.nodes {
        let files = old.ca.with_file_name(&node.id);
        node.add_flag(&format!("--tls-cert-file={}.pem", files.display()));
        node.add_flag(&format!("--tls-key-file={}.key", files.display()));
        node.add_flag(&format!("--tls-ca-cert-file={}", both.display()));
    }
    cluster.start_all();
    let leader = old.leader(&cluster);
    let follower = (leader + 1) % cluster.nodes.len();
    wait_until("the user", || old.redis_cli(&cluster.nodes[leader], CREATE_USER) == "OK");
    let port = cluster.nodes[follower].resp;
    let start = |run: usize, ca: &Path| {
        LIBRARIES.map(|library| {
            let mut command = library.language.command(library.program);
            command.env("REDIS_URL", format!("rediss://app:app-secret@127.0.0.1:{port}"));
            command.env("CA_FILE", ca).env("ROUTING", routing);
            Program::<Journal>::start(library.names[run], command, &dir)
        })
    };
    old.exchange_values(&cluster.nodes[follower], "first");
    let mut programs = Vec::from(start(0, &both));
    wait_for_jobs(&mut programs)?;

    rotate(&cluster, &old, &new);
    programs.extend(start(1, &new.ca));
    new.exchange_values(&cluster.nodes[follower], "rotated");
    wait_for_jobs(&mut programs)?;

    cluster.nodes[leader].kill();
    let kill_times = [now()];
    wait_for_jobs(&mut programs)?;
    new.exchange_values(&cluster.nodes[follower], "failed-over");

    programs.iter_mut().for_each(Program::request_stop);
    programs.iter_mut().try_for_each(|program| finish(program, false, routing, &kill_times))
}

/// Replaces the nodes' files, and checks that both client ports serve only the new certificates.
fn rotate(cluster: &Cluster, old: &Tools, new: &Tools) {
    for node in &cluster.nodes {
        for file in ["pem", "key"].map(|extension| format!("{}.{extension}", node.id)) {
            fs::rename(new.ca.with_file_name(&file), old.ca.with_file_name(&file)).unwrap();
        }
    }
    for node in &cluster.nodes {
        wait_for("the new certificate", || (new.redis_cli(node, "PING") == "PONG").then_some(()));
        assert_says(&new.curl(node, "/status", &[]), "applied_index");
        assert_says(&old.redis_cli(node, "PING"), "certificate verify failed");
        assert_says(&old.curl(node, "/status", &[]), "curl: (60)");
    }
}

/// redis-cli and curl, as the user `default`. They trust one CA and follow redirects.
struct Tools {
    ca: PathBuf,
}

impl Tools {
    /// Creates a CA, and the nodes' certificates beside it.
    fn with_new_ca(dir: &Path) -> Self {
        cli(&["certs", "--out", dir.to_str().unwrap(), "A", "B", "C"]).unwrap();
        Self { ca: dir.join("ca.pem") }
    }

    /// Waits until all nodes accept the password and one leads. Returns its position.
    fn leader(&self, cluster: &Cluster) -> usize {
        wait_for("a leader", || {
            let statuses = cluster.nodes.iter().map(|node| self.curl(node, "/status", &[]));
            let statuses: Vec<Json> =
                statuses.map(|text| serde_json::from_str(&text).ok()).collect::<Option<_>>()?;
            statuses.iter().position(|status| status["role"] == "leader")
        })
    }

    /// Writes a key with each tool, and reads it with the other.
    fn exchange_values(&self, node: &Node, value: &str) {
        assert_eq!(self.redis_cli(node, &format!("SET from-cli {value}")), "OK");
        assert_says(&self.curl(node, "/kv/from-cli", &[]), value);
        let put = ["--request", "PUT", "--data", &format!(r#"{{"value":"{value}"}}"#)];
        assert_says(&self.curl(node, "/kv/from-curl", &put), value);
        assert_eq!(self.redis_cli(node, "GET from-curl"), value);
    }

    fn redis_cli(&self, node: &Node, words: &str) -> String {
        let mut command = Command::new("redis-cli");
        command.args(["-c", "-p", &node.resp.to_string(), "--tls", "--cacert"]).arg(&self.ca);
        output_of(command.env("REDISCLI_AUTH", PASSWORD).args(words.split(' ')))
    }

    fn curl(&self, node: &Node, path: &str, options: &[&str]) -> String {
        let request = |url: &str| {
            let mut command = Command::new("curl");
            command.args(["--silent", "--show-error", "--noproxy", "*", "--cacert"]).arg(&self.ca);
            command.args(["--user", &format!("default:{PASSWORD}")]);
            output_of(command.args(["--write-out", "\n%header{location}"]).args(options).arg(url))
        };
        // A follower names the leader in a 409 response, which curl does not follow by itself.
        let text = request(&format!("https://127.0.0.1:{}{path}", node.http));
        match text.lines().last() {
            Some(location) if location.starts_with("https://") => request(location),
            _ => text,
        }
    }
}

/// Returns a command's standard output, followed by its standard error.
fn output_of(command: &mut Command) -> String {
    let output = run_to_end(command);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned()
}
