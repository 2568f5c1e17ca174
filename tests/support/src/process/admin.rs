//! Operator actions on a process cluster: adding nodes, and running `raftkv` subcommands.

use std::borrow::BorrowMut;
use std::process::Command;

use raftkv_storage::members::{ClusterStatus, MemberStatus};

use super::client::http_get;
use super::{Cluster, DEFAULT_TIMEOUT, Host, Node, Port, program, run_to_end, wait_for};

/// Runs `raftkv ARGS`. Returns its standard output, or its standard error if it fails.
pub fn cli(args: &[&str]) -> Result<String, String> {
    let output = run_to_end(Command::new(program()).args(args));
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Runs a command that must fail with a single error line, and returns that line.
pub fn refusal(command: impl BorrowMut<Command>) -> String {
    let output = run_to_end(command);
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success(), "it should have refused: {error}");
    let lines: Vec<&str> = error.lines().filter(|line| line.starts_with("raftkv: ")).collect();
    assert_eq!(lines.len(), 1, "one line says why: {error}");
    lines[0].to_owned()
}

impl Cluster {
    /// Adds a stopped node with the next id, the cluster's common flags and `extra`, but without
    /// peer lists. Returns its position in `nodes`.
    pub fn add_node(&mut self, host: Host, extra: &[&str]) -> usize {
        let mut node = Node::new(self.nodes.len(), host, self.dir());
        let common = self.common_flags.iter().map(String::as_str);
        node.set_flags(&common.chain(extra.iter().copied()).collect::<Vec<_>>());
        if self.nodes.first().is_some_and(Node::has_default_timeout) {
            node.add_flag(DEFAULT_TIMEOUT);
        }
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    /// Adds a stopped node whose `--join` names the node at `via`.
    pub fn add_joiner(&mut self, via: usize, extra: &[&str]) -> usize {
        let endpoint = self.nodes[via].endpoint();
        self.add_node(Host::default(), &[&["--join", &endpoint], extra].concat())
    }

    /// Starts a node that joins through `via`, and waits until it has joined.
    pub fn join(&mut self, via: usize, extra: &[&str]) -> usize {
        let at = self.add_joiner(via, extra);
        self.nodes[at].start();
        self.nodes[at].wait_until_joined();
        at
    }
}

impl Node {
    /// Returns the URL for `--endpoint` and `--join`.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address(Port::Http))
    }

    /// Runs [`cli`] with this node as the `--endpoint`.
    pub fn cli(&self, args: &[&str]) -> Result<String, String> {
        cli(&[args, &["--endpoint", &self.endpoint()]].concat())
    }

    /// Runs `raftkv cluster ACTION ID`, which must succeed. On a busy machine a running node can
    /// seem to be down, so refusals for that reason are retried.
    pub fn admin(&self, action: &str, id: &str) {
        let what = format!("{action} {id} through {}", self.id);
        wait_for(&what, || match self.cli(&["cluster", action, id]) {
            Ok(_) => Some(()),
            Err(error)
                if ["not caught up", "quorum", "it is behind"]
                    .iter()
                    .any(|it| error.contains(it)) =>
            {
                eprintln!("retrying {what}: {error}");
                None
            }
            Err(error) => panic!("{what} failed: {error}"),
        });
    }

    /// Runs `raftkv force-start` until the node, which must be waiting, takes the request.
    pub fn force_start(&self) {
        let command = ["force-start", "--data-dir", self.data_dir.to_str().unwrap()];
        wait_for(&format!("the forced start of {}", self.id), || cli(&command).ok());
    }

    /// Returns `/cluster/status`, if the node answers.
    pub fn cluster_status(&self) -> Option<ClusterStatus> {
        let (status, body) = http_get(self.address(Port::Http), "/cluster/status").ok()?;
        (status == 200).then(|| serde_json::from_slice(&body).unwrap())
    }

    /// Waits until the node is a healthy voter, or a healthy learner that is to remain one.
    pub fn wait_until_joined(&self) -> MemberStatus {
        wait_for(&format!("{} to be a healthy member", self.id), || {
            let status = self.cluster_status()?;
            let is_settled = status.leader.is_some() && !status.change_in_progress;
            let own = status.members.into_iter().find(|member| member.id == self.id)?;
            (is_settled && own.health == "healthy" && !own.awaits_promotion).then_some(own)
        })
    }
}
