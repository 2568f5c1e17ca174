//! One request of a tracking client: the keys that it uses, and what that means for each of them.
//!
//! | A change of a key that the request reads | Invalidation after the reply | Tracked afterwards |
//! |---|---|---|
//! | precedes the request in the log | no | yes |
//! | is the request's own, before its first read | no | yes |
//! | is its own, between two reads | yes | yes |
//! | is its own, after its last read | yes | no |
//! | is any other | yes | yes |
//!
//! The store's [`ReadReport`] gives the request's place in the log. Without a report, every change
//! that has arrived since the request began falls under the last row.

use std::collections::BTreeMap;

use bytes::Bytes;
use raftkv_storage::keyspace::command::{Access, AccessKind, Args, Batch, Flags, ReadReport, Spec};

use super::recent::Stamp;
use crate::large;

/// The commands of a request, in order.
#[derive(Debug, Default)]
pub(crate) struct TrackedRequest {
    /// For each command, whether the keys that it reads are to be tracked.
    is_tracked: Vec<bool>,
    accesses: Vec<Access>,
    /// Whether a command invalidates all keys.
    pub(super) flushes: bool,
    /// The destination of a blocking move.
    pub(crate) destination: Option<Bytes>,
}

/// When a request reads and writes a key, as positions among its accesses.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KeyUse {
    first_read: Option<usize>,
    last_read: Option<usize>,
    last_write: Option<usize>,
}

/// The tracking decision for a key that a request has used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    /// Whether an invalidation must follow the replies.
    pub(super) is_stale: bool,
    pub(super) is_tracked: bool,
}

/// The client of a request, and the request's place in the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reader<'a> {
    pub(super) client: u64,
    pub(super) is_noloop: bool,
    /// Whether it was sent any invalidation while the request was in flight.
    pub(super) was_notified: bool,
    pub(super) report: &'a ReadReport,
}

impl TrackedRequest {
    /// Adds the commands of a batch. `flags` tells for each one whether its keys are tracked.
    pub(crate) async fn add_batch(
        &mut self,
        batch: &Batch,
        flags: &mut (impl Iterator<Item = bool> + Send),
    ) {
        let mut args = Args::default();
        for mut commands in batch.commands() {
            while let Ok(Some(spec)) = commands.next(&mut args) {
                let is_tracked = flags.next().expect("every command has a flag");
                self.add(spec, args.from(0), is_tracked).await;
            }
        }
    }

    /// Adds a data command.
    pub(crate) async fn add(&mut self, spec: &Spec, args: &[&[u8]], is_tracked: bool) {
        let command = self.is_tracked.len();
        self.is_tracked.push(is_tracked);
        if spec.flags.contains(Flags::INTERNAL) {
            return;
        }
        for access in Access::of_command(command, spec, args, spec.is_write()) {
            self.flushes |=
                access.kind == AccessKind::WriteAny && spec.flags.contains(Flags::CAT_KEYSPACE);
            self.accesses.push(access);
            if self.accesses.len().is_multiple_of(large::ITEMS_AT_ONCE) {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Returns the keys that the first `answered` commands use. `reported` are the accesses from
    /// the store, which include the calls of scripts.
    pub(super) async fn into_keys(
        self,
        answered: usize,
        reported: Option<Vec<Access>>,
    ) -> impl Iterator<Item = (Bytes, KeyUse)> {
        let (mut keys, mut last_write_any) = (BTreeMap::<Bytes, KeyUse>::new(), None);
        let accesses = reported.unwrap_or(self.accesses).into_iter();
        for (at, access) in accesses.filter(|it| it.command < answered).enumerate() {
            match access.kind {
                AccessKind::Read if self.is_tracked.get(access.command) == Some(&true) => {
                    let key = keys.entry(access.key).or_default();
                    (key.first_read, key.last_read) = (key.first_read.or(Some(at)), Some(at));
                }
                AccessKind::Read => {}
                AccessKind::Write => keys.entry(access.key).or_default().last_write = Some(at),
                _ => last_write_any = Some(at),
            }
            if (at + 1).is_multiple_of(large::ITEMS_AT_ONCE) {
                tokio::task::yield_now().await;
            }
        }
        keys.into_iter().map(move |(key, it)| {
            (key, KeyUse { last_write: it.last_write.max(last_write_any), ..it })
        })
    }
}

impl KeyUse {
    /// Decides about a key, given its changes since the request began.
    pub(super) fn verdict(
        self,
        Reader { client, is_noloop, was_notified, report }: Reader<'_>,
        changes: impl Iterator<Item = Stamp>,
    ) -> Verdict {
        let mut changes = changes.filter(|it| !(is_noloop && it.origin == client));
        if self.first_read.is_none() {
            // A NOLOOP client may cache what it writes, unless an invalidation follows the reply.
            let is_stale = is_noloop && was_notified && changes.next().is_some();
            return Verdict { is_stale, is_tracked: false };
        }
        // An earlier request of this client may commit late, so the origin alone proves nothing.
        let own_entry = report.index.checked_add(1).filter(|_| report.has_entry);
        let mut is_written = false;
        for change in changes.filter(|it| it.index > report.index) {
            let is_own = change.origin == client && Some(change.index) == own_entry;
            if !is_own || self.last_write.is_none() {
                return Verdict { is_stale: true, is_tracked: true };
            }
            is_written = true;
        }
        Verdict {
            is_stale: is_written && self.last_write > self.first_read,
            is_tracked: !is_written || self.last_read > self.last_write,
        }
    }
}
