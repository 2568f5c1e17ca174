//! Departure: decides whether the end of a connection's input cancels the request in progress.
//!
//! Hyper drops a request as soon as the input ends. But a script may send a write and close its
//! connection without waiting, or close only the sending half. So the end of the input is hidden
//! from hyper during a write, until the client [had a reason to give up](Disruptions::until_left).
//! That is the rule of Redis connections too.

use std::cell::Cell;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use raftkv_support::task::BoxFuture;

use crate::backend::Services;
use crate::services::disruptions::Disruptions;
use crate::services::metrics::Metrics;

tokio::task_local! {
    /// Whether the connection's current request continues after the end of the input.
    static OUTLASTS_INPUT: Cell<bool>;
}

/// Runs a connection, whose stream and handlers may then use this module.
pub(super) fn scope<F: Future>(connection: F) -> impl Future<Output = F::Output> {
    OUTLASTS_INPUT.scope(Cell::new(false), connection)
}

/// Sets whether the current request continues after the end of the input.
pub(super) fn set_outlasts_input(outlasts: bool) {
    let _ = OUTLASTS_INPUT.try_with(|it| it.set(outlasts));
}

/// Makes the end of the input cancel the current request at once. A blocking command needs this, so
/// that it takes no element for a client that has gone.
pub(super) async fn cancel_at_end_of_input() {
    set_outlasts_input(false);
    // The input may have ended already. Yielding makes hyper read again.
    tokio::task::yield_now().await;
}

/// Delays the end of one connection's input.
pub(super) struct Departure {
    disruptions: Arc<Disruptions>,
    metrics: Arc<Metrics>,
    wait: Option<BoxFuture<'static, ()>>,
}

impl Departure {
    pub(super) fn new(services: &Services) -> Self {
        let (disruptions, metrics) = (services.disruptions.clone(), services.metrics.clone());
        Self { disruptions, metrics, wait: None }
    }

    /// Called when the input has ended during a request. Ready once that request may be dropped.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if OUTLASTS_INPUT.try_with(Cell::get).unwrap_or(false) {
            let wait = self.wait.get_or_insert_with(|| {
                let disruptions = Arc::clone(&self.disruptions);
                Box::pin(async move { disruptions.until_left(Duration::ZERO).await })
            });
            ready!(wait.as_mut().poll(context));
            self.wait = None;
            set_outlasts_input(false);
            self.metrics.record_departure();
        }
        Poll::Ready(())
    }
}
