//! Runs the shell blocks of the pages in `docs/operate` in order, and checks the outcome of each
//! section.
//!
//! The commands run as written, except that free ports replace the default ones. Commands for
//! a server run against the files of a rehearsal, with a shell function in place of `systemctl`.

use std::collections::VecDeque;
use std::net::SocketAddr;

use raftkv_storage::members::{ClusterStatus, MemberStatus};
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{http, http_get};
use raftkv_test_support::process::{Permit, assert_says, free_port, wait_for};
use serde_json::{Value as Json, json};

use crate::shell::{Bash, blocks};

const MEMBERS: &str = include_str!("../../docs/operate/members.md");
const UPGRADES: &str = include_str!("../../docs/operate/upgrades.md");
const SET_UP: &str = include_str!("../../docs/operate/cluster.md");
const SECURITY: &str = include_str!("../../docs/operate/security.md");
const BACKUP: &str = include_str!("../../docs/operate/backup.md");
const DISASTERS: &str = include_str!("../../docs/operate/disasters.md");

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

#[test]
#[ignore = "long"]
fn membership_page_works_as_written() {
    let mut shell = Shell::start(MEMBERS);
    let original = shell.run("Start a practice cluster").assert_members("A1 B2 C3");
    shell.put("kept");
    for (title, members) in [
        ("Add a node", "A1 B2 C3 D4"),
        ("Add a read replica", "A1 B2 C3 D4 E5*"),
        ("Remove a node", "A1 B2 C3"),
        ("Replace a live node", "A1 B2 F6"),
        ("Replace a dead node", "A1 F6 G7"),
        ("Move a node", "A1 F6 G8"),
    ] {
        assert_eq!(shell.run(title).assert_members(members), original);
        assert_eq!(shell.request("GET", "")["value"], "kept");
    }
    assert!(shell.remaining.is_empty(), "untested sections: {:?}", shell.remaining);
}

/// Starts or stops the node `$server` of a rehearsal.
const SYSTEMCTL: &str = r#"systemctl() {
  if [ $1 = start ]; then
    raftkv serve --config demo/$server/raftkv.toml 2>> demo/$server/log &
  else
    for pid in $(jobs -p); do
      if [[ $(ps -ww -o args= -p $pid) = *demo/$server/* ]]; then kill $pid; wait $pid; fi
    done
  fi
}"#;

/// Returns the first of four consecutive free ports, one for each node of a rehearsal.
fn consecutive_ports() -> u16 {
    loop {
        let ports = [(); 4].map(|()| free_port());
        if ports.windows(2).all(|pair| pair[1] == pair[0] + 1) {
            return ports[0];
        }
    }
}

/// The operator's shell for the pages that use `raftkv init --local`.
struct Rehearsal {
    bash: Bash,
    /// Texts of the pages, and what takes their place so that the nodes use free ports.
    replacements: Vec<(String, String)>,
    _permit: Permit,
}

impl Rehearsal {
    fn start() -> Self {
        let permit = Permit::shared();
        let [resp, http, grpc] = [(); 3].map(|()| consecutive_ports());
        let mut replacements = Vec::new();
        let trial = [7101, 8101, 9101].map(|port| (port, free_port()));
        for (port, free) in [(7001, resp), (7002, resp + 1)].into_iter().chain(trial) {
            let pair = |before| (format!("{before}{port}"), format!("{before}{free}"));
            replacements.extend([' ', ':'].map(pair));
        }
        let ports = format!("--local --resp-port {resp} --http-port {http} --grpc-port {grpc}");
        replacements.push(("--local".to_owned(), ports));
        let proxy = free_port().to_string();
        replacements.push(("-p 6379".to_owned(), format!("-p {proxy}")));
        let mut bash = Bash::start(&[
            ("RAFTKV_ELECTION_TIMEOUT_MS", "2000".into()),
            ("RAFTKV_PROXY_LISTEN", proxy),
            ("RAFTKV_PROXY_HTTP_LISTEN", free_port().to_string()),
        ]);
        bash.run(SYSTEMCTL);
        Self { bash, replacements, _permit: permit }
    }

    fn run(&mut self, commands: &str) -> String {
        let replace = |text: String, (from, to): &(String, String)| text.replace(from, to);
        self.bash.run(&self.replacements.iter().fold(commands.to_owned(), replace))
    }

    /// Runs the shell blocks of a page's next section, which must have this title.
    fn follow(&mut self, page: &mut VecDeque<(String, String)>, title: &str) -> String {
        self.run(&next_section(page, title))
    }

    /// Runs each line of a server's commands for all these nodes, before it runs the next line.
    fn on_servers(&mut self, ids: &[&str], commands: &str) -> String {
        let mut output = String::new();
        for line in commands.lines() {
            for id in ids {
                let dir = format!("demo/{id}");
                let line = line.replace("/etc/raftkv", &dir).replace("/var/lib/raftkv", &dir);
                output += &self.run(&format!("server={id}; {line}"));
            }
        }
        output
    }

    fn redis(&mut self, words: &str) -> String {
        let client = "redis-cli --tls --cacert demo/certs/ca.pem -p 7001";
        self.run(&format!("{client} {words}")).trim().to_owned()
    }

    /// Waits for a healthy cluster of this size, and returns its status.
    fn await_members(&mut self, count: usize) -> String {
        let check = "if raftkv cluster status --check --config demo/admin.toml; then echo ok; fi";
        wait_for("a healthy cluster", || {
            let status = self.run(check);
            (status.ends_with("ok\n") && status.matches(" yes ").count() == count).then_some(status)
        })
    }
}

#[needs("slow-tests")]
#[test]
fn upgrade_page_works_on_its_own() {
    let (mut shell, mut page) = (Rehearsal::start(), runbooks(UPGRADES));
    shell.follow(&mut page, "Replace the binaries");
    assert_says(&shell.follow(&mut page, "Raise the feature level"), "feature level");
    assert!(page.is_empty(), "untested sections: {page:?}");
}

fn next_section(page: &mut VecDeque<(String, String)>, title: &str) -> String {
    let (next, commands) = page.pop_front().unwrap();
    assert_eq!(next, title);
    commands
}

#[test]
#[ignore = "long"]
fn set_up_security_and_backup_pages_work_in_reading_order_with_tls() {
    let (mut shell, mut page) = (Rehearsal::start(), runbooks(SET_UP));
    assert_says(&shell.follow(&mut page, "Set up three servers"), "ssh -t 10.0.0.3 ");
    // The addresses are not this machine's, so the printed commands do not run here.
    let spans = SET_UP.split('`').filter(|span| span.contains(" --out prod --"));
    spans.for_each(|command| assert_says(&shell.run(command), "raftkv cluster "));

    shell.follow(&mut page, "Rehearse on one machine");
    assert_says(&shell.follow(&mut page, "Check the cluster"), "Serving. No action is needed.");
    assert_eq!(shell.follow(&mut page, "Connect"), "OK\nhello\n");
    shell.follow(&mut page, "Change the cluster later");
    shell.await_members(4);

    for rule in SECURITY.lines().filter(|line| line.starts_with("ACL SETUSER app ")) {
        assert_eq!(shell.redis(&format!("<<< '{rule}'")), "OK");
    }
    assert_says(&shell.redis("--user app --pass PASSWORD INFO server"), "redis_version");
    assert_says(&shell.redis("--user app --pass PASSWORD SET config:mode fast"), "NOPERM");
    shell.run("unset REDISCLI_AUTH");
    assert_says(&shell.redis("GET greeting"), "NOAUTH");
    shell.follow(&mut page, "End the rehearsal");
    assert!(page.is_empty(), "untested sections: {page:?}");

    page = runbooks(BACKUP);
    shell.follow(&mut page, "# Back up and restore");
    assert_says(&shell.follow(&mut page, "Take a backup"), "encrypted");
    assert_eq!(shell.redis("SET greeting later"), "OK");
    assert!(shell.follow(&mut page, "Test a backup").ends_with("hello\n"));
    assert_eq!(shell.redis("GET greeting"), "later");
    // The test of the disaster page runs these commands.
    assert!(DISASTERS.contains(&next_section(&mut page, "Restore")));
    let restored = shell.follow(&mut page, "Rehearse the restore");
    assert_says(&restored, "timeline: replacement of its parent");
    assert!(restored.ends_with("hello\n"), "{restored}");
    shell.follow(&mut page, "End the rehearsal");
    assert!(page.is_empty(), "untested sections: {page:?}");
}

/// Starts the rehearsal of the backup page, and returns the disaster page's blocks.
fn prepare_disaster() -> (Rehearsal, [&'static str; 6]) {
    let mut shell = Rehearsal::start();
    shell.follow(&mut runbooks(BACKUP), "# Back up and restore");
    let blocks = Vec::from_iter(blocks(DISASTERS).map(|(commands, _)| commands));
    (shell, blocks.try_into().unwrap())
}

#[test]
#[ignore = "long"]
fn disaster_page_recovers_a_survivor_with_tls() {
    let (mut shell, [status, compare, recover, move_aside, start, _]) = prepare_disaster();
    assert_says(&shell.on_servers(&["C"], status), "Serving");
    assert_eq!(shell.redis("-p 7002 GET greeting"), "hello");
    // A loses its disk. C counts as the survivor with the shorter log.
    shell.on_servers(&["A"], "systemctl stop raftkv\nrm -r /var/lib/raftkv/data");
    let logs = shell.on_servers(&["B", "C"], compare);
    assert_says(&logs, "last term");
    assert_says(&logs, "last index");
    shell.on_servers(&["B"], recover);
    shell.on_servers(&["C"], move_aside);
    shell.on_servers(&["A", "B", "C"], start);
    assert_says(&shell.await_members(3), "timeline: replacement of its parent");
    assert_eq!(shell.redis("GET greeting"), "hello");
}

#[test]
#[ignore = "long"]
fn disaster_page_restores_the_newest_backup_of_three_servers_with_tls() {
    let (mut shell, [.., restore]) = prepare_disaster();
    shell.run("for id in A B C; do until ls demo/$id/backups/*.backup; do sleep 0.1; done; done");
    assert_eq!(shell.redis("SET greeting newest"), "OK");
    shell.run("raftkv backup demo/B/backups/ --config demo/admin.toml");
    assert_eq!(shell.redis("SET greeting lost"), "OK");
    assert_eq!(restore.lines().count(), 3);
    shell.on_servers(&["A", "B", "C"], restore);
    assert_says(&shell.await_members(3), "timeline: replacement of its parent");
    assert_eq!(shell.redis("GET greeting"), "newest");
    shell.run("for id in A B C; do ls -d demo/$id/data/superseded-*; done");
}

#[test]
fn disaster_page_has_at_most_a_thousand_words() {
    assert!(DISASTERS.split_whitespace().count() <= 1_000);
}
