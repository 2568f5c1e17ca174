//! Process harness: clusters of the real `raftkv` binary, by default on loopback.
//!
//! Every wait has a timeout. Dropping a cluster kills its nodes by process id.

mod admin;
pub mod client;
pub mod codec;
pub mod events;
pub mod generator;
pub mod load;
mod permit;
mod ports;
mod probes;
pub mod proxy;
pub mod redis;
pub mod relay;
mod scratch;
pub mod seaweed;
pub mod sharded;
pub mod shim;
pub mod sites;
mod wait;

use std::borrow::BorrowMut;
use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use client::{Resp, Value, http_get};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde_json::Value as Json;
use shim::Shim;

pub use admin::{cli, refusal};
pub use permit::Permit;
pub use ports::free_port;
pub use wait::{wait_for, wait_until, wait_within};

/// Timeout for any single wait, long enough for a machine that is busy with other tests.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The long election timeout, which a node gets unless its test chooses a timeout. With the
/// product's default, a leader that gets no CPU for half a second is replaced.
pub const ONE_LEADER: &str = "--election-timeout-ms=2000";

/// Among a node's flags, this marker selects the product's default election timeout. It is for
/// tests that are about timing, or that wait for timeouts to expire. The program never sees it.
///
/// A node keeps the marker when its flags are replaced, and added nodes inherit it from the first.
pub const DEFAULT_TIMEOUT: &str = "(default election timeout)";

/// The flag with which any node serves any request.
pub const FORWARD: &str = "--routing=forward";

/// The variable of `--allow-unlisted-voters`. A node gets it unless its host's variables set it.
pub const ALLOW_UNLISTED_VOTERS: &str = "RAFTKV_ALLOW_UNLISTED_VOTERS";

#[track_caller]
pub fn assert_says(text: &str, expected: &str) {
    assert!(text.contains(expected), "expected {expected:?} in {text:?}");
}

/// Returns the path of the binary under test: `RAFTKV_PROGRAM`, or else the one cargo has built.
pub fn program() -> String {
    let named = std::env::var("RAFTKV_PROGRAM").or_else(|_| std::env::var("CARGO_BIN_EXE_raftkv"));
    named.unwrap_or_else(|_| built_program("raftkv"))
}

/// Returns the path of a program of this workspace, also if the test was started without cargo.
pub fn built_program(name: &str) -> String {
    // A test is in `target/PROFILE/build/PACKAGE/HASH/out`.
    let test = std::env::current_exe().unwrap();
    let build = test.ancestors().find(|dir| dir.ends_with("build")).unwrap();
    let path = build.with_file_name(name);
    assert!(path.exists(), "{} is missing; build the tests with --workspace", path.display());
    path.to_str().unwrap().to_owned()
}

/// The environment variable that enables the faults of [`planted_program`].
pub const PLANT_FAULTS: &str = "PLANT_FAULTS";

/// Returns the path of a variant of [`program`] in which tests can make commands panic or abort.
pub fn planted_program() -> String {
    built_program("planted")
}

/// A child process that is killed on drop.
#[derive(Debug)]
pub struct Process(pub Child);

impl Process {
    pub fn spawn(command: &mut Command) -> Self {
        Self(command.spawn().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}")))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The network address and the environment in which a node runs.
#[derive(Clone, Debug)]
pub struct Host {
    pub address: Ipv4Addr,
    /// A command prefix with which the program is started, such as `ip netns exec NAME`.
    pub enter: Vec<String>,
    /// Environment variables in addition to those of the test.
    pub variables: Vec<(String, String)>,
}

impl Default for Host {
    fn default() -> Self {
        Self { address: Ipv4Addr::LOCALHOST, enter: Vec::new(), variables: Vec::new() }
    }
}

/// One end of a link: a node, by its index, or all clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    Node(usize),
    Clients,
}

/// One of a node's listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    Grpc,
    Http,
    Resp,
}

/// One node: its flags, and its process while it runs.
#[derive(Debug)]
pub struct Node {
    pub id: String,
    pub program: String,
    pub host: Host,
    pub grpc: u16,
    pub http: u16,
    pub resp: u16,
    pub data_dir: PathBuf,
    /// The file that receives its standard error.
    log: PathBuf,
    /// The length of that file when the current process started.
    log_before: usize,
    flags: Vec<String>,
    child: Option<Child>,
}

/// A cluster in a directory of its own.
#[derive(Debug)]
pub struct Cluster {
    pub nodes: Vec<Node>,
    /// The flags that every node gets, including those added later.
    common_flags: Vec<String>,
    dir: tempfile::TempDir,
    /// Dropped last, when the nodes are gone.
    _permit: Permit,
}

impl Cluster {
    /// Starts `size` nodes with small log segments and `extra` flags.
    pub fn start(size: usize, extra: &[&str]) -> Self {
        let mut cluster = Self::stopped(size, extra);
        cluster.start_all();
        cluster
    }

    /// Starts a cluster, and waits until it has settled.
    pub fn ready(size: usize, extra: &[&str]) -> Self {
        let cluster = Self::start(size, extra);
        cluster.settle();
        cluster
    }

    /// As [`Cluster::start`], but no node runs yet, so that each can be given flags of its own.
    pub fn stopped(size: usize, extra: &[&str]) -> Self {
        Self::stopped_in(scratch::directory(), size, extra)
    }

    /// As [`Cluster::stopped`], but always in the system's temporary directory.
    pub fn stopped_on_disk(size: usize, extra: &[&str]) -> Self {
        Self::stopped_in(tempfile::tempdir().unwrap(), size, extra)
    }

    fn stopped_in(dir: tempfile::TempDir, size: usize, extra: &[&str]) -> Self {
        let mut cluster = Self::on(vec![Host::default(); size], dir);
        cluster.connect_directly(extra);
        cluster
    }

    /// Returns a cluster with a node for each of these directories. None of them runs yet.
    pub fn in_data_dirs(data_dirs: &[PathBuf], extra: &[&str]) -> Self {
        let hosts = vec![Host::default(); data_dirs.len()];
        let mut cluster = Self::on(hosts, tempfile::tempdir().unwrap());
        for (node, data_dir) in cluster.nodes.iter_mut().zip(data_dirs) {
            node.data_dir.clone_from(data_dir);
        }
        cluster.connect_directly(extra);
        cluster
    }

    /// Configures the nodes to reach each other at their listening addresses, without a relay.
    pub fn connect_directly(&mut self, extra: &[&str]) {
        let addresses: Vec<_> = self.nodes.iter().map(Node::addresses).collect();
        self.connect(extra, |_, to, port| addresses[to][port as usize]);
    }

    /// Starts the nodes that do not run.
    pub fn start_all(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| node.child.is_none()) {
            node.start();
        }
    }

    /// Kills the nodes that run.
    pub fn kill_all(&mut self) {
        self.nodes.iter_mut().for_each(Node::kill_if_running);
    }

    /// Makes the nodes load the library that impairs clocks and disks, from their next start on.
    pub fn add_shim(&mut self) -> Shim {
        let shim = Shim::new(self.dir(), self.nodes.len()).unwrap();
        for (node, variables) in self.nodes.iter_mut().zip(shim.variables()) {
            node.host.variables.extend(variables);
        }
        shim
    }

    /// Returns a cluster with a node for each host and its data in `dir`. The nodes are stopped,
    /// and have no peers configured.
    pub fn on(hosts: Vec<Host>, dir: tempfile::TempDir) -> Self {
        let permit = Permit::shared();
        let node = |(at, host)| Node::new(at, host, dir.path());
        let nodes = hosts.into_iter().enumerate().map(node).collect();
        Self { nodes, common_flags: Vec::new(), dir, _permit: permit }
    }

    /// Sets the peer lists of all nodes. `route(from, to, port)` returns the address at which a
    /// node or the clients reach a port of node `to`.
    pub fn connect(&mut self, extra: &[&str], route: impl Fn(End, usize, Port) -> SocketAddr) {
        let ids: Vec<String> = self.nodes.iter().map(|node| node.id.clone()).collect();
        let list = |from, port, scheme: &str| {
            let item =
                |(to, id): (usize, &String)| format!("{id}={scheme}{}", route(from, to, port));
            ids.iter().enumerate().map(item).collect::<Vec<_>>().join(",")
        };
        for (at, node) in self.nodes.iter_mut().enumerate() {
            let peers = [
                ["--grpc-peers", &list(End::Node(at), Port::Grpc, "")],
                ["--http-peers", &list(End::Clients, Port::Http, "http://")],
                ["--resp-peers", &list(End::Clients, Port::Resp, "")],
            ];
            node.set_flags(&[peers.as_flattened(), extra].concat());
        }
        self.common_flags = extra.iter().map(ToString::to_string).collect();
    }

    /// Keeps the directory, with all data and logs, after the test ends, and returns its path.
    pub fn keep(&mut self) -> &Path {
        self.dir.disable_cleanup(true);
        self.dir.path()
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Waits until a leader accepts writes, and returns its index in `nodes`.
    pub fn leader(&self) -> usize {
        wait_for("a leader that takes writes", || {
            (0..self.nodes.len()).find(|at| {
                let node = &self.nodes[*at];
                let Some(mut resp) = node.try_resp() else { return false };
                resp.call(&["SET", "leader?", "yes"]) == Ok(Value::Simple("OK".into()))
                    && (!node.forwards() || node.leads())
            })
        })
    }

    /// Waits for a leader and for convergence, and returns the leader. Only then does a new cluster
    /// survive a failure: a founder that starts late cannot vote until it has caught up.
    pub fn settle(&self) -> usize {
        let leader = self.leader();
        self.assert_converged();
        leader
    }

    /// Returns a node that does not lead.
    pub fn follower(&self) -> usize {
        (self.leader() + 1) % self.nodes.len()
    }

    /// Waits until all running nodes can vote and have applied the same index, and checks that
    /// their digests agree there.
    pub fn assert_converged(&self) {
        self.assert_group_converged(0..self.nodes.len());
    }

    /// Like [`Cluster::assert_converged`], for the nodes of one shard.
    pub fn assert_group_converged(&self, group: Range<usize>) {
        wait_for("equal digests at an equal index", || {
            let running = self.nodes[group.clone()].iter().filter(|node| node.child.is_some());
            // A node that started late has all data a heartbeat before it may vote.
            if running.clone().filter_map(Node::status).any(|status| status["recovering"] == true) {
                return None;
            }
            let states: Option<Vec<(u64, String)>> = running.map(Node::digest).collect();
            let states = states?;
            let indexes: BTreeSet<u64> = states.iter().map(|state| state.0).collect();
            if indexes.len() > 1 {
                return None;
            }
            let digests: BTreeSet<&String> = states.iter().map(|state| &state.1).collect();
            assert_eq!(digests.len(), 1, "replicas differ at one index: {states:?}");
            Some(())
        });
    }
}

impl Node {
    /// Returns a node without flags. Ids follow the position: A to Z, then N26, N27 and so on.
    fn new(at: usize, host: Host, dir: &Path) -> Self {
        let id = ('A'..='Z').nth(at).map_or_else(|| format!("N{at}"), String::from);
        let data_dir = dir.join(&id);
        let (log, log_before) = (data_dir.with_extension("log"), 0);
        let [grpc, http, resp] = [free_port(), free_port(), free_port()];
        let (program, flags, child) = (program(), Vec::new(), None);
        Self { id, program, host, grpc, http, resp, data_dir, log, log_before, flags, child }
    }

    /// Replaces all flags by the node's current id, address, ports and directory, plus `extra`.
    pub fn set_flags(&mut self, extra: &[&str]) {
        let marker = self.has_default_timeout().then(|| DEFAULT_TIMEOUT.to_owned());
        let ports = [self.grpc, self.http, self.resp].map(|port| port.to_string());
        let flags = [
            ["--node-id", &self.id],
            ["--host", &self.host.address.to_string()],
            ["--grpc-port", &ports[0]],
            ["--http-port", &ports[1]],
            ["--resp-port", &ports[2]],
            ["--data-dir", self.data_dir.to_str().unwrap()],
        ];
        self.flags = flags.as_flattened().iter().chain(extra).map(ToString::to_string).collect();
        self.flags.extend(marker);
        if !self.host.address.is_loopback() {
            self.add_flag("--insecure-listen");
        }
        if !extra.contains(&"--wal-segment-bytes") {
            self.flags.extend(["--wal-segment-bytes".to_owned(), (48 << 20).to_string()]);
        }
    }

    /// Starts the node's process.
    pub fn start(&mut self) {
        let mut options = std::fs::OpenOptions::new();
        let log = options.create(true).append(true).open(&self.log).unwrap();
        self.log_before = usize::try_from(log.metadata().unwrap().len()).unwrap();
        self.start_with_stderr(log);
    }

    /// Starts the node's process with its standard error sent to `stderr`.
    pub fn start_with_stderr(&mut self, stderr: impl Into<Stdio>) {
        assert!(self.child.is_none(), "{} runs already", self.id);
        self.child = Some(self.command().stderr(stderr).spawn().unwrap());
    }

    /// Starts the node with this flag from now on.
    pub fn add_flag(&mut self, flag: &str) {
        self.flags.push(flag.to_owned());
    }

    /// From its next start on, the node fails at commands that have a marker such as `panic:start`
    /// as an argument. `tests/support/planted.rs` lists the markers.
    pub fn plant_faults(&mut self) {
        self.program = planted_program();
        self.host.variables.push((PLANT_FAULTS.to_owned(), "1".to_owned()));
    }

    /// From its next start on, the node runs marked commands correctly, as a later release would.
    pub fn remove_faults(&mut self) {
        self.host.variables.retain(|(name, _)| name != PLANT_FAULTS);
    }

    /// Starts the node with a Sentinel listener from now on, and returns its port.
    pub fn add_sentinel(&mut self) -> u16 {
        let port = free_port();
        self.add_flag(&format!("--sentinel-port={port}"));
        port
    }

    /// Returns whether the node accepts writes as a follower.
    fn forwards(&self) -> bool {
        self.flags.iter().any(|flag| flag == FORWARD || flag == "forward")
    }

    fn has_default_timeout(&self) -> bool {
        self.flags.iter().any(|flag| flag == DEFAULT_TIMEOUT)
    }

    /// Returns whether a flag, a variable or the `--config` file sets the election timeout.
    fn sets_election_timeout(&self) -> bool {
        let mut words = self.flags.iter().flat_map(|flag| flag.splitn(2, '='));
        let path = words.find(|word| *word == "--config").and_then(|_| words.next());
        let file = path.and_then(|path| std::fs::read_to_string(path).ok());
        let variables = self.host.variables.iter().map(|(name, _)| name);
        let mut settings = self.flags.iter().chain(variables).chain(&file);
        settings.any(|text| text.to_lowercase().replace('_', "-").contains("election-timeout-ms"))
    }

    /// Returns whether the node reports that it is the leader.
    pub fn leads(&self) -> bool {
        self.status().is_some_and(|status| status["role"] == "leader")
    }

    /// Starts the node without this flag from now on.
    pub fn remove_flag(&mut self, flag: &str) {
        self.flags.retain(|known| known != flag);
    }

    /// Returns the command that starts the node.
    pub fn command(&self) -> Command {
        self.command_with(&[])
    }

    /// Returns the command that starts the node with other values for some flags.
    pub fn command_with(&self, changed: &[(&str, &str)]) -> Command {
        let mut flags = self.flags.clone();
        for (flag, value) in changed {
            let at = flags.iter().position(|known| known == flag).unwrap();
            flags[at + 1] = (*value).to_owned();
        }
        flags.retain(|flag| flag != DEFAULT_TIMEOUT);
        if !self.has_default_timeout() && !self.sets_election_timeout() {
            flags.push(ONE_LEADER.to_owned());
        }
        let words = [self.host.enter.as_slice(), std::slice::from_ref(&self.program)].concat();
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).arg("serve").args(flags);
        // Most tests grow a cluster without restarting its first nodes with a longer list.
        command.env(ALLOW_UNLISTED_VOTERS, "true");
        command.envs(self.host.variables.iter().cloned());
        // A node that must stop when the test dies reads from a pipe that the test holds open.
        let is_bound = self.flags.iter().any(|flag| flag == "--stop-on-stdin-end");
        let stdin = if is_bound { Stdio::piped() } else { Stdio::null() };
        command.stdin(stdin).stdout(Stdio::null());
        command
    }

    /// Returns where the node listens, in the order of [`Port`].
    pub fn addresses(&self) -> [SocketAddr; 3] {
        [self.grpc, self.http, self.resp].map(|port| (self.host.address, port).into())
    }

    /// Returns the address of one of the node's listeners.
    pub fn address(&self, port: Port) -> SocketAddr {
        self.addresses()[port as usize]
    }

    /// Returns the exit status, if the process was started and has exited by itself.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().unwrap()
    }

    /// Returns whether the process was started and has not been seen to end.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Returns the id of the process, which was started.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().unwrap().id()
    }

    /// Sends the process a signal.
    pub fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.pid()).unwrap();
        kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
    }

    /// Sends SIGSTOP, and waits until every thread has stopped. Before that, one may still serve.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        let pid = Pid::from_child(self.child.as_ref().unwrap());
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        wait_for("the process to pause", || waitid(WaitId::Pid(pid), options).unwrap());
    }

    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Kills the process as `kill -9` does.
    pub fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.child.take().unwrap().wait().unwrap();
    }

    /// Kills the process if it is running, and starts it again.
    pub fn restart(&mut self) {
        self.kill_if_running();
        self.start();
    }

    /// Kills the process if it is running, and deletes the data directory if it exists.
    pub fn wipe(&mut self) {
        self.kill_if_running();
        if self.data_dir.exists() {
            std::fs::remove_dir_all(&self.data_dir).unwrap();
        }
    }

    /// Kills the process, unless it has exited or was never started.
    pub fn kill_if_running(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Asks the process to stop, and waits until it has.
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.end()
    }

    /// Waits until the process has ended by itself.
    pub fn end(&mut self) -> ExitStatus {
        let child = self.child.as_mut().unwrap();
        let status = wait_for("the end of the process", || child.try_wait().unwrap());
        self.child = None;
        status
    }

    /// Connects a Redis client, if the node accepts.
    pub fn try_resp(&self) -> Option<Resp> {
        Resp::connect(self.address(Port::Resp)).ok()
    }

    /// Connects a Redis client, waiting until the node accepts.
    pub fn resp(&self) -> Resp {
        wait_for("the RESP port", || self.try_resp())
    }

    /// Returns `/status`, if the node answers.
    pub fn status(&self) -> Option<Json> {
        let (status, body) = http_get(self.address(Port::Http), "/status").ok()?;
        (status == 200).then(|| serde_json::from_slice(&body).unwrap())
    }

    /// Returns the applied index, and the digest of the keyspace at that index.
    pub fn digest(&self) -> Option<(u64, String)> {
        let (_, body) = http_get(self.address(Port::Http), "/status?digest=true").ok()?;
        let status: Json = serde_json::from_slice(&body).ok()?;
        Some((status["applied_index"].as_u64()?, status["digest"].as_str()?.to_owned()))
    }

    /// Returns what the node has logged.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    /// Returns what it has logged since it was started last.
    pub fn log_of_this_run(&self) -> String {
        self.log().split_off(self.log_before)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill_if_running();
        if std::thread::panicking()
            && let Ok(log) = std::fs::read_to_string(&self.log)
        {
            let tail: Vec<&str> = log.lines().rev().take(30).collect();
            // A second panic would end the process at once, and leave the other nodes running.
            let (id, tail) = (&self.id, tail.join("\n"));
            let _ = writeln!(io::stderr(), "--- the last lines of {id}, newest first:\n{tail}");
        }
    }
}

/// Runs a command that is expected to end by itself.
pub fn run_to_end(mut command: impl BorrowMut<Command>) -> Output {
    let command = command.borrow_mut();
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // A full pipe would block the command.
    let stdout = read_on_thread(child.stdout.take().unwrap());
    let stderr = read_on_thread(child.stderr.take().unwrap());
    let deadline = Instant::now() + TIMEOUT;
    while child.try_wait().unwrap().is_none() && Instant::now() <= deadline {
        std::thread::sleep(Duration::from_millis(5));
    }
    let has_ended = child.try_wait().unwrap().is_some();
    let _ = child.kill();
    let (status, stdout) = (child.wait().unwrap(), stdout.join().unwrap());
    let output = Output { status, stdout, stderr: stderr.join().unwrap() };
    assert!(has_ended, "the command did not end: {output:?}");
    output
}

fn read_on_thread(mut pipe: impl std::io::Read + Send + 'static) -> JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        pipe.read_to_end(&mut bytes).unwrap();
        bytes
    })
}
