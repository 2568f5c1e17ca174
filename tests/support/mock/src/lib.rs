//! Mock stores for frontend tests: an in-memory keyspace in place of a replicated node.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]
#![allow(missing_docs, reason = "items are public only so that the tests can import them")]

pub mod http;
pub mod resp;

use std::sync::{Arc, Mutex};

use raftkv_frontends::backend::{DispatcherSlot, SessionCalls};

/// The dispatcher of the newest server. A test may start several on one store.
#[derive(Default)]
struct LatestDispatcher(Mutex<Option<Arc<dyn SessionCalls>>>);

impl DispatcherSlot for LatestDispatcher {
    fn register(&self, dispatcher: Arc<dyn SessionCalls>) {
        *self.0.lock().unwrap() = Some(dispatcher);
    }

    fn current(&self) -> Option<Arc<dyn SessionCalls>> {
        self.0.lock().unwrap().clone()
    }
}
