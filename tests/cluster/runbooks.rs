//! Runs the shell blocks of the pages in `docs/operate` in order, and checks the outcome of each
//! section.
//!
//! The commands run as written, except that free ports replace the default ones.

use std::collections::VecDeque;
use std::net::SocketAddr;

use raftkv_storage::members::{ClusterStatus, MemberStatus};
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{http, http_get};
use raftkv_test_support::process::{Permit, free_port, wait_for};
use serde_json::{Value as Json, json};

use crate::shell::{Bash, blocks};

const PAGES: &str = concat!(
    include_str!("../../docs/operate/members.md"),
    include_str!("../../docs/operate/upgrades.md"),
    include_str!("../../docs/operate/backup.md"),
    include_str!("../../docs/operate/disasters.md"),
);

/// Returns the title and the commands of each section that has shell blocks.
fn runbooks(page: &str) -> VecDeque<(String, String)> {
    let parse = |section: &str| {
        let blocks = section.split("```sh\n").skip(1);
        let commands: String = blocks.map(|block| block.split_once("```").unwrap().0).collect();
        (!commands.is_empty()).then(|| (section.lines().next().unwrap().to_owned(), commands))
    };
    page.split("\n## ").filter_map(parse).collect()
}

/// The operator's shell, whose background jobs are the nodes.
pub(crate) struct Shell {
    pub(crate) bash: Bash,
    pub(crate) remaining: VecDeque<(String, String)>,
    http_port: u16,
    _permit: Permit,
}

impl Shell {
    pub(crate) fn start(page: &str) -> Self {
        let permit = Permit::shared();
        let [grpc_port, http_port, resp_port] = [free_port(), free_port(), free_port()];
        let page = page.replace(":9001", &format!(":{grpc_port}"));
        let page = page.replace(":8001", &format!(":{http_port}"));
        let bash = Bash::start(&[
            ("RAFTKV_GRPC_PORT", grpc_port.to_string()),
            ("RAFTKV_HTTP_PORT", http_port.to_string()),
            ("RAFTKV_RESP_PORT", resp_port.to_string()),
        ]);
        Self { bash, remaining: runbooks(&page), http_port, _permit: permit }
    }

    /// Runs the next section, which must have this title. Every command must succeed.
    pub(crate) fn run(&mut self, title: &str) -> &Self {
        let (next, commands) = self.remaining.pop_front().unwrap();
        assert_eq!(next, title);
        self.bash.run(&commands);
        self
    }

    /// Returns the HTTP addresses of the hosts that the page uses.
    fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        (1..=8).map(|host| ([127, 0, 0, host], self.http_port).into())
    }

    /// Waits until exactly these members run and are healthy, and returns the cluster id. Each is
    /// given as its id, the last digit of its host, and `*` for a learner.
    pub(crate) fn assert_members(&self, expected: &str) -> String {
        let describe = |member: &MemberStatus| {
            let host = member.addresses.grpc.strip_prefix("127.0.0.")?.split(':').next()?;
            let role = if member.voter { "" } else { "*" };
            let is_settled = member.health == "healthy" && !member.awaits_promotion;
            is_settled.then(|| format!("{}{host}{role}", member.id))
        };
        wait_for(&format!("the members {expected}"), || {
            let running: Vec<_> =
                self.addresses().filter_map(|at| http_get(at, "/cluster/status").ok()).collect();
            let status: ClusterStatus = serde_json::from_slice(&running.first()?.1).ok()?;
            let members: Vec<_> = status.members.iter().map(describe).collect::<Option<_>>()?;
            let is_replicated = status.members.iter().all(|member| member.lag == Some(0));
            let matches = members.join(" ") == expected && running.len() == members.len();
            status.cluster.filter(|_| matches && is_replicated && !status.change_in_progress)
        })
    }

    /// Sends a request for the test key to each host until one serves it.
    pub(crate) fn request(&self, method: &str, body: &str) -> Json {
        let send = |at| http(at, method, "/kv/key", body.as_bytes()).ok();
        let served = || self.addresses().filter_map(send).find(|(status, _)| *status == 200);
        serde_json::from_slice(&wait_for("the test key", served).1).unwrap()
    }

    /// Writes the test key, and returns its version.
    pub(crate) fn put(&self, value: &str) -> u64 {
        self.request("PUT", &json!({"value": value}).to_string())["version"].as_u64().unwrap()
    }
}

#[needs("curl")]
#[test]
fn runbooks_work_as_written() {
    let mut shell = Shell::start(PAGES);
    let original = shell.run("Start a practice cluster").assert_members("A1 B2 C3");
    shell.put("before the backup");
    for (title, members) in [
        ("Add a node", "A1 B2 C3 D4"),
        ("Add a read replica", "A1 B2 C3 D4 E5*"),
        ("Remove a node", "A1 B2 C3"),
        ("Replace a live node", "A1 B2 F6"),
        ("Replace a dead node", "A1 F6 G7"),
        ("Move a node", "A1 F6 G8"),
        ("Replace the binaries", "A1 F6 G8"),
        ("Raise the feature level", "A1 F6 G8"),
        ("Take a backup", "A1 F6 G8"),
        ("Schedule backups", "A1 F6 G8"),
    ] {
        assert_eq!(shell.run(title).assert_members(members), original);
        assert_eq!(shell.request("GET", "")["value"], "before the backup");
    }
    assert!(shell.bash.dir.path().join("backups").is_dir());
    let lost_version = shell.put("after the backup");

    shell.run("Restore");
    assert_eq!(shell.request("GET", "")["value"], "before the backup");
    let restored_version = shell.put("after the restore");
    assert!(restored_version > lost_version);
    let restored = shell.assert_members("A1 B2 C3");
    assert_ne!(restored, original);

    assert_ne!(shell.run("Quorum lost").assert_members("C3 D4 E5"), restored);
    assert_eq!(shell.request("GET", "")["value"], "after the restore");
    assert!(shell.put("after the recovery") > restored_version);

    shell.run("Stop the practice cluster");
    assert!(shell.addresses().all(|at| http_get(at, "/livez").is_err()));
    assert!(shell.remaining.is_empty(), "untested sections: {:?}", shell.remaining);
}

#[needs("curl", "openssl", "redis-cli")]
#[test]
fn rehearsal_ends_with_a_secured_cluster_and_a_restored_backup() {
    let _permit = Permit::shared();
    let mut page = include_str!("../../docs/operate/cluster.md").to_owned();
    for port in [7001, 8001, 9001, 7101, 8101, 9101] {
        let free = free_port();
        for before in [' ', ':'] {
            page = page.replace(&format!("{before}{port}"), &format!("{before}{free}"));
        }
    }
    let mut bash = Bash::start(&[("RAFTKV_ELECTION_TIMEOUT_MS", "2000".into())]);
    let rehearsal = blocks(&page).filter(|(commands, _)| !commands.contains("systemctl"));
    let output: String = rehearsal.map(|(commands, _)| bash.run(commands)).collect();
    assert_eq!(output.matches("hello\n").count(), 2, "{output}");
    let read = page.lines().find(|line| line.ends_with("GET greeting")).unwrap();
    assert!(bash.run(&format!("unset REDISCLI_AUTH; {read} || true")).contains("NOAUTH"));
    bash.run("until ls A/backups/* B/backups/* C/backups/*; do sleep 0.1; done");
}
