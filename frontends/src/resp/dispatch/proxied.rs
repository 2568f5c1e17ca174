//! The state of a proxy's request, which gives its one write the ID that the proxy has chosen.

use raftkv_proxy::protocol::Greeting;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::outcome::{Error, Unavailable};
use ring::digest::{SHA256, digest};

/// The current request of a proxy's connection.
#[derive(Debug, Default)]
pub(crate) struct ProxiedRequest {
    /// False if the proxy has not named its cluster.
    may_write: bool,
    /// Whether the next batch was in flight on a link that has ended, perhaps because it aborted
    /// that node.
    is_resent: bool,
    id: Option<DedupId>,
    /// The last session and user, and their hash.
    owner: Option<(u64, Box<[u8]>, u64)>,
    pub(super) waited_ms: u64,
    /// Whether the session [was open](crate::resp::session::Session::is_open) at its start.
    pub(super) was_open: bool,
    /// Whether it repeats a session's state.
    pub(crate) is_restore: bool,
    /// Whether it has used the store. One record holds the replies of one batch, and the proxy must
    /// have all earlier replies before a write can make them impossible to compute again.
    pub(crate) has_submitted: bool,
    /// The number of dispatched commands that the store has left out.
    pub(crate) dropped: usize,
    /// The replies of an earlier attempt, which EXEC takes in place of running its batch.
    pub(crate) recorded: Option<Vec<Reply>>,
}

impl ProxiedRequest {
    pub(super) fn new(greeting: Greeting) -> Self {
        let (may_write, is_resent) = (greeting.cluster.is_some(), greeting.resends_read);
        Self { may_write, is_resent, ..Self::default() }
    }

    pub(super) fn begin(&mut self, id: Option<(DedupId, &[u8])>, waited_ms: u64, was_open: bool) {
        let id = id.filter(|_| self.may_write).map(|(id, user)| self.recorded_id(id, user));
        let (may_write, is_resent, owner) = (self.may_write, self.is_resent, self.owner.take());
        *self = Self { may_write, is_resent, id, owner, waited_ms, was_open, ..Self::default() };
    }

    /// Returns the ID in the deduplication table, which depends on the user.
    fn recorded_id(&mut self, id: DedupId, user: &[u8]) -> DedupId {
        self.owner.take_if(|(session, name, _)| *session != id.session || **name != *user);
        let (_, _, hash) = self.owner.get_or_insert_with(|| {
            let hash = digest(&SHA256, &[&id.session.to_le_bytes(), user].concat());
            let first = hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
            (id.session, user.into(), u64::from_le_bytes(*first))
        });
        id.for_proxy(*hash)
    }

    pub(super) fn id(&self) -> Option<DedupId> {
        self.id
    }

    /// Notes a use of the store, and returns the ID if it writes. A write without an ID is refused,
    /// because the proxy may repeat it.
    pub(super) fn submit(&mut self, is_write: bool) -> Result<Option<DedupId>, Error> {
        self.has_submitted = true;
        if !is_write {
            return Ok(None);
        }
        self.id.take().map(Some).ok_or(Error::Unavailable(Unavailable::Busy))
    }

    /// Gives a batch its ID. Returns the replies instead, if they are recorded.
    pub(super) fn prepare(&mut self, batch: &mut Batch) -> Result<Option<Vec<Reply>>, Error> {
        if !self.is_restore && std::mem::take(&mut self.is_resent) {
            batch.isolate_reads();
        }
        let Some(id) = self.submit(batch.has_writes())? else { return Ok(None) };
        batch.set_dedup_id(id);
        Ok(self.recorded.take())
    }
}
