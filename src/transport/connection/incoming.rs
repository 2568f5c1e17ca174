//! A request stream that also reports progress within a message.
//!
//! On a slow link one message can take longer than an election timeout, and the heartbeats queue
//! behind it. Its arriving bytes stand in for them.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Interval, MissedTickBehavior};
use tonic::{Request, Status, Streaming};

/// Signals that a connection has received bytes of a large message. The listener attaches it to
/// each request.
#[derive(Clone, Debug, Default)]
pub(crate) struct BulkBytes(pub(crate) Arc<Notify>);

pub(crate) enum Event<T> {
    Message(T),
    /// Part of a message has arrived since the last event.
    Progress,
    End,
}

pub(crate) struct Incoming<T> {
    stream: Streaming<T>,
    bytes: BulkBytes,
    ticks: Interval,
}

impl<T> Incoming<T> {
    /// Progress is reported at most once per `interval`.
    pub(crate) fn new(request: Request<Streaming<T>>, interval: Duration) -> Self {
        let bytes = request.extensions().get().cloned().unwrap_or_default();
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { stream: request.into_inner(), bytes, ticks }
    }

    pub(crate) async fn next(&mut self) -> Result<Event<T>, Status> {
        // An idle stream sets no timer.
        let progress = async {
            self.bytes.0.notified().await;
            self.ticks.tick().await
        };
        tokio::select! {
            biased;
            message = self.stream.message() => Ok(message?.map_or(Event::End, Event::Message)),
            _ = progress => Ok(Event::Progress),
        }
    }
}
