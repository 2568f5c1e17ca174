//! Mock stores for frontend tests: an in-memory keyspace in place of a replicated node.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]
#![allow(missing_docs, reason = "items are public only so that the tests can import them")]

mod defaults;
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

/// Panics with a formatted message, as a bug that quotes a client's value would.
fn panic_if(panics: bool) {
    assert!(!panics, "{}", String::from("a secret value"));
}

/// Checks that a panic was reported under this name, with its place and without its message.
#[track_caller]
pub fn assert_panic_reported(name: &str) {
    let sites = raftkv_storage::keyspace::panics::sites();
    let site = sites.iter().find(|site| site.command == name);
    let text = site.unwrap_or_else(|| panic!("{name} is not in {sites:?}")).panic.to_string();
    assert!(text.contains(".rs:") && !text.contains("secret"), "{text}");
}
