//! Reply check: each request is answered at most once, by the server that accepted it, with its own
//! replies.

use std::collections::BTreeMap;

use super::violation;

/// Identifies a request: the server, the `Server::life` of its process, and its request id.
pub(crate) type RequestKey = (usize, u32, u64);

#[derive(Debug, Default)]
pub(crate) struct Replies {
    /// The client of each unanswered request.
    open: BTreeMap<RequestKey, u32>,
}

impl Replies {
    /// Records that a server has accepted a client's request.
    pub(crate) fn takes(&mut self, request: RequestKey, client: u32) {
        if self.open.insert(request, client).is_some() {
            violation!("replies", "the request {request:?} is taken twice");
        }
    }

    /// Records that a server has answered a request, and returns the request's client.
    pub(crate) fn answers(&mut self, request: RequestKey) -> u32 {
        match self.open.remove(&request) {
            Some(client) => client,
            None => violation!("replies", "{request:?} was answered but is not pending"),
        }
    }

    /// Forgets the requests of a process that has ended, because their connections are closed.
    pub(crate) fn forgets(&mut self, node: usize) {
        self.open.retain(|(server, _, _), _| *server != node);
    }

    /// Returns whether any request is unanswered.
    pub(crate) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }
}
