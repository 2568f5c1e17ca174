//! The state of a proxy's request, which ends with its first use of the store.
//!
//! One record holds the replies of one request to the store, and the proxy must have all earlier
//! replies before a write can make them impossible to compute again. So the node answers a prefix
//! of the commands, and the proxy sends the rest again.

use std::io;

use raftkv_proxy::protocol::Greeting;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::waits::is_nothing;
use raftkv_storage::keyspace::{DbIndex, Reply};
use raftkv_storage::outcome::{Error, Unavailable};
use ring::digest::{SHA256, digest};

use crate::resp::session::{ReplyMode, Session};

/// The error with which a pipeline leaves the dispatch of a later command, after it has used the
/// store. That command has had no effect.
pub(crate) const REQUEST_ENDED: io::ErrorKind = io::ErrorKind::Interrupted;

/// The place after a command of the request, with the parts of the session that later commands may
/// change before the store has answered.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Boundary {
    /// The number of commands before it.
    pub(crate) commands: usize,
    /// Whether the session [is open](Session::is_open). A request that has used the store must not
    /// end here, because the proxy repeats the commands of a request that leaves it open.
    pub(super) is_open: bool,
    db: DbIndex,
    is_silent: bool,
    must_abort: bool,
}

impl Boundary {
    pub(super) fn new(commands: usize, session: &Session) -> Self {
        Self {
            commands,
            is_open: session.is_open(),
            db: session.db,
            is_silent: session.reply_mode == ReplyMode::Off,
            must_abort: session.transaction.has_failed(),
        }
    }

    /// Returns the boundary after this many further data commands.
    pub(super) fn after_data(self, commands: usize) -> Self {
        Self { commands: self.commands + commands, is_open: false, ..self }
    }

    /// Undoes the effects that the dispatch of later commands has had on the session.
    pub(super) fn rewind(self, session: &mut Session) {
        session.db = self.db;
        session.reply_mode = if self.is_silent { ReplyMode::Off } else { ReplyMode::On };
        session.caching.end_transaction();
        session.transaction.rewind(self.must_abort);
    }
}

/// The current request of a proxy's connection.
#[derive(Debug, Default)]
pub(crate) struct ProxiedRequest {
    /// False if the proxy has not named its cluster.
    may_write: bool,
    /// Whether the next batch was in flight on a stream that has ended, perhaps because it aborted
    /// that node.
    is_resent: bool,
    id: Option<DedupId>,
    /// The last session and user, and their hash.
    owner: Option<(u64, Box<[u8]>, u64)>,
    pub(super) waited_ms: u64,
    /// Whether the session was open at its start.
    pub(super) was_open: bool,
    /// Whether it repeats a session's state. All its commands then run.
    pub(super) is_restore: bool,
    /// Whether it has a command that is no data command, and so may have changed the session.
    pub(super) has_session_command: bool,
    /// Whether it takes no further command.
    pub(crate) has_ended: bool,
    pub(super) has_submitted: bool,
    /// The boundary before the commands of the pipeline, and the last one that it was given.
    pub(super) pipeline_start: Boundary,
    pub(super) latest: Boundary,
    /// The number of answered commands, if the store's answer has decided that.
    pub(crate) answered: Option<usize>,
    /// The store's replies to an earlier attempt, which take the place of running the commands.
    pub(crate) recorded: Option<Vec<Reply>>,
}

impl ProxiedRequest {
    pub(super) fn new(greeting: Greeting) -> Self {
        let (may_write, is_resent) = (greeting.cluster.is_some(), greeting.resends_read);
        Self { may_write, is_resent, ..Self::default() }
    }

    pub(super) fn begin(&mut self, id: Option<DedupId>, session: &Session) {
        let user = session.login.caller().filter(|_| self.may_write);
        let id = id.zip(user).map(|(id, user)| self.recorded_id(id, user.name()));
        let start = Boundary::new(0, session);
        *self = Self {
            may_write: self.may_write,
            is_resent: self.is_resent,
            id,
            owner: self.owner.take(),
            was_open: start.is_open,
            pipeline_start: start,
            latest: start,
            ..Self::default()
        };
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
        (self.has_submitted, self.has_ended) = (true, !self.is_restore);
        if !is_write {
            return Ok(None);
        }
        self.id.take().map(Some).ok_or(Error::Unavailable(Unavailable::Busy))
    }

    /// Gives a batch its ID, unless it needs [`ProxiedRequest::prepare`]. The caller must call
    /// [`ProxiedRequest::submit`] if the batch then starts.
    pub(super) fn try_prepare(&self, batch: &mut Batch) -> bool {
        let has_id = self.id.is_some() || !batch.has_writes();
        let is_ordinary = has_id && self.recorded.is_none() && !self.is_resent;
        self.id.filter(|_| is_ordinary).into_iter().for_each(|id| batch.set_dedup_id(id));
        is_ordinary
    }

    /// Gives a batch its ID. Returns the replies instead, if they are recorded.
    pub(super) fn prepare(&mut self, batch: &mut Batch) -> Result<Option<Vec<Reply>>, Error> {
        if !self.is_restore && std::mem::take(&mut self.is_resent) {
            batch.isolate_reads();
        }
        let Some(id) = self.submit(batch.has_writes())? else { return Ok(None) };
        batch.set_dedup_id(id);
        self.take_recorded(batch.len())
    }

    /// As [`ProxiedRequest::take_recorded`], for a blocking command, which ends the request.
    pub(super) fn take_recorded_reply(&mut self) -> Option<Result<Reply, Error>> {
        self.has_ended = true;
        let reply = self.take_recorded(1).map(|replies| replies?.pop()).transpose()?;
        // Only a joined attempt records that it has found nothing, and this one is not joined.
        let is_attempt = reply.as_ref().is_ok_and(is_nothing);
        Some(if is_attempt { Err(Error::Unavailable(Unavailable::Busy)) } else { reply })
    }

    /// Takes the recorded replies for so many commands. There are more of them if the other node
    /// has joined further commands. The proxy then retries.
    fn take_recorded(&mut self, commands: usize) -> Result<Option<Vec<Reply>>, Error> {
        match self.recorded.take() {
            Some(replies) if replies.len() > commands => Err(Error::Unavailable(Unavailable::Busy)),
            recorded => Ok(recorded),
        }
    }
}
