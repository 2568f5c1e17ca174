//! Floods of proxy sessions, each of which drops all earlier records of proxies.
//!
//! A flood comes just before a node's own retry if possible, which must not end as unknown. The
//! delayed requests of closed links arrive just after it, when nothing fences them any more.

use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::types::Index;

use super::link::Wire;
use crate::plan::SECOND;
use crate::world::World;

/// The deduplication table keeps the records of this many proxy sessions.
const SESSIONS_MAX: usize = 2_048;
pub(super) const FLOOD_INTERVAL: u64 = 3 * SECOND;
/// How long a flood that is due waits for a node's retry.
const DELAY_MAX: u64 = SECOND;

impl World {
    /// Submits a flood to a leader, if one is due. `next` is the ID of the request that follows.
    pub(crate) fn flood_proxy_sessions(&mut self, at: usize, next: Option<DedupId>) {
        let Some(proxies) = self.proxies.as_mut().filter(|_| self.chaos) else { return };
        let precedes_retry = next.is_some_and(|id| id.attempt > 0 && !id.is_of_proxy());
        let delay = if precedes_retry { 0 } else { DELAY_MAX };
        let is_due = proxies.next_flood_at.is_some_and(|time| self.now >= time + delay);
        let server = &mut self.servers[at];
        if !is_due || !server.leads() {
            return;
        }
        proxies.next_flood_at = Some(self.now + FLOOD_INTERVAL);
        proxies.links.values_mut().for_each(Wire::release);
        let process = server.process.as_mut().unwrap();
        let first = DedupId { session: 0, slot: 0, sequence: 0, attempt: 0 }
            .next_at(process.replica.raft().committed());
        for _ in 0..=SESSIONS_MAX {
            process.submit_with_id(first.for_proxy(proxies.random.next()));
        }
        self.trace.note(self.now, &[0xd3, at as u64], || "proxy sessions flood the table".into());
    }

    /// Returns whether the record of a proxy's request may have been dropped, if the request was
    /// sent after the index `committed`.
    pub(super) fn may_forget_proxy(&self, committed: Index) -> bool {
        self.sessions_since(committed, true) > SESSIONS_MAX
    }
}
