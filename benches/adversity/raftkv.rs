//! Three raftkv nodes in forward mode, with Sentinel ports and otherwise default settings.

use std::process::Command;

use raftkv_test_support::process::client::{Address, Resp, Value};
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, End, FORWARD, Host, Node, Port};
use rustix::process::Signal;

use super::client::Addresses;
use super::machines::Machines;
use super::phases::{STEP_TIMEOUT, Servers, poll};
use crate::common::Fallible;
use crate::common::machine::output_of;

/// The exit code of a Rust program after a panic.
const PANIC_CODE: i32 = 101;

pub(crate) struct Raftkv {
    pub(crate) cluster: Cluster,
    addresses: Addresses,
    /// The first crash, which a later restart must not hide.
    crash: Option<String>,
}

impl Raftkv {
    pub(crate) fn launch(machines: &Machines) -> Fallible<Self> {
        let hosts = machines.disks.iter().map(|disk| disk.launcher.clone());
        let hosts = hosts.map(|enter| Host { enter, ..Host::default() }).collect();
        let mut cluster = Cluster::on(hosts, tempfile::tempdir()?);
        let direct: Vec<_> = cluster.nodes.iter().map(Node::addresses).collect();
        // The harness would choose smaller segments than the default.
        let flags =
            ["--wal-segment-bytes", "67108864", DEFAULT_TIMEOUT, FORWARD, "--stop-on-stdin-end"];
        cluster.connect(&flags, |from, to, port| match from {
            End::Node(from) => machines.links[from][to].route(direct[to][port as usize]),
            End::Clients => direct[to][port as usize],
        });
        let addresses = Addresses {
            servers: std::array::from_fn(|at| cluster.nodes[at].address(Port::Resp)),
            sentinels: std::array::from_fn(|at| cluster.nodes[at].add_sentinel().address()),
        };
        cluster.start_all();
        Ok(Self { cluster, addresses, crash: None })
    }

    pub(crate) fn transfer_leadership(&self, to: usize) -> Fallible<()> {
        let node = &self.cluster.nodes[to];
        if node.leads() { Ok(()) } else { run_cli(node, &["cluster", "transfer-leader", &node.id]) }
    }

    /// Keeps the data and the logs, and adds their directory to an error.
    pub(crate) fn keep_on_error<T>(&mut self, result: Fallible<T>) -> Fallible<T> {
        result.map_err(|error| format!("{error}; see {}", self.cluster.keep().display()).into())
    }

    /// Notes whether a node has ended by itself.
    fn look_for_crash(&mut self, at: usize) {
        let node = &mut self.cluster.nodes[at];
        if let Some(status) = node.ended() {
            self.crash.get_or_insert(format!("node {} has crashed: {status}", node.id));
        }
    }
}

/// Runs a subcommand against a node. Unlike the harness, it does not panic after a timeout.
fn run_cli(node: &Node, args: &[&str]) -> Fallible<()> {
    let mut command = Command::new("timeout");
    command.arg(STEP_TIMEOUT.as_secs().to_string()).arg(&node.program).args(args);
    output_of(command.args(["--endpoint", &node.endpoint()])).map(drop)
}

impl Servers for Raftkv {
    fn addresses(&self) -> Addresses {
        self.addresses
    }

    fn pid(&self, at: usize) -> u32 {
        self.cluster.nodes[at].pid()
    }

    fn leader(&self) -> Option<usize> {
        self.cluster.nodes.iter().position(Node::leads)
    }

    fn is_healthy(&self) -> bool {
        let statuses: Option<Vec<_>> = self.cluster.nodes.iter().map(Node::status).collect();
        statuses.is_some_and(|all| {
            all.iter().all(|status| status["ready"] == true && status["term"] == all[0]["term"])
        })
    }

    fn check_processes(&mut self) -> Fallible<()> {
        (0..self.cluster.nodes.len()).for_each(|at| self.look_for_crash(at));
        self.crash.clone().map_or(Ok(()), |crash| Err(crash.into()))
    }

    fn snapshot(&self, at: usize) -> Fallible<()> {
        match Resp::connect_within(self.addresses.servers[at], STEP_TIMEOUT)?.call(&["SAVE"])? {
            Value::Error(error) => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn back_up(&self, at: usize) -> Fallible<()> {
        let file = self.cluster.dir().join("backup");
        run_cli(&self.cluster.nodes[at], &["backup", &file.to_string_lossy()])
    }

    /// A leader transfers leadership by itself at SIGTERM.
    fn stop(&mut self, at: usize) -> Fallible<()> {
        self.look_for_crash(at);
        let node = &mut self.cluster.nodes[at];
        if node.ended().is_none() {
            node.signal(Signal::TERM);
        }
        let status = poll("a node to shut down", || node.ended());
        node.kill_if_running();
        let status = status?;
        let text = format!("node {} has shut down with {status}", node.id);
        if matches!(status.code(), None | Some(PANIC_CODE)) {
            self.crash.get_or_insert(text.clone());
        }
        if status.success() { Ok(()) } else { Err(text.into()) }
    }

    fn kill(&mut self, at: usize) {
        self.look_for_crash(at);
        self.cluster.nodes[at].kill_if_running();
    }

    fn wipe(&mut self, at: usize) -> Fallible<()> {
        self.kill(at);
        Ok(std::fs::remove_dir_all(&self.cluster.nodes[at].data_dir)?)
    }

    fn start(&mut self, at: usize) -> Fallible<()> {
        self.cluster.nodes[at].start();
        Ok(())
    }
}
