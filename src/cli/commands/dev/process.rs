//! One node of `raftkv dev`: its child process, and the faults that the playground injects.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};

use anyhow::Context;
use raftkv_node::console::dev_control::{CONSOLE, CUT, ISOLATE, RECONNECT, RECORD};
use raftkv_storage::types::NodeId;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin, Command};
use tokio::sync::{mpsc, oneshot};

use super::preflight::Data;
use super::recording::Recording;
use super::security::Security;
use crate::restart::own_program;

/// Variables that the child processes must not inherit: they describe a single node, are meant for
/// the tools, or are passed on in another form.
const NODE_VARIABLES: &str = "RAFTKV_CONFIG RAFTKV_JOIN RAFTKV_LEARNER RAFTKV_ADVERTISE_HOST \
    RAFTKV_TLS_CERT_FILE RAFTKV_TLS_KEY_FILE RAFTKV_TLS_CA_CERT_FILE RAFTKV_TLS_AUTH_CLIENTS \
    RAFTKV_TLS_MODE RAFTKV_REQUIREPASS RAFTKV_REQUIREPASS_FILE RAFTKV_SHARDS RAFTKV_SHARD \
    RAFTKV_SHARD_PEERS";

/// An event for the main loop of `raftkv dev`.
pub(super) enum DevEvent {
    Line(NodeId, String),
    Exited(NodeId, ExitStatus),
    /// The reply is the reason for a refusal, if any.
    Control(NodeId, Action, oneshot::Sender<Result<(), String>>),
    /// Cuts a link if the flag is set, or else restores it.
    Link([NodeId; 2], bool, oneshot::Sender<Result<(), String>>),
    /// Starts all stopped nodes again.
    Restart,
    Interrupted,
    SlowStart,
}

/// A control of the playground.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    Kill,
    Restart,
    Pause,
    Resume,
    Isolate,
    Reconnect,
}

/// The settings with which every node of a group is started.
pub(super) struct Launcher {
    pub(super) security: Security,
    pub(super) console_url: String,
    pub(super) events: mpsc::Sender<DevEvent>,
    pub(super) recording: Recording,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ProcessState {
    pub(super) pid: Option<u32>,
    pub(super) is_paused: bool,
    /// Set once the node has confirmed it.
    pub(super) is_isolated: bool,
    /// Whether the playground has killed the node, and may restart it.
    pub(super) is_killed: bool,
}

pub(super) struct Node {
    pub(super) flags: Vec<String>,
    pub(super) data_dir: PathBuf,
    /// RESP, HTTP and gRPC.
    pub(super) addresses: [String; 3],
    pub(super) sentinel_port: Option<u16>,
    /// As it was before the first start.
    pub(super) data: Data,
    pub(super) role: String,
    pub(super) is_removed: bool,
    pub(super) state: ProcessState,
    /// The peers whose links are cut. A restart does not restore them.
    pub(super) cut: BTreeSet<NodeId>,
    /// The node stops when this is closed, also if this process is killed.
    stdin: Option<ChildStdin>,
}

impl Node {
    pub(super) fn new(
        flags: Vec<String>,
        addresses: [String; 3],
        sentinel_port: Option<u16>,
        data_dir: PathBuf,
    ) -> Self {
        let (role, state) = ("waiting".to_owned(), ProcessState::default());
        Self {
            flags,
            addresses,
            sentinel_port,
            data: Data::of(&data_dir),
            data_dir,
            role,
            is_removed: false,
            state,
            cut: BTreeSet::new(),
            stdin: None,
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.state.pid.is_some()
    }

    /// Returns whether the node has been started, and has ended since.
    pub(super) fn has_exited(&self) -> bool {
        self.stdin.is_some() && !self.is_running()
    }

    /// Returns whether the node was restarted outside this process.
    pub(super) fn is_external(&self) -> bool {
        !self.is_running()
            && !self.is_removed
            && std::net::TcpStream::connect(&self.addresses[0]).is_ok()
    }

    pub(super) async fn start(&mut self, id: NodeId, launcher: &Launcher) -> anyhow::Result<()> {
        let mut command = Command::from(own_program());
        for name in NODE_VARIABLES.split(' ') {
            command.env_remove(name);
        }
        launcher.security.pass_password(&mut command);
        let mut child = command
            .arg("serve")
            .args(&self.flags)
            .args(["--log-format", "json", "--log", "info", "--stop-on-stdin-end"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // Ctrl-C must reach only this process, which then stops the nodes cleanly.
            .process_group(0)
            .spawn()
            .with_context(|| format!("cannot start node {id}"))?;
        self.state = ProcessState { pid: child.id(), ..ProcessState::default() };
        (self.stdin, self.role) = (child.stdin.take(), "starting".to_owned());
        let stderr = child.stderr.take().context("cannot read the node's standard error")?;
        let stdout = child.stdout.take().context("cannot read the node's standard output")?;
        tokio::spawn(launcher.recording.clone().follow(stdout));
        tokio::spawn(follow(id, child, stderr, launcher.events.clone()));
        self.send_settings(launcher).await;
        Ok(())
    }

    /// Sends the playground's settings, which a node forgets when it restarts itself.
    pub(super) async fn send_settings(&mut self, launcher: &Launcher) {
        self.send(&format!("{CONSOLE}{}", launcher.console_url)).await;
        self.send(RECORD).await;
        self.send_cut().await;
        if self.state.is_isolated {
            self.send(ISOLATE).await;
        }
    }

    /// Begins an action, or returns the reason why it is not possible.
    pub(super) async fn control(
        &mut self,
        id: NodeId,
        action: Action,
        launcher: &Launcher,
    ) -> Result<(), String> {
        let refuse = |reason| Err(format!("node {id} {reason}"));
        match action {
            _ if self.is_removed => return refuse("was removed from the cluster"),
            _ if self.is_external() => return refuse("was restarted outside of raftkv dev"),
            Action::Restart if self.is_running() => return refuse("is running; kill it first"),
            Action::Restart => {
                return self.start(id, launcher).await.map_err(|it| format!("{it:#}"));
            }
            _ if !self.is_running() => return refuse("is not running"),
            Action::Kill => {
                self.state.is_killed = true;
                self.signal(Signal::KILL);
            }
            Action::Pause => self.set_paused(true),
            Action::Resume => {
                self.set_paused(false);
                self.send_cut().await;
            }
            // It would not read its input, and a full pipe would block this process.
            _ if self.state.is_paused => return refuse("is paused; resume it first"),
            Action::Isolate => self.send(ISOLATE).await,
            Action::Reconnect => self.send(RECONNECT).await,
        }
        Ok(())
    }

    /// Cuts or restores this end of a link. A stopped or paused node is told when it runs again.
    pub(super) async fn set_cut(&mut self, peer: NodeId, is_cut: bool) {
        let has_changed = if is_cut { self.cut.insert(peer) } else { self.cut.remove(&peer) };
        if has_changed && self.is_running() && !self.state.is_paused {
            self.send_cut().await;
        }
    }

    async fn send_cut(&mut self) {
        let peers = self.cut.iter().map(NodeId::as_str).collect::<Vec<_>>().join(" ");
        self.send(&format!("{CUT}{peers}")).await;
    }

    /// Begins a clean stop. Unlike SIGTERM, it does not transfer leadership or redirect clients.
    pub(super) fn stop(&mut self) {
        self.stdin = None;
        self.set_paused(false);
    }

    pub(super) fn note_exit(&mut self) {
        self.state = ProcessState { is_killed: self.state.is_killed, ..ProcessState::default() };
    }

    pub(super) fn signal(&self, signal: Signal) {
        let pid = self.state.pid.and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        if let Some(pid) = pid {
            // The process may have just exited.
            let _ = kill_process(pid, signal);
        }
    }

    fn set_paused(&mut self, is_paused: bool) {
        self.state.is_paused = is_paused;
        self.signal(if is_paused { Signal::STOP } else { Signal::CONT });
    }

    async fn send(&mut self, line: &str) {
        if let Some(stdin) = &mut self.stdin {
            // An error means that the process has exited, which `follow` reports.
            let _ = stdin.write_all(format!("{line}\n").as_bytes()).await;
        }
    }
}

/// Passes on a node's log lines, and then its exit status.
async fn follow(id: NodeId, mut child: Child, stderr: ChildStderr, events: mpsc::Sender<DevEvent>) {
    let mut lines = BufReader::new(stderr).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        if events.send(DevEvent::Line(id, line)).await.is_err() {
            return;
        }
    }
    if let Ok(status) = child.wait().await {
        let _ = events.send(DevEvent::Exited(id, status)).await;
    }
}
