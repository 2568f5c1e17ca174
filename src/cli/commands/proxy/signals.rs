//! The proxy's signals: SIGTERM and SIGINT stop it, and SIGHUP reloads it.
//!
//! A reload runs the program by the name with which it was started, so it takes up a new binary as
//! well as new settings. That program is first run with `--check`, while the clients are served.

use std::convert::Infallible;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use raftkv_proxy_server::{Handover, Order};
use raftkv_storage::platform;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;
use tracing::{error, info};

use crate::restart::SignalThread;

const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// The signals that stop the proxy.
struct Stops([Signal; 2]);

impl Stops {
    async fn next(&mut self) {
        let [terminate, interrupt] = &mut self.0;
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
}

pub(super) struct Signals {
    stops: Stops,
    hangups: Signal,
    thread: Option<SignalThread>,
    stop_delay: Duration,
    /// Whether a signal to stop has arrived during a reload.
    is_stopping: bool,
}

impl Signals {
    pub(super) fn install(stop_delay: Duration) -> anyhow::Result<Self> {
        let install = |kind| signal(kind).context("cannot install a signal handler");
        let stops = Stops([install(SignalKind::terminate())?, install(SignalKind::interrupt())?]);
        let (hangups, thread) = (install(SignalKind::hangup())?, Some(SignalThread::start()?));
        Ok(Self { stops, hangups, thread, stop_delay, is_stopping: false })
    }

    /// Waits until the proxy must stop, or may be reloaded.
    pub(super) async fn next_order(&mut self) -> Order {
        let reloading = async {
            while self.hangups.recv().await.is_some() {
                match check_next_program().await {
                    Ok(()) => return,
                    Err(error) => {
                        error!("the proxy does not reload, and runs as before: {error:#}")
                    }
                }
            }
            std::future::pending().await
        };
        if !self.is_stopping {
            tokio::select! {
                biased;
                () = self.stops.next() => {}
                () = reloading => return Order::Suspend,
            }
        }
        if !self.stop_delay.is_zero() {
            info!(delay = ?self.stop_delay, "the proxy goes on serving until its stop (--stop-delay)");
            let _ = timeout(self.stop_delay, self.stops.next()).await;
        }
        Order::Stop
    }

    /// Replaces this program. If it returns, this one must continue with the suspended clients.
    pub(super) async fn reload(&mut self, state: &Handover) -> anyhow::Result<()> {
        // Later signals wait for the next program. An earlier one would be lost with this one.
        self.thread.take().into_iter().for_each(SignalThread::stop);
        self.is_stopping = timeout(Duration::from_millis(1), self.stops.next()).await.is_ok();
        if !self.is_stopping {
            let Err(error) = exec(state);
            error!("the proxy does not reload, and runs as before: {error:#}");
        }
        self.thread = Some(SignalThread::start()?);
        Ok(())
    }
}

/// Returns a command with this process' arguments, after `flags`, for the subcommand `proxy`.
fn next_program(flags: &[&str]) -> Command {
    let arguments = crate::arguments::original();
    let after = arguments.iter().skip(1).position(|it| it == "proxy").map_or(1, |at| at + 2);
    let mut command = Command::new(&arguments[0]);
    command.args(&arguments[1..after]).args(flags).args(&arguments[after..]);
    command
}

async fn check_next_program() -> anyhow::Result<()> {
    let mut command = next_program(&["--check"]);
    Handover::ask_for_check(&mut command);
    let name = command.get_program().display().to_string();
    let mut command = tokio::process::Command::from(command);
    let running = timeout(CHECK_TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).output());
    let output = running.await.map_err(std::io::Error::from).flatten();
    let output = output.with_context(|| format!("cannot run {name}"))?;
    let reason = String::from_utf8_lossy(&output.stderr);
    let status = output.status;
    ensure!(status.success(), "{name} proxy --check fails ({status}): {}", reason.trim());
    Ok(())
}

fn exec(state: &Handover) -> anyhow::Result<Infallible> {
    // The state has the clients' passwords.
    let file = platform::process().memory_file().unwrap_or_else(tempfile::tempfile)?;
    state.exec(next_program(&[]), file)
}
