//! `/upstash/subscribe` and `/upstash/psubscribe`: a subscription that lasts for one request.
//!
//! The dispatcher treats it as any subscriber: it checks the channels, bounds the unread messages,
//! and ends the subscription when the user loses its permission.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Uri;
use axum::response::Response;
use bytes::Bytes;
use raftkv_storage::keyspace::{DbIndex, Reply};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_support::contain::contained;
use raftkv_support::task;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::events::Events;
use crate::backend::command_request::{
    CommandOutcome, CommandRequest, Commands, Delivery, Purpose,
};
use crate::http::access::auth::Requester;
use crate::http::app::App;
use crate::http::handlers::command::results::explain;
use crate::http::message::error::Failure;
use crate::http::watch::{WatcherSlot, event_stream};

const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The last event. Clients do not notice the end of a stream, but pass this to their listeners.
const ENDED: [&[u8]; 3] =
    [b"error", b"", b"ERR the subscription has ended and may miss messages; subscribe again"];

/// Subscribes, and returns the event stream once every node counts the subscriber.
pub(super) async fn start(
    app: &Arc<App>,
    requester: &Requester,
    uri: &Uri,
    verb: &'static str,
    names: Vec<Bytes>,
) -> Result<Response, Failure> {
    let slot = WatcherSlot::take(app)?;
    let mut commands = Commands::default();
    let words = [verb.as_bytes()].into_iter().chain(names.iter().map(Bytes::as_ref));
    commands.push(&words.collect::<Vec<_>>());
    let ((outcomes, mut reported), (sender, deliveries)) = (mpsc::channel(1), mpsc::channel(1));
    let request = CommandRequest {
        commands,
        purpose: Purpose::Subscription(sender),
        is_standalone: true,
        wants_resp2: true,
        peer: requester.login.peer(),
        caller: Arc::clone(requester.caller()?),
        has_node_token: requester.login.has_node_token,
        db: DbIndex::ZERO,
        key: None,
        capacity: None,
        outcomes,
    };
    let (server, stopped) = (app.dispatcher()?, Arc::clone(app));
    let (mut events, body) = Events::new();
    let subscription = async move {
        // One task, so that a dropped subscriber frees the message that it is being sent.
        let abandoned = events.abandoned();
        tokio::select! {
            biased;
            () = abandoned => return,
            () = stopped.stopping() => {}
            () = server.run(request) => {}
            () = relay(verb, names, deliveries, &mut events) => {}
        }
        events.end(&ENDED);
    };
    task::spawn(async move { contained("/upstash", pin!(subscription)).await.unwrap_or(()) });
    match reported.recv().await.and_then(|mut outcomes| outcomes.pop()) {
        Some(CommandOutcome::Reply(Reply::Error(text))) => Err(Failure::from_reply(&text)),
        Some(CommandOutcome::Reply(_)) => {
            let mut response = event_stream(body);
            response.extensions_mut().insert(slot);
            Ok(response)
        }
        Some(CommandOutcome::Halted(halt)) => Err(explain(app, halt, uri)),
        Some(CommandOutcome::NotRun) | None => {
            Err(Failure::Store(Error::Unavailable(Unavailable::Stopping)))
        }
    }
}

/// Writes a confirmation for each name, and then the messages.
async fn relay(
    verb: &str,
    names: Vec<Bytes>,
    mut deliveries: mpsc::Receiver<Delivery>,
    events: &mut Events,
) {
    let mut distinct = BTreeSet::new();
    for name in names {
        distinct.insert(name.clone());
        events.add(&[verb.as_bytes(), &name, distinct.len().to_string().as_bytes()]).await;
    }
    drop(distinct);
    loop {
        events.flush().await;
        match timeout(KEEP_ALIVE_INTERVAL, deliveries.recv()).await {
            Ok(Some(delivery)) => {
                for message in &delivery.messages {
                    events.add(message).await;
                }
            }
            Ok(None) => return,
            Err(_) => events.keep_alive(),
        }
    }
}
