//! Mock stores for frontend tests: an in-memory keyspace in place of a replicated node.
//!
//! A store may answer any prefix of a joined batch. These stores answer the shortest one: its first
//! step, or its first WATCH together with the transaction.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]
#![allow(missing_docs, reason = "items are public only so that the tests can import them")]

mod defaults;
pub mod http;
pub mod resp;

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use raftkv_frontends::backend::{DispatcherSlot, SessionCalls};
use raftkv_storage::keyspace::command::{Batch, EntryHeader};
use raftkv_storage::keyspace::script::Speculation;
use raftkv_storage::keyspace::{Keyspace, Reply};
use raftkv_test_support::keyspace::interpreter::Steps;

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

/// Evaluates a WATCH that is joined with its transaction, as a leader does. Returns the replies,
/// and the entry that is to follow `last_index`. Returns `None` if the batch is not joined.
fn run_watch_block(
    batch: &Batch,
    keyspace: &Keyspace,
    last_index: u64,
    header: EntryHeader,
) -> Option<(Vec<Reply>, Option<Bytes>)> {
    batch.steps().first()?;
    let mut fork = Speculation::new(keyspace);
    let evaluated = fork.evaluate(batch, last_index + 1, header, 64 << 20, &mut Steps);
    Some((evaluated.replies, evaluated.effects.and_then(|it| it.into_parts(header).1)))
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
