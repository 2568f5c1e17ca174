//! A Redis primary with two replicas and three Sentinels.
//!
//! Each server announces the address of its relay, so replication and the Sentinels' checks have
//! the delays of the network. Faults never affect the Sentinels' own processes.

use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use raftkv_test_support::process::client::{Address, Resp, Value};
use raftkv_test_support::process::relay::intercept;
use raftkv_test_support::process::{Process, free_port};
use rustix::process::Signal;
use tempfile::TempDir;

use super::client::{Addresses, MASTER_NAME};
use super::machines::{Machines, SERVERS};
use super::phases::{Servers, poll, signal};
use crate::common::Fallible;
use crate::common::machine::{output_of, redis_server};

/// raftkv does not compress its snapshots either.
pub(crate) const SETTINGS: [[&str; 2]; 5] = [
    ["appendonly", "yes"],
    ["appendfsync", "always"],
    ["save", ""],
    ["rdbcompression", "no"],
    ["repl-diskless-sync-delay", "0"],
];
/// The first equals raftkv's election timeout. The second lets a split vote be repeated soon.
pub(crate) const SENTINEL_SETTINGS: [[&str; 2]; 2] =
    [["down-after-milliseconds", "400"], ["failover-timeout", "2000"]];
pub(crate) const QUORUM: usize = 2;

pub(crate) struct Redis<'a> {
    machines: &'a Machines,
    addresses: Addresses,
    /// The addresses at which the servers and the Sentinels reach each server.
    relayed: [SocketAddr; SERVERS],
    servers: [Option<Process>; SERVERS],
    sentinels: Vec<Process>,
    dir: TempDir,
}

impl<'a> Redis<'a> {
    pub(crate) fn launch(machines: &'a Machines) -> Fallible<Self> {
        let free = || std::array::from_fn(|_| free_port().address());
        let addresses = Addresses { servers: free(), sentinels: free() };
        let relayed = std::array::from_fn(|at| {
            let relay = machines.links[at][at].clone();
            intercept(addresses.servers[at], move |_| [relay.clone(), relay.clone()])
        });
        let (servers, sentinels, dir) = (Default::default(), Vec::new(), tempfile::tempdir()?);
        let mut redis = Self { machines, addresses, relayed, servers, sentinels, dir };
        (0..SERVERS).try_for_each(|at| redis.spawn_server(at, 0))?;
        // A Sentinel learns the replicas from the primary at its start, and then every 10 s.
        poll("the replicas of Redis", || redis.replicates_from(0).then_some(()))?;
        (0..SERVERS).try_for_each(|at| redis.spawn_sentinel(at))?;
        Ok(redis)
    }

    fn spawn_server(&mut self, at: usize, primary: usize) -> Fallible<()> {
        let dir = self.dir.path().join(at.to_string());
        fs::create_dir_all(&dir)?;
        let (own, source) = (self.relayed[at], self.relayed[primary]);
        let mut command = self.machines.disks[at].command(redis_server());
        command.args(["--bind", "127.0.0.1", "--port", &own.port().to_string()]);
        command.args(["--replica-announce-ip", &own.ip().to_string()]);
        for [name, value] in SETTINGS {
            command.arg(format!("--{name}")).arg(value);
        }
        command.arg("--logfile").arg(dir.with_extension("log"));
        if at != primary {
            command.args(["--replicaof", &source.ip().to_string(), &source.port().to_string()]);
        }
        self.servers[at] = Some(Process::spawn(command.current_dir(dir).stdout(Stdio::null())));
        Ok(())
    }

    fn spawn_sentinel(&mut self, at: usize) -> Fallible<()> {
        let (port, primary) = (self.addresses.sentinels[at].port(), self.relayed[0]);
        let mut lines = vec![
            format!("bind 127.0.0.1\nport {port}"),
            format!("sentinel monitor {MASTER_NAME} {} {} {QUORUM}", primary.ip(), primary.port()),
        ];
        lines.extend(
            SENTINEL_SETTINGS.map(|[name, it]| format!("sentinel {name} {MASTER_NAME} {it}")),
        );
        let file = self.dir.path().join(format!("sentinel-{at}.conf"));
        fs::write(&file, lines.join("\n"))?;
        let mut command = Command::new(redis_server());
        command.arg(&file).args(["--sentinel", "--logfile"]).arg(file.with_extension("log"));
        command.current_dir(&self.dir).stdout(Stdio::null());
        self.sentinels.push(Process::spawn(&mut command));
        Ok(())
    }

    fn info(&self, at: usize) -> String {
        ask(self.addresses.servers[at], &["INFO", "replication", "persistence"])
    }

    fn is_rewriting(&self, at: usize) -> bool {
        let info = self.info(at);
        !info.contains("aof_rewrite_in_progress:0") || !info.contains("aof_rewrite_scheduled:0")
    }

    fn replicates_from(&self, primary: usize) -> bool {
        let is_linked = |at| at == primary || self.info(at).contains("master_link_status:up");
        self.info(primary).matches("state=online").count() == SERVERS - 1
            && (0..SERVERS).all(|at| is_linked(at) && !self.is_rewriting(at))
    }

    fn await_other_primary(&self, at: usize) -> Fallible<usize> {
        poll("a failover of Redis", || self.leader().filter(|primary| *primary != at))
    }
}

/// Returns a reply as text, which is empty if the server does not answer.
fn ask(server: SocketAddr, args: &[&str]) -> String {
    let reply = Resp::connect(server).ok().and_then(|mut resp| resp.call(args).ok());
    reply.as_ref().map(Value::to_string).unwrap_or_default()
}

impl Servers for Redis<'_> {
    fn addresses(&self) -> Addresses {
        self.addresses
    }

    fn pid(&self, at: usize) -> u32 {
        self.servers[at].as_ref().unwrap().0.id()
    }

    /// Returns the primary if all Sentinels agree on it.
    fn leader(&self) -> Option<usize> {
        let answer = |sentinel| self.addresses.ask_for_primary(&mut Resp::connect(sentinel).ok()?);
        let answers = self.addresses.sentinels.map(answer);
        answers[0].filter(|_| answers.iter().all(|other| *other == answers[0]))
    }

    fn is_healthy(&self) -> bool {
        let sees_all = |sentinel: &SocketAddr| {
            let count = |list, flags| {
                ask(*sentinel, &["SENTINEL", list, MASTER_NAME]).matches(flags).count()
            };
            count("master", "flags master ") == 1
                && count("replicas", "flags slave ") == SERVERS - 1
                && count("sentinels", "flags sentinel ") == SERVERS - 1
        };
        self.leader().is_some_and(|primary| self.replicates_from(primary))
            && self.addresses.sentinels.iter().all(sees_all)
    }

    fn check_processes(&mut self) -> Fallible<()> {
        for process in self.servers.iter_mut().flatten().chain(&mut self.sentinels) {
            if let Some(status) = process.0.try_wait()? {
                return Err(format!("a Redis process has crashed: {status}").into());
            }
        }
        Ok(())
    }

    fn snapshot(&self, at: usize) -> Fallible<()> {
        let begin = || ask(self.addresses.servers[at], &["BGREWRITEAOF"]);
        poll("an AOF rewrite to begin", || begin().starts_with("Background").then_some(()))?;
        poll("an AOF rewrite to end", || (!self.is_rewriting(at)).then_some(()))
    }

    fn back_up(&self, at: usize) -> Fallible<()> {
        let mut command = Command::new(redis_server().with_file_name("redis-cli"));
        command.args(["-h", "127.0.0.1", "-p", &self.addresses.servers[at].port().to_string()]);
        output_of(command.arg("--rdb").arg(self.dir.path().join("backup.rdb"))).map(drop)
    }

    /// A primary is first replaced with `SENTINEL FAILOVER`. Its writes are paused before that, or
    /// it would acknowledge some that its successor never gets.
    fn stop(&mut self, at: usize) -> Fallible<()> {
        let mut process = self.servers[at].take().ok_or("the server is not running")?;
        if self.leader() == Some(at) {
            ask(self.addresses.servers[at], &["CLIENT", "PAUSE", "120000", "WRITE"]);
            let begin = || ask(self.addresses.sentinels[0], &["SENTINEL", "FAILOVER", MASTER_NAME]);
            let has_begun = || self.leader() != Some(at) || begin() == "OK";
            poll("a Sentinel to begin a failover", || has_begun().then_some(()))?;
            self.await_other_primary(at)?;
        }
        signal(process.0.id(), Signal::TERM)?;
        poll("Redis to shut down", || process.0.try_wait().ok()?).map(drop)
    }

    fn kill(&mut self, at: usize) {
        self.servers[at] = None;
    }

    fn wipe(&mut self, at: usize) -> Fallible<()> {
        self.kill(at);
        Ok(fs::remove_dir_all(self.dir.path().join(at.to_string()))?)
    }

    fn start(&mut self, at: usize) -> Fallible<()> {
        self.spawn_server(at, self.await_other_primary(at)?)
    }
}
