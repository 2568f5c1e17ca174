//! Systems under comparison: starts and stops each on loopback.
//!
//! All systems of a table run at once and are loaded one at a time, so compared figures are taken
//! seconds apart. Each measurement waits until all are idle, so that one system's background work
//! (a snapshot, an AOF rewrite) does not slow another.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use raftkv_test_support::process::client::{Address, Resp, http};
use raftkv_test_support::process::redis::Redis;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, Host, Node, Port, Process, free_port, wait_for,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::Value as Json;
use tempfile::TempDir;
use tokio::time::timeout;

use crate::common::Fallible;
use crate::common::certificates::Certificates;
use crate::common::clients::resp::Waitaof;
use crate::common::clients::{ANSWER_DEADLINE, Access, Protocol, Socket, Target, block_on};
use crate::common::delays::{Delays, Injector};
use crate::common::machine::{cpu_of, redis_server, version_of};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum System {
    /// This build, or the program in RAFTKV_PROGRAM
    Raftkv,
    /// The program in RAFTKV_OTHER_PROGRAM
    OtherBuild,
    /// One Redis with `appendfsync always`
    Redis,
    /// The same with replicas, for which no write waits
    RedisReplicated,
    /// The same, but clients confirm their writes with `WAITAOF 1 1`
    RedisWaitaof,
    /// One Redis without persistence
    RedisMemory,
    /// A cluster of etcd
    Etcd,
}

/// The configuration of a system. Flags and certificates apply to raftkv only.
#[derive(Clone, Copy)]
pub(crate) struct Setup<'a> {
    pub(crate) nodes: usize,
    pub(crate) flags: &'a [&'a str],
    /// Enables TLS for clients, and mutual TLS between the nodes.
    pub(crate) certificates: Option<&'a Certificates>,
    pub(crate) delays: Delays,
}

pub(crate) const THREE_NODES: Setup<'static> =
    Setup { nodes: 3, flags: &[], certificates: None, delays: Delays::NONE };

/// A running system. It is stopped on drop.
pub(crate) struct Peer {
    pub(crate) system: System,
    pub(crate) name: String,
    pub(crate) access: Access,
    /// The position of the server that led at the start.
    pub(crate) leader: usize,
    /// The position of the server that clients connect to; by default the leader.
    pub(crate) entry: usize,
    /// Each server's address for RESP, or for etcd's gRPC.
    pub(crate) addresses: Vec<SocketAddr>,
    servers: Servers,
    pub(crate) injector: Injector,
}

enum Servers {
    Raftkv(Cluster),
    /// The primary, and then its replicas.
    Redis(Vec<Redis>),
    Etcd(Vec<(Process, u16, TempDir)>),
}

/// A server that the benchmark stops and starts.
pub(crate) enum Follower {
    Raftkv(Box<Node>),
    Redis(Box<Replica>),
}

pub(crate) struct Replica {
    server: Redis,
    command: Command,
}

impl Follower {
    /// Kills the server. With `aside`, its data then moves into that empty directory.
    pub(crate) fn kill(&mut self, aside: Option<&Path>) -> Fallible<()> {
        let data = match self {
            Self::Raftkv(node) => {
                node.kill();
                node.data_dir.clone()
            }
            Self::Redis(replica) => {
                replica.server.process.0.kill()?;
                replica.server.process.0.wait()?;
                replica.server.dir.path().join("appendonlydir")
            }
        };
        Ok(aside.map_or(Ok(()), |aside| std::fs::rename(data, aside))?)
    }
}

impl Replica {
    pub(crate) fn start(&mut self) {
        self.server.process = Process::spawn(&mut self.command);
    }

    pub(crate) fn info(&self) -> Option<String> {
        let reply = Resp::connect(self.server.port).ok()?.call(&["INFO"]).ok()?;
        reply.text().map(str::to_owned)
    }
}

impl Peer {
    /// Starts a system, and waits until it takes writes.
    pub(crate) fn start(system: System, setup: Setup<'_>) -> Fallible<Self> {
        // The servers inherit this limit.
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
        let injector = Injector::new(setup.delays)?;
        let raftkv = |program| start_raftkv(setup, program, &injector);
        // An idle Redis notices the timeout of a WAITAOF only at its next tick.
        let hz = if system == System::RedisWaitaof { "100" } else { "10" };
        let redis = |mode, appendonly, nodes| {
            let name = format!("Redis {}, {mode}", version_of(&redis_server())?);
            Fallible::Ok((name, start_redis(appendonly, hz, nodes, &injector)?))
        };
        let (name, servers) = match system {
            System::Raftkv => ("raftkv".to_owned(), raftkv(None)?),
            System::OtherBuild => {
                let program = std::env::var("RAFTKV_OTHER_PROGRAM");
                let program = program.map_err(|_| "set RAFTKV_OTHER_PROGRAM to another build")?;
                ("raftkv, other build".to_owned(), raftkv(Some(program))?)
            }
            System::Redis => redis("appendfsync always", "yes", 1)?,
            System::RedisReplicated => redis("replicated", "yes", setup.nodes)?,
            System::RedisWaitaof => redis("WAITAOF 1 1", "yes", setup.nodes)?,
            System::RedisMemory => redis("no persistence", "no", 1)?,
            System::Etcd => {
                (format!("etcd {}", version_of("etcd".as_ref())?), start_etcd(setup, &injector)?)
            }
        };
        let addresses = match &servers {
            Servers::Raftkv(it) => it.nodes.iter().map(|node| node.address(Port::Resp)).collect(),
            Servers::Redis(servers) => vec![servers[0].port.address()],
            Servers::Etcd(servers) => servers.iter().map(|server| server.1.address()).collect(),
        };
        let access = setup.certificates.map_or(Ok(Access::default()), Certificates::access)?;
        let mut peer =
            Self { system, name, access, leader: 0, entry: 0, addresses, servers, injector };
        peer.leader = peer.find_leader();
        peer.entry = peer.leader;
        Ok(peer)
    }

    /// Adopts a running cluster without TLS.
    pub(crate) fn of_cluster(name: &str, cluster: Cluster) -> Fallible<Self> {
        let leader = cluster.leader();
        Ok(Self {
            system: System::Raftkv,
            name: name.to_owned(),
            access: Access::default(),
            leader,
            entry: leader,
            addresses: cluster.nodes.iter().map(|node| node.address(Port::Resp)).collect(),
            servers: Servers::Raftkv(cluster),
            injector: Injector::new(Delays::NONE)?,
        })
    }

    pub(crate) fn start_all(systems: &[System], setup: Setup<'_>) -> Fallible<Vec<Self>> {
        systems.iter().map(|system| Self::start(*system, setup)).collect()
    }

    pub(crate) fn named(self, name: impl Into<String>) -> Self {
        Self { name: name.into(), ..self }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.addresses[self.entry]
    }

    /// Describes a client's connection. Only raftkv has a choice of protocol.
    pub(crate) fn target(&self, uses_http: bool) -> Target {
        let (address, protocol) = match &self.servers {
            Servers::Raftkv(cluster) if uses_http => {
                (cluster.nodes[self.entry].address(Port::Http), Protocol::Http)
            }
            Servers::Etcd(_) => (self.address(), Protocol::Etcd),
            _ if self.system == System::RedisWaitaof => {
                (self.address(), Protocol::Resp(Some(Waitaof::InPipeline)))
            }
            _ => (self.address(), Protocol::Resp(None)),
        };
        Target { address, protocol, access: self.access.clone() }
    }

    /// Returns raftkv's nodes, or none for another system.
    pub(crate) fn nodes(&self) -> &[Node] {
        if let Servers::Raftkv(cluster) = &self.servers { &cluster.nodes } else { &[] }
    }

    /// Returns raftkv's cluster. Panics for another system.
    pub(crate) fn cluster(&mut self) -> &mut Cluster {
        let Servers::Raftkv(cluster) = &mut self.servers else { panic!("not a raftkv cluster") };
        cluster
    }

    /// Returns the ports of Redis' servers, or none for another system.
    pub(crate) fn redis_ports(&self) -> Vec<u16> {
        let Servers::Redis(servers) = &self.servers else { return Vec::new() };
        servers.iter().map(|server| server.port).collect()
    }

    /// Hands a running follower of raftkv or replica of Redis to the caller.
    pub(crate) fn take_follower(&mut self) -> Fallible<Follower> {
        let at = usize::from(self.leader == 0);
        if let Servers::Redis(servers) = &mut self.servers {
            let server = servers.remove(at);
            // The replica keeps its route to the primary, which may be a relay.
            let info = Resp::connect(server.port)?.call(&["INFO", "replication"])?;
            let host = info.text().and_then(|it| it.split("master_host:").nth(1)?.lines().next());
            let route = SocketAddr::new(host.ok_or("no replica")?.parse()?, servers[0].port);
            let (port, primary) = (server.port.to_string(), replica_flags(route));
            let mut command = self.injector.command(redis_server());
            command.args(["--bind", "127.0.0.1", "--port", &port, "--save", ""]).args(primary);
            command.args(["--appendonly", "yes", "--appendfsync", "always"]);
            command.current_dir(&server.dir).stdout(Stdio::null());
            return Ok(Follower::Redis(Box::new(Replica { server, command })));
        }
        self.addresses.remove(at);
        self.leader -= usize::from(at < self.leader);
        self.entry = self.leader;
        Ok(Follower::Raftkv(Box::new(self.cluster().nodes.remove(at))))
    }

    /// Fails if the leader has changed since the start.
    pub(crate) fn check_leader(&self) -> Fallible<()> {
        if self.find_leader() == self.leader { Ok(()) } else { Err("the leader changed".into()) }
    }

    fn find_leader(&self) -> usize {
        let write = async |address: &SocketAddr| {
            let mut socket = Socket::connect(*address, &self.access).await?;
            timeout(ANSWER_DEADLINE, socket.call(&["SET", "leader?", "yes"])).await?
        };
        let find = |leads: &dyn Fn(&SocketAddr) -> bool| {
            wait_for("a leader", || self.addresses.iter().position(leads))
        };
        match &self.servers {
            Servers::Raftkv(cluster) if self.access.tls.is_none() => cluster.leader(),
            Servers::Raftkv(_) => find(&|address| block_on(write(address)).is_ok()),
            Servers::Redis(_) => 0,
            Servers::Etcd(_) => find(&|address| leads_etcd(*address).unwrap_or(false)),
        }
    }

    /// Returns the process ids of all servers, the leader's first.
    pub(crate) fn pids(&self) -> Vec<u32> {
        let mut pids: Vec<u32> = match &self.servers {
            Servers::Raftkv(cluster) => cluster.nodes.iter().map(Node::pid).collect(),
            Servers::Redis(servers) => servers.iter().map(|it| it.process.0.id()).collect(),
            Servers::Etcd(servers) => servers.iter().map(|(process, ..)| process.0.id()).collect(),
        };
        pids.rotate_left(self.leader);
        pids
    }

    /// Returns the CPU time that all servers have used.
    pub(crate) fn cpu(&self) -> Fallible<Duration> {
        self.pids().iter().map(|pid| cpu_of(&pid.to_string())).sum()
    }
}

/// Flushes the page cache to disk, and waits up to five seconds until all systems are idle.
pub(crate) fn settle(peers: &[Peer]) -> Fallible<()> {
    const STEP: Duration = Duration::from_millis(100);
    let used = || peers.iter().map(Peer::cpu).sum::<Fallible<Duration>>();
    rustix::fs::sync();
    let started = Instant::now();
    loop {
        let before = used()?;
        std::thread::sleep(STEP);
        if used()? - before <= STEP / 5 || started.elapsed() > Duration::from_secs(5) {
            return Ok(());
        }
    }
}

fn start_raftkv(
    setup: Setup<'_>,
    program: Option<String>,
    injector: &Injector,
) -> Fallible<Servers> {
    // The harness would choose smaller segments than the default.
    let flags = [&["--wal-segment-bytes", "67108864", DEFAULT_TIMEOUT], setup.flags].concat();
    let host = Host { enter: injector.launcher.clone(), ..Host::default() };
    let mut cluster = Cluster::on(vec![host; setup.nodes], tempfile::tempdir()?);
    let mut routes: Vec<_> = cluster.nodes.iter().map(Node::addresses).collect();
    for grpc in routes.iter_mut().map(|addresses| &mut addresses[Port::Grpc as usize]) {
        *grpc = injector.route(*grpc);
    }
    cluster.connect(&flags, |_, to, port| routes[to][port as usize]);
    for node in &mut cluster.nodes {
        if let Some(program) = &program {
            program.clone_into(&mut node.program);
        }
        let tls = setup.certificates.map(|files| files.flags(&node.id));
        tls.iter().flatten().for_each(|flag| node.add_flag(flag));
    }
    cluster.start_all();
    Ok(Servers::Raftkv(cluster))
}

/// Starts a primary and its replicas, and waits until they are online.
fn start_redis(appendonly: &str, hz: &str, nodes: usize, injector: &Injector) -> Fallible<Servers> {
    let launch = |more: &[&str]| {
        let flags = ["--appendonly", appendonly, "--appendfsync", "always"];
        let flags = [&flags[..], &["--hz", hz, "--repl-diskless-sync-delay", "0"], more].concat();
        let command = injector.command(redis_server());
        Fallible::Ok(Redis::launch(command, tempfile::tempdir()?, free_port(), &flags))
    };
    let mut servers = vec![launch(&[])?];
    let primary = servers[0].port.address();
    let route = injector.route(primary);
    for _ in 1..nodes {
        servers.push(launch(&replica_flags(route).each_ref().map(String::as_str))?);
    }
    let mut client = Resp::connect(primary)?;
    wait_for("the replicas of redis-server", || {
        let info = client.call(&["INFO", "replication"]).ok()?;
        (info.text()?.matches("state=online").count() == nodes - 1).then_some(())
    });
    Ok(Servers::Redis(servers))
}

fn replica_flags(primary: SocketAddr) -> [String; 3] {
    ["--replicaof".to_owned(), primary.ip().to_string(), primary.port().to_string()]
}

fn start_etcd(setup: Setup<'_>, injector: &Injector) -> Fallible<Servers> {
    let url = |address: SocketAddr| format!("http://{address}");
    let listens: Vec<_> = (0..setup.nodes).map(|_| free_port().address()).collect();
    let routes: Vec<_> = listens.iter().map(|address| url(injector.route(*address))).collect();
    let members = routes.iter().enumerate().map(|(at, url)| format!("n{at}={url}"));
    let members = members.collect::<Vec<_>>().join(",");
    let mut servers = Vec::new();
    for (at, (listen, route)) in listens.into_iter().zip(&routes).enumerate() {
        let (dir, port) = (tempfile::tempdir()?, free_port());
        let client_url = url(port.address());
        let mut command = injector.command("etcd");
        command
            .args(["--name", &format!("n{at}"), "--initial-cluster", &members])
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &url(listen), "--initial-advertise-peer-urls", route])
            // etcd keeps every version of every key, which would fill the default quota.
            .args(["--quota-backend-bytes", &(8_u64 << 30).to_string()]);
        command.current_dir(&dir).stdout(Stdio::null()).stderr(Stdio::null());
        servers.push((Process::spawn(&mut command), port, dir));
    }
    Ok(Servers::Etcd(servers))
}

fn leads_etcd(address: SocketAddr) -> Option<bool> {
    let (_, body) = http(address, "POST", "/v3/maintenance/status", b"{}").ok()?;
    let status: Json = serde_json::from_slice(&body).ok()?;
    Some(status["leader"].as_str()? == status["header"]["member_id"].as_str()?)
}
