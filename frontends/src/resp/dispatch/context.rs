//! Client context: the references that the dispatcher and its sink need.

use std::sync::Arc;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::memory::Reservation;

use crate::resp::session::Session;
use crate::resp::shared::ServerState;
use crate::resp::shared::in_flight::Due;
use crate::resp::shared::registry::Client;

/// The server-wide state, and this connection's entry in the client registry.
#[derive(Clone, Copy)]
pub(crate) struct ClientContext<'a> {
    pub(in crate::resp) shared: &'a ServerState,
    pub(crate) client: &'a Arc<Client>,
}

impl ClientContext<'_> {
    /// Counts received bytes, for INFO and CLIENT LIST.
    pub(crate) fn count_input(self, bytes: usize) {
        self.shared.stats.reads.add(u64::from(bytes > 0));
        self.shared.stats.input_bytes.add(bytes as u64);
        self.client.input_bytes.add(bytes as u64);
    }

    /// Counts sent bytes, for INFO and CLIENT LIST.
    pub(crate) fn count_output(self, bytes: usize) {
        self.shared.stats.writes.add(1);
        self.shared.stats.output_peak.record(bytes);
        self.shared.stats.output_bytes.add(bytes as u64);
        self.shared.metrics.reply_bytes.add(bytes as u64);
        self.client.output_bytes.add(bytes as u64);
    }

    /// Returns an empty reservation of working memory, if the store has a budget.
    pub(super) fn new_reservation(self) -> Option<Reservation> {
        self.shared.backend.services.working_memory.as_ref().map(Reservation::new)
    }

    pub(crate) fn buffer_limit_error(self, cause: &str) -> Reply {
        let limit = self.shared.options.max_held_bytes;
        Reply::error(format!(
            "ERR {cause}: the client buffer limit is {limit} bytes (grows with --node-memory)"
        ))
    }

    /// Queues the invalidations that are due at a point between this client's replies.
    pub(super) fn release_invalidations(self, session: &Session, point: Due) {
        if session.caching.is_on() {
            self.shared.tracking.release(self.client.id, point);
        }
    }

    /// Queues the invalidations that follow the last reply to this client's commands in flight.
    pub(super) fn finish_tracking(self, session: &Session) {
        if session.caching.is_on() {
            self.shared.tracking.finish(self.client.id);
        }
    }
}
