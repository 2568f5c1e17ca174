//! `raftkv proxy` against Redis, HAProxy in TCP mode and a direct connection to the leader: rates,
//! CPU times, and the memory of an idle connection.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use raftkv_test_support::process::client::{Address, Resp};
use raftkv_test_support::process::proxy::Proxy;
use raftkv_test_support::process::{Process, free_port, wait_for};
use tempfile::NamedTempFile;

use super::options::Options;
use super::workloads::{BLPOP, MIXED, TRANSACTION, load_script, request_loads};
use crate::common::Fallible;
use crate::common::clients::{key_name, value_of};
use crate::common::load::{Figures, Load, fill, measure};
use crate::common::machine::{cpu_of, describe, memory_of};
use crate::common::peers::{Peer, System, THREE_NODES};
use crate::common::report::{Figure, Row, print_head, publish, rounded};

const IDLE_CONNECTIONS: u64 = 4_000;
/// The positions of the systems, each of which is a cluster of its own.
const PROXY: usize = 0;
const HAPROXY: usize = 1;
const DIRECT: usize = 2;
const REDIS: usize = 3;
const OTHER_BUILD: usize = 4;

const RATE: Figure = |it| it.per_second;
const LEADER_CPU: Figure = |it| it.leader_cpu_us;
const PROXY_CPU: Figure = |it| it.proxy_cpu_us;

/// HAProxy with one thread, as `raftkv proxy` has, in front of one server.
struct Haproxy {
    process: Process,
    address: SocketAddr,
}

impl Haproxy {
    fn start(server: SocketAddr) -> Fallible<Self> {
        let (address, file) = (free_port().address(), NamedTempFile::new()?);
        let settings = format!(
            "global\n nbthread 1\n maxconn {}\n\
             listen leader\n mode tcp\n bind {address}\n server leader {server}\n \
             timeout connect 5s\n timeout client 1h\n timeout server 1h\n",
            IDLE_CONNECTIONS + 100,
        );
        std::fs::write(&file, settings)?;
        // Debian has /usr/sbin only on the PATH of root.
        let debian = Path::new("/usr/sbin/haproxy");
        let mut command = Command::new(if debian.exists() { debian } else { "haproxy".as_ref() });
        command.args(["-db", "-f"]).arg(file.path()).stdin(Stdio::null());
        let process = Process::spawn(&mut command);
        wait_for("HAProxy", || Resp::connect(address).ok());
        Ok(Self { process, address })
    }
}

pub(crate) fn compare(options: &Options) -> Fallible<()> {
    let start = |name: &str| Fallible::Ok(Peer::start(System::Raftkv, THREE_NODES)?.named(name));
    let mut peers = vec![start("raftkv proxy")?, start("HAProxy")?, start("direct")?];
    peers.push(Peer::start(System::RedisReplicated, THREE_NODES)?);
    if std::env::var_os("RAFTKV_OTHER_PROGRAM").is_some() {
        peers.push(Peer::start(System::OtherBuild, THREE_NODES)?.named("direct, other build"));
    }
    peers.iter().try_for_each(|it| fill(it, options.load()).and_then(|()| load_script(it)))?;
    let leader = peers[DIRECT].address();
    let proxy = Proxy::ready(&[peers[PROXY].address()], &[]);
    let haproxy = Haproxy::start(peers[HAPROXY].address())?;
    let proxies = [(proxy.address, &proxy.process), (haproxy.address, &haproxy.process)];
    for (peer, (address, _)) in peers.iter_mut().zip(proxies) {
        peer.addresses[peer.entry] = address;
    }

    print_head("raftkv proxy against HAProxy, no proxy and Redis");
    let mut rows = Vec::new();
    for (label, load) in loads(options.load()) {
        rows.push(Row::measure(label, &peers, options.rounds, |peer| {
            match proxies.iter().find(|(address, _)| *address == peer.address()) {
                Some((_, process)) => measure_through(process, peer, load),
                None => measure(peer, load),
            }
        })?);
    }
    report(&rows, options)?;
    println!("\nMoves of raftkv proxy to another node: {}", proxy.metric("moves_total"));
    print_idle_memory(leader, if options.smoke { 200 } else { IDLE_CONNECTIONS })
}

/// In a shared load, one connection carries the commands of 50 tasks, as with ioredis or Lettuce.
fn loads(base: Load) -> [(&'static str, Load); 10] {
    let [set, pipelined_set, get, pipelined_get, _, single_get, script, _] = request_loads(base);
    let shared = |operations| Load { operations, connections: 1, pipeline: 50, ..base };
    [
        set,
        ("SET, 500 clients", Load { connections: 500, ..base }),
        pipelined_set,
        get,
        pipelined_get,
        single_get,
        script,
        ("Shared: transactions", shared(&[TRANSACTION])),
        ("Shared: a push and a BLPOP", shared(&[BLPOP])),
        ("Shared: mixed workload", shared(MIXED)),
    ]
}

/// Measures a load, and the CPU time of the proxy that it passes through.
fn measure_through(proxy: &Process, peer: &Peer, load: Load) -> Fallible<Figures> {
    let cpu = || cpu_of(&proxy.0.id().to_string());
    let (before, figures) = (cpu()?, measure(peer, load)?);
    let proxy_cpu_us = (cpu()? - before).as_secs_f64() * 1e6 / figures.total;
    Ok(Figures { proxy_cpu_us, ..figures })
}

/// Prints the table of docs/reference/performance.md, and publishes it if that is asked for.
fn report(rows: &[Row], options: &Options) -> Fallible<()> {
    let line = |row: &Row| {
        format!(
            "| {} | {}/s | {:.2} | {:.2} | {:.2} | {:.2} | {:.1} µs | {:.1} µs |\n",
            row.label,
            rounded(row.median(PROXY, RATE)),
            row.ratio(REDIS, RATE),
            row.ratio(REDIS, LEADER_CPU),
            row.ratio(DIRECT, RATE),
            row.ratio(HAPROXY, RATE),
            row.median(PROXY, PROXY_CPU),
            row.median(HAPROXY, PROXY_CPU),
        )
    };
    let text = format!(
        "| Load | raftkv proxy | ÷ Redis | Leader's CPU ÷ Redis | ÷ no proxy | ÷ HAProxy \
         | Proxy's CPU | HAProxy's |\n|---|{}\n{}\n\
         Measured on {} Each figure is the median of {} rounds of {:?}.\n",
        "--:|".repeat(7),
        String::from_iter(rows.iter().map(line)),
        describe()?,
        options.rounds,
        options.load().time,
    );
    println!("\n{text}");
    if rows[0].peers() > OTHER_BUILD {
        println!("Without a proxy, the rate of this build ÷ that of the other build:\n");
        for row in rows {
            println!("- {}: {:.2}", row.label, row.ratio_between(DIRECT, OTHER_BUILD, RATE));
        }
    }
    if options.publish {
        publish("docs/reference/performance.md", "proxy", &text)?;
        publish("README.md", "proxy", &summary(rows))?;
    }
    Ok(())
}

/// Formats the table of the README: the loads without a pipeline, and the shared ones.
fn summary(rows: &[Row]) -> String {
    let line = |row: &Row| {
        let [rate, cpu] = [RATE, LEADER_CPU].map(|figure| row.ratio(REDIS, figure));
        format!("| {} | {rate:.2} | {cpu:.2} |\n", row.label)
    };
    let lines = rows.iter().filter(|row| !row.label.contains("pipeline")).map(line);
    let head = "| Load through the proxy | Rate ÷ Redis | Leader's CPU ÷ Redis |\n|---|--:|--:|\n";
    head.to_owned() + &String::from_iter(lines)
}

/// Starts new proxies, because one that has been under load would reuse its freed memory.
fn print_idle_memory(leader: SocketAddr, count: u64) -> Fallible<()> {
    let (proxy, haproxy) = (Proxy::ready(&[leader], &[]), Haproxy::start(leader)?);
    println!("\nResident memory with {count} idle connections, each after a SET and a GET:\n");
    for (name, process, address) in [
        ("raftkv proxy", &proxy.process, proxy.address),
        ("HAProxy", &haproxy.process, haproxy.address),
    ] {
        let kibibytes = || Fallible::Ok(memory_of(process.0.id(), "VmRSS")? / 1024.0);
        // The first connection also loads pages of the program.
        let _first = used_connection(address, 0)?;
        let before = kibibytes()?;
        let open = (1..=count).map(|key| used_connection(address, key));
        let _connections = open.collect::<Fallible<Vec<_>>>()?;
        std::thread::sleep(Duration::from_secs(1));
        let each = (kibibytes()? - before) / count as f64;
        println!("- {name}: {each:.1} KiB for each, and {:.1} MiB before them", before / 1024.0);
    }
    Ok(())
}

/// Opens a connection, and writes and reads a key through it.
fn used_connection(address: SocketAddr, key: u64) -> Fallible<Resp> {
    let (mut client, key, value) = (Resp::connect(address)?, key_name(key), value_of(64));
    let (set, get) = (client.call(&["SET", &key, &value])?, client.call(&["GET", &key])?);
    if set.text() != Some("OK") || get.text() != Some(&value) {
        return Err(format!("SET and GET replied {set} and {get}").into());
    }
    Ok(client)
}
