//! Client ids: one per connection, unique across both frontends.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};

/// Identifies one RESP or HTTP connection within this process. Ids are never reused.
///
/// Group commit uses it to recognise closed-loop clients. It is not the number that `CLIENT ID`
/// returns, which counts only the connections of one RESP server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(NonZeroU64);

impl ClientId {
    /// Returns an id that no earlier call has returned.
    #[must_use]
    pub fn unique() -> Self {
        static ISSUED: AtomicU64 = AtomicU64::new(0);
        Self(NonZeroU64::MIN.saturating_add(ISSUED.fetch_add(1, Ordering::Relaxed)))
    }

    /// Returns the id as a number, which is never zero.
    #[must_use]
    pub fn get(self) -> u64 {
        self.0.get()
    }
}
