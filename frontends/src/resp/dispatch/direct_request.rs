//! The state of a [direct](super::direct) request: its idempotency key, and what has ended it.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::outcome::{Error, Unavailable};

use crate::backend::command_request::{Halt, RetryKey};

/// The reply to each command of the batch that ends a direct request.
pub(super) const HALTED: Reply = Reply::Error(Cow::Borrowed(b"ERR the request has ended"));

/// The progress of a request that has no connection.
pub(super) struct DirectRequest {
    pub(super) key: Option<Arc<dyn RetryKey>>,
    capacity: Option<Arc<AtomicUsize>>,
    /// The number of commands that the store has answered.
    answered: usize,
    pub(super) halt: Option<Halt>,
}

impl DirectRequest {
    pub(super) fn new(key: Option<Arc<dyn RetryKey>>, capacity: Option<Arc<AtomicUsize>>) -> Self {
        Self { key, capacity, answered: 0, halt: None }
    }

    /// Gives a batch the request's limit on replies and its idempotency key.
    pub(super) fn prepare(&self, batch: &mut Batch) {
        if let Some(capacity) = &self.capacity {
            batch.limit_reply_text(capacity.load(Ordering::Relaxed));
        }
        if let Some(key) = &self.key {
            key.attach(batch, self.answered);
        }
    }

    /// Counts a batch's replies. Fails it if they are about the idempotency key.
    pub(super) fn accept(&mut self, replies: Vec<Reply>) -> Result<Vec<Reply>, Error> {
        if self.key.as_ref().is_some_and(|key| key.is_refusal(&replies)) {
            self.halt = Some(Halt::Key(replies.into()));
            // Any error that counts the commands as rejected will do: `halt` has the reason.
            return Err(Error::Unavailable(Unavailable::Busy));
        }
        self.answered += replies.len();
        Ok(replies)
    }
}
