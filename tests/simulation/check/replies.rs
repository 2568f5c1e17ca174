//! Reply check: each request is answered at most once, by the server that accepted it, with its own
//! replies.

use std::collections::BTreeMap;

use super::violation;

/// Names a request: the server, its life, the number it gave.
pub(crate) type RequestKey = (usize, u32, u64);

#[derive(Debug, Default)]
pub(crate) struct Replies {
    /// Who waits for what.
    open: BTreeMap<RequestKey, u32>,
}

impl Replies {
    /// A server takes a client's request.
    pub(crate) fn takes(&mut self, request: RequestKey, client: u32) {
        if self.open.insert(request, client).is_some() {
            violation!("replies", "the request {request:?} is taken twice");
        }
    }

    /// A server answers; returns whose request it was.
    pub(crate) fn answers(&mut self, request: RequestKey) -> u32 {
        match self.open.remove(&request) {
            Some(client) => client,
            None => violation!("replies", "{request:?} was answered but is not pending"),
        }
    }

    /// A server has ended, and its connections with it.
    pub(crate) fn forgets(&mut self, node: usize) {
        self.open.retain(|(server, _, _), _| *server != node);
    }

    /// Returns whether somebody waits for an answer.
    pub(crate) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }
}
