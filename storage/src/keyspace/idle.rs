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

use super::command::{Args, Batch, Spec, Stamp};
use super::database::Database;
use super::execute;
use super::item::Item;
use super::scratch::Usage;
use super::store::Store;
use super::{ClusterState, Keyspace, Kind, Reply, Writer};
use crate::types::Index;

/// What a command that writes may do to the keys and their deadlines.
#[derive(Debug)]
pub(super) enum Access<'a> {
    /// All.
    Change(&'a mut Database),
    /// Nothing; and whether a change was asked for.
    Look(&'a Database, bool),
}

impl Access<'_> {
    pub(super) fn store(&self) -> &Store {
        match self {
            Self::Change(database) => database.store(),
            Self::Look(database, _) => database.store(),
        }
    }

    pub(super) fn cluster(&self) -> &ClusterState {
        match self {
            Self::Change(database) => database.cluster(),
            Self::Look(database, _) => database.cluster(),
        }
    }

    /// Returns what is to be changed, if it may be.
    pub(super) fn change(&mut self) -> Option<&mut Database> {
        match self {
            Self::Change(database) => Some(database),
            Self::Look(_, has_refused) => {
                *has_refused = true;
                None
            }
        }
    }

    /// Removes a key, and returns what there was. That there is none changes nothing.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<Item> {
        if let Self::Look(database, _) = self {
            database.store().get(key)?;
        }
        self.change()?.remove(key)
    }

    /// Returns whether a command is not even to begin, for it would hardly end without a change.
    pub(super) fn refuses(&mut self, spec: &Spec, args: &Args<'_>) -> bool {
        let Self::Look(_, has_refused) = self else { return false };
        *has_refused |= spec.is_write() && !spec.may_idle(args.from(0));
        *has_refused
    }

    /// Returns whether a change was asked for that may not be.
    pub(super) fn has_refused(&self) -> bool {
        matches!(self, Self::Look(_, true))
    }
}

impl Writer<'_> {
    /// As [`Writer::edit`], for who may find a value as it is to be. To those that change it this
    /// costs nothing: `is_idle`, which tells whether a value is, is only asked where nothing may be
    /// changed.
    pub(super) fn edit_unless<T: Kind, R>(
        &mut self,
        key: &[u8],
        is_idle: impl FnOnce(&T) -> bool,
        change: impl FnOnce(&mut T) -> (R, bool),
    ) -> Result<R, Reply> {
        if let Access::Look(..) = self.database
            && let Some(value) = self.kind::<T>(key)?.filter(|value| is_idle(value))
        {
            return Ok(change(&mut value.clone()).0);
        }
        self.edit(key, change)
    }
}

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
        if [&reads, &entry]
            .iter()
            .any(|part| self.length_of((*part).clone(), entries_max).is_none())
        {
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
