//! `raftkv dev`: runs a local cluster in one terminal.
//!
//! Each node is a separate `raftkv serve` process, so it can be killed to try out failover. The
//! status table is built from the nodes' JSON log lines. A node that exits is restarted only on
//! request. Its command line is printed too, and later tables probe its port to detect a manual
//! restart. This process serves the application port and a console for each shard, which therefore
//! outlive every node.

mod announce;
mod app_port;
mod cluster;
mod layout;
mod playground;
mod preflight;
mod process;
mod recording;
mod restart;
mod security;
mod supervisor;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::builder::FalseyValueParser;
use raftkv_config::sources::environment::{port_variable, unless_empty};
use raftkv_config::{CommonArgs, ReadMode, protection, value_bytes};
use raftkv_frontends::http;
use raftkv_replica::limits::Limits;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::output::{CodedError, print_line};
use announce::SLOW_START;
use cluster::Cluster;
use layout::{Layout, node_id};
use playground::Playground;
use preflight::Data;
use process::{DevEvent, Launcher};
use recording::Recording;
use security::Security;
use supervisor::Supervisor;

const CONSOLE_PORT: u16 = 8750;

/// The arguments of `raftkv dev`.
#[derive(Clone, Debug, clap::Args)]
pub struct DevArgs {
    /// Number of nodes (1 to 9), named A, B, C, …
    #[arg(long, env = "RAFTKV_DEV_NODES", default_value_t = 3, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,
    /// Number of shards, each with --nodes nodes; at most 26 nodes in all
    #[arg(long, env = unless_empty("RAFTKV_SHARDS"), default_value_t = 1, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    shards: u16,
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
    /// Redis port of the first node; the other nodes use the following ports. Without shards, the
    /// port below it, or else any free port, has a proxy that hides the failure of any node
    #[arg(long, env = port_variable("RAFTKV_RESP_PORT"))]
    #[arg(default_value_t = 7001, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65526))]
    resp_port: u16,
    /// Port of the console and playground; further shards use the following ports [default: 8750,
    /// or any free port if that is taken]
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
    crate::runtime::start()?.block_on(run_cluster(&args))
}

async fn run_cluster(args: &DevArgs) -> anyhow::Result<()> {
    let layout = Layout::new(args.shards, args.nodes)?;
    if layout.shards > 1 {
        args.common.check_sharded()?;
    }
    let (sender, events) = mpsc::channel(1024);
    let ports = check_ports(args, layout.total())?;
    let mut listeners = Vec::new();
    for shard in 0..layout.shards {
        listeners.push(listen_for_console(args.console_port, shard, &ports).await?);
    }
    let ids = Vec::from_iter((0..layout.total()).map(node_id));
    let tls_dir = args.tls.then(|| args.data_dir.join("tls"));
    let security = Security::prepare(&args.common.users, tls_dir, &ids)?;
    let has_users = protection::has_stored_users(&args.data_dir.join(ids[0].as_str()));
    protection::check_password(security.users(), has_users)?;
    let data = Vec::from_iter(ids.iter().map(|id| Data::of(&args.data_dir.join(id.as_str()))));
    preflight::check(&args.data_dir, &data, &ports)?;
    layout.check(&args.data_dir)?;
    // The proxy does not support shards.
    let mut app_listener = match layout.shards {
        1 => Some(listen_preferably(Some(args.resp_port - 1), &ports).await?),
        _ => None,
    };
    restart::listen(&sender)?;
    let (mut groups, mut app_port) = (Vec::new(), None);
    for (index, listener) in (0..).zip(listeners) {
        let launcher = Launcher {
            security: security.clone(),
            console_url: format!("http://{}/ui", listener.local_addr()?),
            events: sender.clone(),
            recording: Recording::default(),
        };
        let mut group = Cluster::new(args, layout, index, launcher);
        let defers_new_nodes = group.defers_new_nodes;
        group.start(|data| !defers_new_nodes || data != Data::Absent).await?;
        group.publish();
        serve_console(listener, group.playground(), args);
        if let Some(listener) = app_listener.take() {
            app_port = Some(group.serve_app_port(listener)?);
        }
        print_line(&group);
        groups.push(group);
    }
    print_line("Ctrl-C stops all nodes.");
    send_timer_and_signals(sender);
    Supervisor { args, layout, security, groups, app_port }.run(events).await
}

fn serve_console(listener: TcpListener, playground: Playground, args: &DevArgs) {
    let max_value_bytes = Limits::of_values(args.max_value_bytes).value_bytes() as usize;
    let options = http::Options { max_value_bytes, ..http::Options::default() };
    tokio::spawn(http::serve_playground(listener, Arc::new(playground), options));
}

fn send_timer_and_signals(sender: mpsc::Sender<DevEvent>) {
    let reminder = sender.clone();
    tokio::spawn(async move {
        tokio::time::sleep(SLOW_START).await;
        reminder.send(DevEvent::SlowStart).await
    });
    tokio::spawn(async move {
        let Ok(signalled) = crate::runtime::stop_signal() else { return };
        signalled.await;
        if sender.send(DevEvent::Interrupted).await.is_err() {
            return;
        }
        // A second Ctrl-C skips the graceful stop. Duplicates of the first signal are ignored.
        tokio::time::sleep(SIGNALS_APART).await;
        if tokio::signal::ctrl_c().await.is_ok() {
            let _ = sender.send(DevEvent::Interrupted).await;
        }
    });
}

/// Binds a shard's console port. `taken` has the nodes' ports, which are not bound yet.
async fn listen_for_console(
    port: Option<u16>,
    shard: u16,
    taken: &BTreeMap<u16, &str>,
) -> anyhow::Result<TcpListener> {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    if let Some(port) = port.filter(|port| *port != 0) {
        let port = port
            .checked_add(shard)
            .ok_or_else(|| CodedError::usage("--console-port leaves too few ports"))?;
        if let Some(flag) = taken.get(&port) {
            bail!(CodedError::usage(format!("{flag} and --console-port overlap at port {port}")));
        }
        return bind(port).await.with_context(|| format!("cannot listen on --console-port {port}"));
    }
    listen_preferably(port.is_none().then_some(CONSOLE_PORT + shard), taken).await
}

/// Binds `port`, or any free port if that is in use or in `taken`.
async fn listen_preferably(
    port: Option<u16>,
    taken: &BTreeMap<u16, &str>,
) -> anyhow::Result<TcpListener> {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    if let Some(port) = port.filter(|port| !taken.contains_key(port))
        && let Ok(listener) = bind(port).await
    {
        return Ok(listener);
    }
    // Unsuitable ports stay bound, so that the system offers another.
    let mut unsuitable = Vec::new();
    loop {
        let listener = bind(0).await.context("cannot listen on any free port")?;
        if !taken.contains_key(&listener.local_addr()?.port()) {
            return Ok(listener);
        }
        unsuitable.push(listener);
    }
}

/// Returns the nodes' ports and the flags that set them. Fails if two overlap.
fn check_ports(args: &DevArgs, nodes: u16) -> anyhow::Result<BTreeMap<u16, &'static str>> {
    let mut taken = BTreeMap::new();
    let firsts = [
        ("--grpc-port", args.grpc_port),
        ("--http-port", args.http_port),
        ("--resp-port", args.resp_port),
    ];
    let sentinel = args.common.sentinel_port().map(|port| ("--sentinel-port", port));
    for (flag, first) in firsts.into_iter().chain(sentinel) {
        let Some(last) = first.checked_add(nodes - 1) else {
            let message = format!("{flag} {first} leaves too few ports for {nodes} nodes");
            bail!(CodedError::usage(message));
        };
        for port in first..=last {
            if let Some(other) = taken.insert(port, flag) {
                bail!(CodedError::usage(format!(
                    "{other} and {flag} overlap at port {port}; set them at least {nodes} apart"
                )));
            }
        }
    }
    Ok(taken)
}
