//! Departure: decides that a client has left, so that its waiting writes never start.
//!
//! A library that gives up on a request closes its connection, and repeats the request on a new
//! one. But a client that has only half-closed its connection looks the same, and still waits for
//! its replies. So the end of the input counts as a departure only if the client had a reason to
//! give up: the node is [disrupted](crate::disruptions), or a request has waited for
//! [`GRACE_PERIOD`].
//!
//! The store then refuses the requests that it has not started, which stops the rest of the
//! pipeline. All other requests still get their replies.

use std::pin::pin;
use std::time::{Duration, Instant};

use raftkv_storage::keyspace::memory::Reservation;
use raftkv_storage::outcome::{Error, Unavailable};
use tokio::time::{sleep, sleep_until};

use super::context::ClientContext;
use super::sink::Sink;
use crate::backend::Slot;
use crate::services::disruptions::GRACE_PERIOD;

/// The error of a write that has not started, because its client has left.
const WITHDRAWN: Error = Error::Unavailable(Unavailable::Busy);
/// After a wait of this length, a connection reads ahead to find the end of its input.
pub(crate) const LONG_WAIT: Duration = Duration::from_millis(100);
/// How long after a retransmitted request the end of its connection may arrive.
const ROUND_TRIP: Duration = Duration::from_millis(50);

/// The reasons for which a connection's next write may be one whose client has left already.
#[derive(Debug)]
pub(crate) struct Doubts {
    /// The end of the last wait of more than [`LONG_WAIT`].
    long_wait_ended: Option<Instant>,
    /// Whether the input so far has waited in a way that makes clients give up.
    is_late: bool,
    /// The number of the process's pauses before the connection's last write.
    pauses: u64,
}

impl Doubts {
    pub(super) fn new(context: ClientContext<'_>) -> Self {
        let disruptions = &context.shared.backend.services.disruptions;
        // The connection may have spent the pause in the accept queue.
        let is_older = disruptions.is_active() && disruptions.expects_retransmissions();
        let pauses = disruptions.pauses().wrapping_sub(is_older.into());
        Self { long_wait_ended: None, is_late: false, pauses }
    }

    /// Takes note of the time that a request has just taken. `may_be_slow` means that it can take
    /// long on a healthy node, as a script does.
    #[inline]
    pub(super) fn note_wait(
        &mut self,
        context: ClientContext<'_>,
        time: Duration,
        may_be_slow: bool,
    ) {
        if time > LONG_WAIT {
            self.long_wait_ended = Some(Instant::now());
            self.is_late |= time >= GRACE_PERIOD && !may_be_slow
                || context.shared.backend.services.disruptions.was_active_within(time);
        }
    }

    pub(crate) fn is_late(&self) -> bool {
        self.is_late
    }

    /// Reports that all input has been answered, and that the client is still there.
    pub(crate) fn note_idle(&mut self) {
        self.is_late = false;
    }

    /// Returns whether the next write has waited behind another request for so long that its client
    /// may have left. A blocking command takes an element, so a short wait is enough for it.
    #[inline]
    fn has_waited(&self, is_blocking: bool) -> bool {
        self.is_late
            || is_blocking && self.long_wait_ended.is_some_and(|ended| ended.elapsed() < LONG_WAIT)
    }

    /// Returns whether a write needs [`Doubts::settle`], even without CLIENT PAUSE.
    #[inline]
    pub(super) fn has_any(&self, context: ClientContext<'_>, is_blocking: bool) -> bool {
        self.has_waited(is_blocking)
            || self.pauses != context.shared.backend.services.disruptions.pauses()
    }

    /// Waits for the end of CLIENT PAUSE. Fails a write if its input has ended by then, and it has
    /// waited for that or any other reason.
    pub(super) async fn settle(
        &mut self,
        ClientContext { shared, client }: ClientContext<'_>,
        sink: &mut impl Sink,
        is_write: bool,
        is_blocking: bool,
    ) -> Result<(), Error> {
        let disruptions = &shared.backend.services.disruptions;
        let pauses = disruptions.pauses();
        // Only the first write after a pause of the process can have been sent during it.
        let is_retransmitted = is_write
            && std::mem::replace(&mut self.pauses, pauses) != pauses
            && disruptions.expects_retransmissions();
        let may_have_left = is_retransmitted
            || is_write && (self.has_waited(is_blocking) || shared.pause.is_active());
        let ready = async {
            if is_retransmitted {
                sleep(ROUND_TRIP).await;
            }
            shared.pause.wait(|| is_write).await;
        };
        tokio::select! {
            biased;
            () = sink.wait_for_eof(), if may_have_left => {
                shared.backend.services.metrics.record_departure();
                Err(WITHDRAWN)
            }
            () = ready => {
                self.is_late &= !is_write;
                Ok(())
            }
            () = client.asked_to_stop() => Err(Error::Unavailable(Unavailable::Stopping)),
        }
    }
}

/// Completes once the client has left, which has `waited` for a request so far.
pub(crate) async fn wait(context: ClientContext<'_>, sink: &mut impl Sink, waited: Duration) {
    let (started, services) = (tokio::time::Instant::now(), &context.shared.backend.services);
    sink.wait_for_eof().await;
    services.disruptions.until_left(waited + started.elapsed()).await;
    services.metrics.record_departure();
}

/// Abandons a reservation on drop, which also covers a killed client or a cancelled HTTP request.
struct Guard<'a>(&'a Reservation);

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

/// Waits for the outcome of a batch. If the client leaves, withdraws the batch through `slot`, and
/// stops a long read through its `reservation`. A tracking client gets its invalidations during a
/// long wait, because it goes on using its cache.
pub(super) async fn watch<T>(
    context: ClientContext<'_>,
    sink: &mut impl Sink,
    outcome: impl Future<Output = T>,
    slot: Option<&Slot>,
    reservation: Option<&Reservation>,
    is_tracking: bool,
) -> T {
    let (mut outcome, mut guard) = (pin!(outcome), reservation.map(Guard));
    let (started, mut has_left) = (tokio::time::Instant::now(), false);
    loop {
        let left = async {
            // Reading ahead at once would slow down pipelines on a healthy node.
            if slot.is_none() || !context.shared.backend.services.disruptions.is_active() {
                sleep_until(started + if slot.is_some() { LONG_WAIT } else { GRACE_PERIOD }).await;
            }
            wait(context, sink, started.elapsed()).await;
        };
        let invalidated = async {
            context.client.invalidated().await;
            sleep_until(started + LONG_WAIT).await;
        };
        let is_invalidated = tokio::select! {
            biased;
            outcome = &mut outcome => return outcome,
            () = left, if !has_left => false,
            () = invalidated, if is_tracking => true,
        };
        if is_invalidated {
            sink.send_invalidations(context.client.push_protocol().unwrap_or_default());
            // A write error recurs at the next write.
            let _ = sink.flush().await;
        } else {
            slot.into_iter().for_each(Slot::withdraw);
            drop(guard.take());
            has_left = true;
        }
    }
}
