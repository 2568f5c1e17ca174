//! Writes that would change nothing: found out, and answered, without an entry of the log.
//!
//! SADD of a member that is there, SET NX of a key that is, LPOP of one that is not: many writes
//! find nothing to do. Here the same handlers that make the change are given a keyspace that they
//! can only look at, and who asks for more is stopped. So the reply is the one that applying the
//! command would give, and whatever a handler finds out before it changes anything (no such key,
//! another type, a condition that does not hold) it finds out here too.
//!
//! [`Spec::idles`] says for which commands this is worth while.

use bytes::Bytes;

use super::batch::Batch;
use super::cost::{self, Cost};
use super::entry::Stamp;
use super::execute;
use super::keyspace::Keyspace;
use crate::keyspace::db::scratch::Usage;
use crate::keyspace::db::writer::{Access, Writer};
use crate::keyspace::primitives::reply::Reply;
use crate::types::Index;

/// That a batch would change nothing, and mostly what it is answered.
#[derive(Debug)]
pub struct Foretold {
    /// The last entry that was applied then.
    applied: Index,
    /// None where there are reads: those may be long, and are carried out when it is their time.
    replies: Option<Vec<Reply>>,
}

impl Foretold {
    /// Returns the replies, once, if they are known and nothing has been applied since.
    pub fn take(&mut self, keyspace: &Keyspace) -> Option<Vec<Reply>> {
        self.replies.take().filter(|_| self.applied == keyspace.applied)
    }
}

impl Keyspace {
    /// Foretells what a batch would be answered if it were applied now: if it would change nothing,
    /// and walks over no more than so many entries. Costs next to nothing where that is not to be
    /// expected, and ends with the first command that would.
    #[must_use]
    pub fn foretell(&self, batch: &Batch, stamp: Stamp, entries_max: usize) -> Option<Foretold> {
        let is_heard = !batch.has_reads();
        let replies = self.look(batch, stamp, entries_max, is_heard)?;
        Some(Foretold { applied: self.applied, replies: is_heard.then_some(replies) })
    }

    /// Returns the replies of such a batch, those of its reads among them.
    #[must_use]
    pub fn read_idle(&self, batch: &Batch, stamp: Stamp, entries_max: usize) -> Option<Vec<Reply>> {
        self.look(batch, stamp, entries_max, true)
    }

    fn look(
        &self,
        batch: &Batch,
        stamp: Stamp,
        entries_max: usize,
        is_heard: bool,
    ) -> Option<Vec<Reply>> {
        let now = self.now.max(stamp.time_ms);
        // A key that is dead by then is one only when the log has said so.
        let is_due = || self.next_deadline().is_some_and(|deadline| deadline <= now);
        // Writes that the memory limit refuses change nothing either.
        if !(batch.may_idle() || self.is_full()) || is_due() {
            return None;
        }
        let (reads, entry) = batch.parts();
        // Reads that take long are for an entry, which can be applied elsewhere.
        if [&reads, &entry].iter().any(|part| {
            cost::of_commands(&self.reader(), (*part).clone(), entries_max) == Cost::Heavy
        }) {
            return None;
        }
        let mut writer = Writer {
            database: Access::Look(&self.database, false),
            now,
            seed: stamp.seed,
            value_bytes_max: stamp.value_bytes_max as usize,
            payload: &Bytes::new(),
            index: self.applied,
            usage: Usage::default(),
        };
        let mut replies = Vec::new();
        for commands in is_heard.then_some(reads).into_iter().chain([entry]) {
            writer.seed = stamp.seed;
            let more = execute::entry(&mut writer, commands, is_heard, batch.is_atomic());
            replies.extend(more.expect("a batch holds what it was given"));
        }
        (!writer.database.has_refused()).then_some(replies)
    }
}
