//! A connection's wait for a blocking command: its timeout and its cancellation.

use std::time::Duration;

use raftkv_replica::Outcome;
use raftkv_replica::requests::Ticket;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::RecvError;
use tokio::time::{Instant, sleep_until};

use crate::requests::client::Arrival;
use crate::requests::queue::RequestQueue;

/// A blocking command that was sent to the event loop. Dropping it cancels the command.
pub(super) struct QueuedCommand<'a> {
    /// `None` once the command is cancelled or complete.
    pub(super) ticket: Option<Ticket>,
    pub(super) queue: &'a RequestQueue,
    pub(super) has_blocked: oneshot::Receiver<()>,
    pub(super) outcome: oneshot::Receiver<Outcome>,
}

impl QueuedCommand<'_> {
    /// Waits for the outcome, and cancels the command on `stop`. Returns `None` if the first
    /// attempt or the cancellation exceeds `timeout`; the time blocked does not count. The timeout
    /// may grow during the wait.
    pub(super) async fn wait(
        mut self,
        blocked: oneshot::Sender<()>,
        mut stop: oneshot::Receiver<()>,
        timeout: impl Fn() -> Option<Duration>,
    ) -> Option<Result<Outcome, RecvError>> {
        let (mut blocked, mut since) = (Some(blocked), Some(Instant::now()));
        loop {
            let deadline = since.and_then(|since| Some(since + timeout()?));
            tokio::select! {
                biased;
                outcome = &mut self.outcome => {
                    self.ticket = None;
                    return Some(outcome);
                }
                signal = &mut self.has_blocked, if blocked.is_some() => {
                    let blocked = blocked.take().filter(|_| signal.is_ok());
                    // Fails only if the client has disconnected.
                    let _ = blocked.map(|blocked| blocked.send(()));
                    since = since.filter(|_| self.ticket.is_none());
                }
                _ = &mut stop, if self.ticket.is_some() => {
                    self.cancel();
                    since = Some(Instant::now());
                }
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    if since.map(|since| since.elapsed()) >= timeout() {
                        return None;
                    }
                }
            }
        }
    }

    fn cancel(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            self.queue.push(Arrival::Cancel(ticket), Instant::now());
        }
    }
}

impl Drop for QueuedCommand<'_> {
    fn drop(&mut self) {
        self.cancel();
    }
}
