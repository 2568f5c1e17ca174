//! Registration of the frontend that observes key changes, for client-side caching.

use std::sync::{Arc, OnceLock};

use raftkv_frontends::Observer;

/// Set once through the node handle, and read by the event loop.
#[derive(Clone, Debug, Default)]
pub(super) struct ObserverSlot(Arc<OnceLock<Arc<dyn Observer>>>);

impl ObserverSlot {
    pub(super) fn register(&self, observer: Arc<dyn Observer>) {
        let is_first = self.0.set(observer).is_ok();
        assert!(is_first, "only one observer of key changes can be registered");
    }

    /// Returns the observer, if it currently wants changes.
    pub(super) fn active(&self) -> Option<&Arc<dyn Observer>> {
        self.0.get().filter(|observer| observer.is_watching())
    }
}
