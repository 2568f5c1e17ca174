//! The single-threaded Tokio runtime of the subcommands, and their signal handlers.

use std::io;

use anyhow::{Context, bail};
use tokio::signal::unix::{Signal, SignalKind, signal};

pub(crate) fn start() -> anyhow::Result<tokio::runtime::Runtime> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.context("cannot start the async runtime")
}

/// Returns a future that resolves once SIGTERM or SIGINT has arrived after this call.
pub(crate) fn stop_signal() -> anyhow::Result<impl Future<Output = ()>> {
    let mut terminate =
        signal(SignalKind::terminate()).context("cannot install the SIGTERM handler")?;
    let mut interrupt =
        signal(SignalKind::interrupt()).context("cannot install the SIGINT handler")?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

/// Handlers for the signals that would end the process before it has cleaned up.
pub(crate) struct Signals([Signal; 2]);

impl Signals {
    pub(crate) fn install() -> io::Result<Self> {
        // With a handler, exceeding the file size limit is an ordinary write error.
        drop(signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw()))?);
        Ok(Self([signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?]))
    }

    /// Awaits `work`, or fails on a signal.
    pub(crate) async fn interrupt<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> anyhow::Result<T> {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            result = work => Ok(result),
            _ = interrupt.recv() => bail!("interrupted by SIGINT"),
            _ = terminate.recv() => bail!("interrupted by SIGTERM"),
        }
    }
}
