//! Message relay: passes the pub/sub messages of a direct request to its caller.
//!
//! Messages wait in the client's mailbox, so the limits and the revocation of a connection apply.

use tokio::sync::{mpsc, oneshot};

use super::context::ClientContext;
use super::sink::REQUEST_COST_BYTES;
use crate::backend::command_request::Delivery;

/// The most memory of the messages that leave the mailbox together.
const DELIVERY_BYTES_MAX: usize = 32 << 10;

/// Relays messages until the server stops or the receiver is dropped.
pub(super) async fn run(context: ClientContext<'_>, receiver: mpsc::Sender<Delivery>) {
    let ClientContext { shared, client } = context;
    shared.runtimes.register();
    while !client.is_stopping() {
        let Some(end) = client.mailbox.end() else {
            client.notified().await;
            continue;
        };
        let (mut messages, mut bytes) = (Vec::new(), 0);
        let next = client.mailbox.take(end, |frame| {
            bytes += frame.body.len() + REQUEST_COST_BYTES;
            let fits = bytes <= DELIVERY_BYTES_MAX;
            messages.extend(fits.then(|| frame.parts()));
            fits
        });
        // A large message stays in the mailbox, and counts against its limit, until it is sent.
        let large = next.filter(|_| messages.is_empty());
        messages.extend(large.iter().map(|(_, frame)| frame.parts()));
        let (_pending, sent) = oneshot::channel();
        if receiver.send(Delivery { messages, _pending }).await.is_err() {
            return;
        }
        let _ = sent.await;
        if let Some((position, _)) = large {
            client.mailbox.take(position + 1, |_| true);
        }
    }
}
