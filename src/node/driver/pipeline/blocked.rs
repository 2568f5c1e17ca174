//! Blocked clients (BLPOP and similar): their reply channels, indexed by request and by ticket.

use std::collections::BTreeMap;

use raftkv_replica::RequestId;
use raftkv_replica::router::JobId;
use raftkv_storage::keyspace::memory::Reservation;

use crate::requests::request::{BlockedClient, Ticket};
use crate::requests::responder::Responder;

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

    pub(super) fn request(&self, ticket: Ticket) -> Option<RequestId> {
        self.requests.get(&ticket).copied()
    }

    /// Returns the router's job that a request belongs to, if any.
    pub(super) fn job(&self, request: RequestId) -> Option<JobId> {
        match self.clients.get(&request)?.ticket {
            Ticket::Job(job) => Some(job),
            Ticket::Client(_) => None,
        }
    }

    pub(super) fn has_disconnected(&self, request: RequestId) -> bool {
        self.clients.get(&request).is_none_or(|client| client.reply.is_closed())
    }

    pub(super) fn take_reservation(&mut self, request: RequestId) -> Option<Reservation> {
        self.clients.get_mut(&request)?.reservation.take()
    }

    pub(super) fn notify_blocked(&mut self, request: RequestId) {
        self.take_reservation(request);
        let client = self.clients.get_mut(&request);
        if let Some(blocked) = client.and_then(|client| client.blocked.take()) {
            let _ = blocked.send(());
        }
    }

    /// Removes a client and returns its reply channel.
    pub(super) fn remove(&mut self, request: RequestId) -> Option<Responder> {
        let client = self.clients.remove(&request)?;
        self.requests.remove(&client.ticket);
        Some(client.reply)
    }
}
