//! `raftkv serve`: sets up logging, signal handlers and the runtime, then runs one node.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::OptionFuture;
use raftkv_config::ServeArgs;
use raftkv_config::protection;
use raftkv_node as node;
use raftkv_node::{Host, Restart, Stop};
use raftkv_storage::platform;
use raftkv_support::{task, vital};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;
use tracing::{info, warn};

use super::stdin;
use crate::log;
use crate::restart::{self, SignalThread, without_signals};
use crate::runtime::stop_signal;

/// Runs a node until SIGTERM or SIGINT. With `--check`, only checks its configuration.
pub fn run(args: ServeArgs) -> anyhow::Result<()> {
    if args.operations.only_checks() {
        return super::check::run(args);
    }
    match serve(args) {
        Err(error) if error.is::<Restart>() => Err(restart::exec()).context(Restart),
        result => {
            platform::process().block_stop_signals(false);
            result
        }
    }
}

fn serve(args: ServeArgs) -> anyhow::Result<()> {
    platform::process().restore_name();
    raftkv_storage::platform::allocator::limit_libc_arenas();
    raftkv_storage::platform::allocator::purge_promptly();
    raftkv_storage::fs::explain_sigbus().context("cannot install the SIGBUS handler")?;
    // One live key keeps a whole huge page resident: a million small keys used 10 to 20% more
    // memory and were no faster.
    platform::process().disable_huge_pages();
    let _flush = without_signals(|| log::init(&args.log, args.log_format))?;
    if platform::is_portable() {
        let variable = platform::PORTABLE_VARIABLE;
        warn!("using the portable platform layer; unset {variable} outside tests");
    }
    let host = Host::dedicated(args.stop_on_stdin_end);
    let watch_stdin = || without_signals(|| stdin::watch(Arc::clone(&host)));
    let stdin_end = args.stop_on_stdin_end.then(watch_stdin).transpose()?;
    let config = args.check()?;
    protection::check_protection(&config)?;
    // The Raft thread's runtime. The node starts its I/O threads itself.
    let runtime =
        vital::runtime(config.limits.worker_threads()).context("cannot start the async runtime")?;
    let result = task::block_on(&runtime, async {
        let (signalled, signalled_meanwhile) = (stop_signal()?, stop_signal()?);
        survive_hangups(config.security.tls.is_some())?;
        let signals = SignalThread::start().context("cannot start the signal thread")?;
        let stop = async move {
            tokio::select! {
                () = signalled => Stop::Alone,
                Some(_) = OptionFuture::from(stdin_end) => Stop::WithOthers,
            }
        };
        let result = node::run_on(host, config, Box::pin(stop)).await;
        signals.stop();
        // A signal that has arrived since the node decided to restart cancels the restart.
        let is_cancelled = result.as_ref().is_err_and(anyhow::Error::is::<Restart>)
            && timeout(Duration::from_millis(1), signalled_meanwhile).await.is_ok();
        if is_cancelled { Ok(()) } else { result }
    });
    // Work on blocking threads (a snapshot under way) is of no use to a process that ends.
    runtime.shutdown_background();
    result
}

/// Handles SIGHUP so that it does not kill the node. The TLS reloader has its own listener.
fn survive_hangups(has_tls: bool) -> anyhow::Result<()> {
    let mut hangups = signal(SignalKind::hangup()).context("cannot install the SIGHUP handler")?;
    task::spawn(async move {
        // The handler stays installed after its listener is dropped.
        while !has_tls && hangups.recv().await.is_some() {
            info!("ignoring SIGHUP: only TLS files are reloaded, and this node has none");
        }
    });
    Ok(())
}
