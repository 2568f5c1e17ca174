//! Dry run: answers no-op writes without a log entry.
//!
//! Many writes change nothing: SADD of an existing member, SET NX of an existing key, LPOP of a
//! missing list. A dry run gives the normal handlers read-only access, and is abandoned at the
//! first attempted change. So its replies, errors included, are those that apply would give.
//!
//! A spec's `dry_run_if` selects the calls for which the attempt is worthwhile.

use bytes::Bytes;

use super::batch::Batch;
use super::blame::estimate_or;
use super::cost::{self, Cost};
use super::entry::EntryHeader;
use super::execute;
use super::keyspace::Keyspace;
use crate::keyspace::db::imports::Scope;
use crate::keyspace::db::lookups::Lookups;
use crate::keyspace::db::scratch::Usage;
use crate::keyspace::db::writer::{Access, Writer};
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::reply::Reply;
use crate::types::Index;

/// The result of a dry run that found a batch to be a no-op.
#[derive(Debug)]
pub struct DryRun {
    /// The last applied index at the time of the dry run.
    applied: Index,
    /// `None` if the batch has reads, which may be slow and run only when the reply is due.
    replies: Option<Vec<Reply>>,
    lookups: Lookups,
}

impl DryRun {
    /// Returns the replies, once, if they are known and nothing has been applied since.
    pub fn take(&mut self, keyspace: &Keyspace) -> Option<Vec<Reply>> {
        self.replies.take().filter(|_| self.applied == keyspace.applied)
    }

    /// Returns the hits and misses that go with the replies of [`DryRun::take`].
    #[must_use]
    pub fn lookups(&self) -> Lookups {
        self.lookups
    }
}

impl Keyspace {
    /// Dry-runs a batch. Returns `None` if it would change anything or visit more than
    /// `elements_max` elements. A batch that is unlikely to be a no-op is rejected without running.
    #[must_use]
    pub fn dry_run(
        &self,
        batch: &Batch,
        header: EntryHeader,
        elements_max: usize,
    ) -> Option<DryRun> {
        let wants_replies = !batch.properties.has_reads;
        let (replies, lookups) = self.run_read_only(batch, header, elements_max, wants_replies)?;
        Some(DryRun { applied: self.applied, replies: wants_replies.then_some(replies), lookups })
    }

    /// As [`Keyspace::dry_run`], but returns all replies of the no-op batch, reads included.
    /// Also returns the hits and misses.
    #[must_use]
    pub fn dry_run_replies(
        &self,
        batch: &Batch,
        header: EntryHeader,
        elements_max: usize,
    ) -> Option<(Vec<Reply>, Lookups)> {
        self.run_read_only(batch, header, elements_max, true)
    }

    fn run_read_only(
        &self,
        batch: &Batch,
        header: EntryHeader,
        elements_max: usize,
        wants_replies: bool,
    ) -> Option<(Vec<Reply>, Lookups)> {
        let now = self.time_at(header);
        // Only a log entry can expire a key.
        let is_due = || self.has_deadline_by(now);
        // Writes that the memory limit refuses change nothing either.
        if !(batch.may_be_no_op() || self.is_full())
            || is_due()
            || batch.is_retry()
            || batch.records_job()
            || batch.predecessor().is_some()
            || batch.idempotency_key().is_some()
            || batch.is_speculative()
        {
            return None;
        }
        let [reads, entry] = batch.commands();
        // Heavy commands need a log entry, which a worker thread can apply.
        if [&reads, &entry].iter().any(|part| {
            cost::of_commands(&self.reader(), None, (*part).clone(), None, elements_max)
                == Cost::Heavy
        }) {
            return None;
        }
        let mut writer = Writer {
            database: Access::DryRun(&self.database, false),
            db: DbIndex::ZERO,
            now,
            expiry_time: now,
            seed: header.seed,
            value_bytes_max: header.value_bytes_max as usize,
            payload: &Bytes::new(),
            index: self.revision(),
            log_index: self.applied,
            usage: Usage::default(),
            lookups: Some(Lookups::default()),
            import: Scope::default(),
        };
        let mut replies = Vec::new();
        for commands in wants_replies.then_some(reads).into_iter().chain([entry]) {
            writer.seed = header.seed;
            let is_atomic = batch.is_atomic();
            let run =
                || Some(execute::entry(&mut writer, commands, wants_replies, is_atomic, None));
            let more = estimate_or(None, || batch.commands(), run)?;
            replies.extend(more.expect("a batch decodes its own encoding"));
        }
        (!writer.database.is_abandoned()).then_some((replies, writer.lookups?))
    }
}
