//! The main loop of `raftkv dev`: passes each event to its node's group, and stops all nodes.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::bail;
use raftkv_storage::types::NodeId;
use rustix::process::Signal;
use tokio::sync::mpsc;

use super::announce::{announce, wait_until_ready};
use super::cluster::Cluster;
use super::layout::Layout;
use super::process::{DevEvent, Node};
use super::security::Security;
use super::{DevArgs, preflight};
use crate::invocation::USAGE_EXIT_CODE;
use crate::output::{CodedError, print_line};

/// How long the nodes may take to stop before they are killed.
const STOP_DEADLINE: Duration = Duration::from_secs(10);

pub(super) struct Supervisor<'a> {
    pub(super) args: &'a DevArgs,
    pub(super) layout: Layout,
    pub(super) security: Security,
    /// One for each shard.
    pub(super) groups: Vec<Cluster>,
    /// There is none with shards.
    pub(super) app_port: Option<SocketAddr>,
}

impl Supervisor<'_> {
    /// Runs until Ctrl-C, or until no node is left.
    pub(super) async fn run(mut self, mut events: mpsc::Receiver<DevEvent>) -> anyhow::Result<()> {
        let (args, mut is_announced) = (self.args, false);
        while let Some(event) = events.recv().await {
            match event {
                DevEvent::Line(id, line) => {
                    let group = self.group_of(id);
                    let members =
                        preflight::stored_members(&line).filter(|_| group.defers_new_nodes);
                    if let Some(members) = members {
                        self.stop(&mut events).await;
                        return Err(preflight::other_size(&args.data_dir, members, args.nodes));
                    }
                    group.handle_line(id, &line).await?;
                }
                DevEvent::Exited(id, status) => {
                    self.group_of(id).handle_exit(id, status);
                    if !self.nodes().any(|(_, node)| node.is_running() || node.state.is_killed) {
                        let has_failures = self.groups.iter().any(|group| group.has_failures);
                        if is_announced && self.print_external_nodes() || !has_failures {
                            return Ok(());
                        }
                        let message = "all nodes have exited; see their errors above";
                        if status.code() == Some(USAGE_EXIT_CODE.into()) {
                            bail!(CodedError::usage(message));
                        }
                        bail!(message);
                    }
                }
                DevEvent::Control(id, action, reply) => {
                    let _ = reply.send(self.group_of(id).control(id, action).await);
                }
                DevEvent::Link(ends, is_cut, reply) => {
                    let _ = reply.send(self.group_of(ends[0]).set_cut(ends, is_cut).await);
                }
                DevEvent::Restart => {
                    for group in &mut self.groups {
                        group.restart_stopped().await;
                    }
                }
                DevEvent::SlowStart => self.groups.iter().for_each(Cluster::explain_slow_start),
                DevEvent::Interrupted => break,
            }
            self.groups.iter().for_each(Cluster::publish);
            is_announced = is_announced || self.announce_if_elected();
        }
        let is_clean = self.stop(&mut events).await;
        self.print_external_nodes();
        if !is_clean {
            bail!("some nodes did not stop in time and were killed");
        }
        Ok(())
    }

    fn nodes(&self) -> impl Iterator<Item = (&NodeId, &Node)> {
        self.groups.iter().flat_map(|group| &group.nodes)
    }

    fn group_of(&mut self, id: NodeId) -> &mut Cluster {
        let group = self.groups.iter_mut().find(|group| group.nodes.contains_key(&id));
        group.expect("events name only this process' nodes")
    }

    /// If every group has a leader, spawns the task that prints `ready`, and returns true.
    fn announce_if_elected(&self) -> bool {
        let groups: Option<Vec<_>> = self.groups.iter().map(|it| it.elected.clone()).collect();
        let Some(groups) = groups else { return false };
        let (layout, security) = (self.layout, self.security.clone());
        let (dir, app_port) = (self.args.data_dir.clone(), self.app_port);
        tokio::spawn(async move {
            if layout.shards > 1 {
                wait_until_ready(&groups).await;
                // Only now is restored data known to have this layout.
                layout.record(&dir).unwrap_or_else(|error| print_line(format!("{error:#}")));
            }
            announce(&groups, &security, app_port).await;
        });
        true
    }

    /// Prints the nodes that were restarted manually, and returns whether there are any.
    fn print_external_nodes(&self) -> bool {
        let others = self.nodes().filter(|(_, node)| node.is_external());
        let others: Vec<String> = others.map(|(id, _)| id.to_string()).collect();
        if !others.is_empty() {
            print_line(format_args!("restarted manually and still running: {}", others.join(", ")));
        }
        !others.is_empty()
    }

    /// Stops the nodes gracefully. Kills any that still run after `STOP_DEADLINE` or a second
    /// Ctrl-C. Returns true if none had to be killed.
    async fn stop(&mut self, events: &mut mpsc::Receiver<DevEvent>) -> bool {
        print_line(format_args!("\nstopping"));
        self.groups.iter_mut().flat_map(|it| it.nodes.values_mut()).for_each(Node::stop);
        let stopped = tokio::time::timeout(STOP_DEADLINE, self.wait_until_stopped(events));
        if stopped.await == Ok(true) {
            return true;
        }
        self.nodes().for_each(|(_, node)| node.signal(Signal::KILL));
        while !self.wait_until_stopped(events).await {}
        false
    }

    /// Waits until no node runs any more. Returns false when interrupted.
    async fn wait_until_stopped(&mut self, events: &mut mpsc::Receiver<DevEvent>) -> bool {
        while self.nodes().any(|(_, node)| node.is_running()) {
            match events.recv().await {
                Some(DevEvent::Exited(id, status)) => {
                    if let Some(node) = self.group_of(id).nodes.get_mut(&id) {
                        node.note_exit();
                    }
                    print_line(format_args!("node {id} stopped ({status})"));
                }
                Some(DevEvent::Interrupted) => return false,
                Some(
                    DevEvent::Line(..)
                    | DevEvent::Control(..)
                    | DevEvent::Link(..)
                    | DevEvent::Restart
                    | DevEvent::SlowStart,
                ) => {}
                None => return true,
            }
        }
        true
    }
}
