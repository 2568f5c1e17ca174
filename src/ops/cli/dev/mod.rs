//! `raftkv dev`: runs a local cluster in one terminal.
//!
//! Each node is a separate `raftkv serve` process, so it can be killed to try out failover. The
//! status table is built from the nodes' JSON log lines. A node that exits is restarted only from
//! the playground. Its command line is printed, and later tables probe its port to detect a manual
//! restart. This process serves the console, which therefore outlives every node.

mod cluster;
mod playground;
mod preflight;
mod process;
mod recording;
mod security;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::builder::FalseyValueParser;
use raftkv_frontends::http;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

use super::output::print_line;
use crate::config::environment::port_variable;
use crate::config::{CommonArgs, ReadMode, value_bytes};
use crate::limits::Limits;
use cluster::Cluster;
use playground::Playground;
use preflight::Data;
use process::{Event, Launcher};
use recording::Recording;

/// After this long without a first leader, a hint is printed.
const SLOW_START: Duration = Duration::from_secs(5);
/// The default port of the console.
const CONSOLE_PORT: u16 = 8750;

/// The arguments of `raftkv dev`.
#[derive(Clone, Debug, clap::Args)]
pub struct DevArgs {
    /// Number of nodes (1 to 9), named A, B, C, …
    #[arg(long, env = "RAFTKV_DEV_NODES", default_value_t = 3, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,
    /// Parent of the nodes' data directories. Existing data is reused
    #[arg(long, env = "RAFTKV_DATA_DIR", default_value = "data", value_name = "DIR")]
    data_dir: PathBuf,
    /// gRPC port of the first node; the other nodes use the following ports
    #[arg(long, env = port_variable("RAFTKV_GRPC_PORT"))]
    #[arg(default_value_t = 9001, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65526))]
    grpc_port: u16,
    /// HTTP port of the first node; the other nodes use the following ports
    #[arg(long, env = port_variable("RAFTKV_HTTP_PORT"))]
    #[arg(default_value_t = 8001, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65526))]
    http_port: u16,
    /// Redis port of the first node; the other nodes use the following ports
    #[arg(long, env = port_variable("RAFTKV_RESP_PORT"))]
    #[arg(default_value_t = 7001, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65526))]
    resp_port: u16,
    /// Port of the console and playground [default: 8750, or any free port if that is taken]
    #[arg(long, env = port_variable("RAFTKV_DEV_CONSOLE_PORT"), value_name = "PORT")]
    console_port: Option<u16>,
    /// How the leader keeps reads linearizable; see `raftkv serve --help`
    #[arg(long, env = "RAFTKV_READ_MODE", value_enum, default_value_t, value_name = "MODE")]
    read_mode: ReadMode,
    /// Maximum size of a value (1MiB to 256MiB, or auto)
    #[arg(long, env = "RAFTKV_MAX_VALUE_BYTES", value_name = "BYTES")]
    #[arg(default_value = "auto", value_parser = value_bytes())]
    max_value_bytes: u32,
    /// Use TLS on the nodes' ports, with certificates created in the data directory's tls folder
    #[arg(long, env = "RAFTKV_DEV_TLS", value_parser = FalseyValueParser::new())]
    tls: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// Signals that come closer together are one wish to stop: some programs send it to a process and
/// to its group.
const SIGNALS_APART: Duration = Duration::from_millis(500);

/// Runs the cluster until Ctrl-C, or until no node is left.
pub fn run(args: DevArgs) -> anyhow::Result<()> {
    super::runtime::start()?.block_on(run_cluster(&args))
}

async fn run_cluster(args: &DevArgs) -> anyhow::Result<()> {
    let program = std::env::current_exe().context("cannot find the path of the raftkv binary")?;
    let (sender, mut events) = mpsc::channel(1024);
    let ports = check_ports(args)?;
    let listener = listen_for_console(args.console_port, &ports).await?;
    let console_url = format!("http://{}/ui", listener.local_addr()?);
    let mut cluster = Cluster::new(args, console_url.clone())?;
    let data: Vec<_> = cluster.nodes.values().map(|node| node.data).collect();
    preflight::check(&args.data_dir, &data, &ports)?;
    let (security, console_url) = (&cluster.security.clone(), &console_url);
    let (program, recording) = (&program, &Recording::default());
    let launcher = Launcher { program, security, console_url, events: &sender, recording };
    // New nodes wait until a node has accepted its data, which may be of another number of nodes.
    let mut has_waiting = data.contains(&Data::Stored);
    cluster.start(&launcher, |data| !has_waiting || data != Data::Absent).await?;
    let (view, published) = watch::channel(cluster.view());
    recording.set_faults(cluster.faults());
    let api = Playground::new(cluster.endpoints(), published, sender.clone(), recording.clone());
    serve_console(listener, api, args);
    print_line(format_args!("{cluster}"));
    print_line(format_args!("Ctrl-C stops all nodes."));
    send_timer_and_signals(sender.clone());
    while let Some(event) = events.recv().await {
        match event {
            Event::Line(id, line) => {
                if let Some(members) = preflight::stored_members(&line).filter(|_| has_waiting) {
                    cluster.stop(&mut events).await;
                    return Err(preflight::other_size(&args.data_dir, members, args.nodes));
                }
                cluster.handle_line(id, &line);
                if has_waiting && line.contains(r#""message":"serving""#) {
                    has_waiting = false;
                    cluster.start(&launcher, |data| data == Data::Absent).await?;
                }
            }
            Event::Exited(id, status) => {
                cluster.handle_exit(id, status);
                if !cluster.nodes.values().any(|node| node.is_running() || node.state.is_killed) {
                    if cluster.is_announced && cluster.print_external_nodes()
                        || !cluster.has_failures
                    {
                        return Ok(());
                    }
                    bail!("all nodes have exited; see their errors above");
                }
            }
            Event::Control(id, action, reply) => {
                if let Some(node) = cluster.nodes.get_mut(&id) {
                    let _ = reply.send(node.control(id, action, &launcher).await);
                }
            }
            Event::Link(ends, is_cut, reply) => {
                let _ = reply.send(cluster.set_cut(ends, is_cut).await);
            }
            Event::SlowStart => cluster.explain_slow_start(),
            Event::Interrupted => break,
        }
        recording.set_faults(cluster.faults());
        view.send_replace(cluster.view());
    }
    let is_clean = cluster.stop(&mut events).await;
    cluster.print_external_nodes();
    if !is_clean {
        bail!("some nodes did not stop in time and were killed");
    }
    Ok(())
}

fn serve_console(listener: TcpListener, playground: Playground, args: &DevArgs) {
    let max_value_bytes = Limits::of_values(args.max_value_bytes).value_bytes() as usize;
    let options = http::Options { max_value_bytes, ..http::Options::default() };
    tokio::spawn(http::serve_playground(listener, Arc::new(playground), options));
}

fn send_timer_and_signals(sender: mpsc::Sender<Event>) {
    let reminder = sender.clone();
    tokio::spawn(async move {
        tokio::time::sleep(SLOW_START).await;
        reminder.send(Event::SlowStart).await
    });
    tokio::spawn(async move {
        if wait_for_signal().await.is_err() || sender.send(Event::Interrupted).await.is_err() {
            return;
        }
        // A second Ctrl-C skips the graceful stop. Duplicates of the first signal are ignored.
        tokio::time::sleep(SIGNALS_APART).await;
        if tokio::signal::ctrl_c().await.is_ok() {
            let _ = sender.send(Event::Interrupted).await;
        }
    });
}

async fn wait_for_signal() -> std::io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};

    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        result = tokio::signal::ctrl_c() => result,
        _ = terminate.recv() => Ok(()),
    }
}

/// Binds the console's port. `taken` has the nodes' ports, which are not bound yet.
async fn listen_for_console(
    port: Option<u16>,
    taken: &BTreeMap<u16, &str>,
) -> anyhow::Result<TcpListener> {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    if let Some(port) = port.filter(|port| *port != 0) {
        if let Some(flag) = taken.get(&port) {
            bail!("{flag} and --console-port overlap at port {port}");
        }
        return bind(port).await.with_context(|| format!("cannot listen on --console-port {port}"));
    }
    if port.is_none()
        && !taken.contains_key(&CONSOLE_PORT)
        && let Ok(listener) = bind(CONSOLE_PORT).await
    {
        return Ok(listener);
    }
    // Unsuitable ports stay bound, so that the system offers another.
    let mut unsuitable = Vec::new();
    loop {
        let listener = bind(0).await.context("cannot listen for the console")?;
        if !taken.contains_key(&listener.local_addr()?.port()) {
            return Ok(listener);
        }
        unsuitable.push(listener);
    }
}

/// Returns the nodes' ports and the flags that set them. Fails if two overlap.
fn check_ports(args: &DevArgs) -> anyhow::Result<BTreeMap<u16, &'static str>> {
    let mut taken = BTreeMap::new();
    let firsts = [
        ("--grpc-port", args.grpc_port),
        ("--http-port", args.http_port),
        ("--resp-port", args.resp_port),
    ];
    let sentinel = args.common.sentinel_port().map(|port| ("--sentinel-port", port));
    for (flag, first) in firsts.into_iter().chain(sentinel) {
        let Some(last) = first.checked_add(u16::from(args.nodes) - 1) else {
            bail!("{flag} {first} leaves too few ports for {} nodes", args.nodes);
        };
        for port in first..=last {
            if let Some(other) = taken.insert(port, flag) {
                bail!(
                    "{other} and {flag} overlap at port {port}; set them at least {} apart",
                    args.nodes
                );
            }
        }
    }
    Ok(taken)
}
