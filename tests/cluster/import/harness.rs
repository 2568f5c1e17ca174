//! A Redis server on loopback, and a running `raftkv import`.

use std::fs::{self, File};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_test_support::keyspace::split;
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::redis::{self, Redis};
use raftkv_test_support::process::{Cluster, Node, Process, free_port, program, wait_for};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::{NamedTempFile, TempDir};

pub(crate) const SYSTEM: &str = redis::SYSTEM;
pub(crate) const SERVERS: [&str; 5] = [SYSTEM, "redis-7.2", "redis-7.4", "redis-8.8", "valkey-9.1"];

pub(crate) fn try_call(resp: &mut Resp, line: &str) -> Value {
    resp.call(&split(line)).unwrap()
}

pub(crate) fn call(resp: &mut Resp, line: &str) -> Value {
    let reply = try_call(resp, line);
    assert!(!matches!(reply, Value::Error(_)), "{line}: {reply:?}");
    reply
}

pub(crate) fn assert_says(text: &str, expected: &[&str]) {
    expected.iter().for_each(|part| assert!(text.contains(part), "no {part:?} in: {text}"));
}

/// Returns an empty cluster, and its leader.
pub(crate) fn start_cluster(size: usize, flags: &[&str]) -> (Cluster, usize) {
    let cluster = Cluster::start(size, flags);
    let at = cluster.settle();
    let leader = &cluster.nodes[at];
    wait_for("the latest feature level", || {
        (leader.status()?["feature_level"] == FeatureLevel::LATEST.0).then_some(())
    });
    call(&mut leader.resp(), "FLUSHALL");
    (cluster, at)
}

/// Imports a file, and returns standard output, or standard error after a failure.
pub(crate) fn import(node: &Node, source: &Path, flags: &[&str]) -> Result<String, String> {
    node.cli(&[&["import", source.to_str().unwrap()], flags].concat())
}

pub(crate) const SAFE: &str = "safe to switch:";
pub(crate) const UNSAFE: &str = "do not switch:";

pub(crate) fn number(resp: &mut Resp, key: &str) -> Option<u64> {
    resp.call(&["GET", key]).ok()?.text()?.parse().ok()
}

/// Waits until the cluster has everything that the server has now.
pub(crate) fn await_copy(server: &Server, node: &Node) {
    let Value::Integer(mark) = call(&mut server.resp(), "INCR mark") else { panic!() };
    wait_for("the copy", || number(&mut node.try_resp()?, "mark").filter(|it| *it >= mark as u64));
}

/// Sets the flag when it is dropped, also by a panic.
pub(crate) struct Stop<'a>(pub(crate) &'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// A source server.
pub(crate) struct Server(Redis);

impl Deref for Server {
    type Target = Redis;

    fn deref(&self) -> &Redis {
        &self.0
    }
}

impl Server {
    pub(crate) fn start(name: &str, flags: &[&str]) -> Self {
        Self::start_in(name, tempfile::tempdir().unwrap(), free_port(), flags)
    }

    pub(crate) fn start_in(name: &str, dir: TempDir, port: u16, flags: &[&str]) -> Self {
        let mut command = Command::new(redis::program(name, "redis-server"));
        // A Sentinel needs its file as the first argument.
        command.args(dir.path().join("sentinel.conf").exists().then_some("sentinel.conf"));
        command.args(["--repl-diskless-sync-delay", "0", "--hz", "100"]);
        Self(Redis::launch(command, dir, port, flags))
    }

    /// Starts a replica of this server, and waits until it has the data.
    pub(crate) fn start_replica(&self, name: &str, flags: &[&str]) -> Self {
        let master = ["--replicaof", "127.0.0.1", &self.port.to_string()];
        let replica = Self::start(name, &[&master, flags].concat());
        replica.await_info("master_link_status:up");
        replica
    }

    pub(crate) fn has_info(&self, part: &str) -> bool {
        let info = Resp::connect(self.port).ok().and_then(|mut it| it.call(&["INFO"]).ok());
        info.is_some_and(|info| info.text().is_some_and(|text| text.contains(part)))
    }

    pub(crate) fn await_info(&self, part: &str) {
        wait_for(part, || self.has_info(part).then_some(()));
    }

    pub(crate) fn resp(&self) -> Resp {
        wait_for("the server's port", || Resp::connect(self.port).ok())
    }

    pub(crate) fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    pub(crate) fn run(&self, lines: &[&str]) {
        let mut resp = self.resp();
        lines.iter().for_each(|line| drop(call(&mut resp, line)));
    }

    pub(crate) fn save(&self) -> PathBuf {
        // The child process that has served a replica may outlive the transfer.
        self.await_info("rdb_bgsave_in_progress:0");
        self.run(&["SAVE"]);
        self.dir.path().join("dump.rdb")
    }
}

/// An import that runs in the background.
pub(crate) struct Importer {
    process: Process,
    log: NamedTempFile,
}

impl Drop for Importer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.output());
        }
    }
}

impl Importer {
    pub(crate) fn start(node: &Node, source: &str, flags: &[&str]) -> Self {
        let log = NamedTempFile::new().unwrap();
        let append = || File::options().append(true).open(&log).unwrap();
        let mut command = Command::new(program());
        command.args(["import", source, "--endpoint", &node.endpoint()]).args(flags);
        Self { process: Process(command.stdout(append()).stderr(append()).spawn().unwrap()), log }
    }

    pub(crate) fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    pub(crate) fn await_output(&mut self, text: &str) {
        wait_for(text, || {
            let has_ended = self.process.0.try_wait().unwrap().is_some();
            let output = self.output();
            assert!(output.contains(text) || !has_ended, "no {text:?} in: {output}");
            output.contains(text).then_some(())
        });
    }

    /// Waits until the importer has said that it is safe to switch, and has not withdrawn that.
    pub(crate) fn await_safe(&mut self) {
        self.await_output(SAFE);
        wait_for("the last word to be that it is safe", || {
            let output = self.output();
            assert!(self.process.0.try_wait().unwrap().is_none(), "{output}");
            (output.rfind(SAFE) > output.rfind(UNSAFE)).then_some(())
        });
    }

    /// Waits for the end, and returns the output, as an error after a failure.
    pub(crate) fn end(mut self) -> Result<String, String> {
        let status = wait_for("the import to end", || self.process.0.try_wait().unwrap());
        if status.success() { Ok(self.output()) } else { Err(self.output()) }
    }

    pub(crate) fn stop(self) -> Result<String, String> {
        kill_process(Pid::from_child(&self.process.0), Signal::INT).unwrap();
        self.end()
    }
}
