//! Blocked clients (BLPOP and similar): their reply channels, indexed by request and by ticket.

use std::collections::BTreeMap;

use tokio::sync::oneshot;

use crate::node::request::Ticket;
use crate::replica::{Outcome, RequestId};

#[derive(Debug)]
pub(super) struct BlockedClient {
    pub(super) ticket: Ticket,
    /// Signalled when the first attempt finds nothing.
    pub(super) blocked: Option<oneshot::Sender<()>>,
    pub(super) reply: oneshot::Sender<Outcome>,
}

#[derive(Debug, Default)]
pub(super) struct BlockedClients {
    clients: BTreeMap<RequestId, BlockedClient>,
    requests: BTreeMap<Ticket, RequestId>,
}

impl BlockedClients {
    pub(super) fn insert(&mut self, request: RequestId, client: BlockedClient) {
        self.requests.insert(client.ticket, request);
        self.clients.insert(request, client);
    }

    /// Returns the request with this ticket, unless it has completed.
    pub(super) fn request(&self, ticket: Ticket) -> Option<RequestId> {
        self.requests.get(&ticket).copied()
    }

    pub(super) fn notify_blocked(&mut self, request: RequestId) {
        let client = self.clients.get_mut(&request);
        if let Some(blocked) = client.and_then(|client| client.blocked.take()) {
            let _ = blocked.send(());
        }
    }

    /// Removes a client and returns its reply channel.
    pub(super) fn remove(&mut self, request: RequestId) -> Option<oneshot::Sender<Outcome>> {
        let client = self.clients.remove(&request)?;
        self.requests.remove(&client.ticket);
        Some(client.reply)
    }
}
