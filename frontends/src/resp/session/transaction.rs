//! Transaction state: the commands queued since MULTI, and the watched keys.
//!
//! Queueing never waits for a leader, though a follower may redirect the command. An EXEC that is
//! rejected for lack of a leader has no effect.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::keyspace::slots::{CROSS_SLOT, KeySlots};
use raftkv_storage::keyspace::{DbIndex, Reply};

use super::call_kind::CallKind;
use super::command_queue::CommandQueue;

/// Memory per watched key, in addition to its bytes.
const WATCH_COST_BYTES: usize = 192;

/// The watched keys of each database, each with its WATCH version.
pub(crate) type Watched = BTreeMap<DbIndex, Vec<(Bytes, Bytes)>>;

/// The state of a connection between WATCH or MULTI and EXEC.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    /// The commands since MULTI, if there was one.
    queue: Option<CommandQueue>,
    /// Whether EXEC must abort: a command was refused since MULTI, or a WATCH exceeded a limit.
    has_failed: bool,
    watched: Watched,
    /// The keys of `watched`, to find duplicates.
    watched_keys: HashSet<(DbIndex, Bytes)>,
    watched_bytes: usize,
    /// The pipeline step of the first WATCH that is in effect and has not read its versions yet.
    pub(crate) deferred_watch: Option<usize>,
    /// With strict slots, the slots of the queued commands.
    queued_slots: KeySlots,
    /// With strict slots, the slots of the watched keys. Ignored unless a WATCH is in effect.
    watched_slots: KeySlots,
}

impl Transaction {
    /// Returns how many commands wait, if MULTI was said.
    pub(crate) fn queued(&self) -> Option<usize> {
        self.queue.as_ref().map(CommandQueue::len)
    }

    /// Returns the commands since MULTI, if there was one.
    pub(crate) fn commands(&self) -> Option<&CommandQueue> {
        self.queue.as_ref()
    }

    /// Returns whether EXEC gets an error without running anything.
    pub(crate) fn is_invalid(&self) -> bool {
        self.queue.is_none() || self.has_failed
    }

    /// Returns how many keys are watched.
    pub(crate) fn watched(&self) -> usize {
        self.watched_keys.len()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub(crate) fn watched_bytes(&self) -> usize {
        self.watched_bytes
    }

    pub(crate) fn versions(&self) -> &Watched {
        &self.watched
    }

    /// Gives the watched keys of a database the versions that they had on another node.
    pub(crate) fn set_versions(&mut self, db: DbIndex, versions: &[&[u8]]) {
        let watched = self.watched.get_mut(&db).into_iter().flatten();
        for ((_, version), earlier) in watched.zip(versions) {
            if earlier.len() <= WATCH_COST_BYTES / 2 {
                *version = Bytes::copy_from_slice(earlier);
            }
        }
    }

    /// Returns how many bytes all that takes.
    pub(crate) fn bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, CommandQueue::bytes) + self.watched_bytes
    }

    /// Returns whether a command has to wait for EXEC.
    pub(crate) fn queues(&self, kind: CallKind) -> bool {
        self.queue.is_some()
            && !matches!(
                kind,
                CallKind::MultiOrDiscard | CallKind::Exec | CallKind::Watch | CallKind::QuitOrReset
            )
    }

    /// Returns the slots of the queued commands and the watched keys, inside MULTI.
    pub(crate) fn slots(&self) -> KeySlots {
        match self.queue {
            Some(_) => self.queued_slots.union(self.slots_in_watch()),
            None => KeySlots::None,
        }
    }

    fn slots_in_watch(&self) -> KeySlots {
        let is_watching = self.watched() > 0 || self.deferred_watch.is_some();
        if is_watching { self.watched_slots } else { KeySlots::None }
    }

    /// Records the slots of a call, if it is about to be queued or to watch keys.
    pub(crate) fn add_slots(&mut self, kind: CallKind, slots: KeySlots) {
        if self.queues(kind) && !self.has_failed {
            self.queued_slots = self.queued_slots.union(slots);
        } else if self.queue.is_none() && kind == CallKind::Watch {
            self.watched_slots = self.slots_in_watch().union(slots);
        }
    }

    /// MULTI.
    pub(crate) fn begin(&mut self) -> Reply {
        if self.queue.is_some() {
            return Reply::error("ERR MULTI calls can not be nested");
        }
        self.queue = Some(CommandQueue::default());
        Reply::Ok
    }

    /// Queues a command, unless the transaction would exceed the size limit.
    pub(crate) async fn queue(
        &mut self,
        spec: &'static Spec,
        words: &[&[u8]],
        is_tracked: bool,
        max_bytes: usize,
    ) -> Reply {
        let queue = self.queue.get_or_insert_default();
        if queue.bytes() + CommandQueue::cost(&words[1..]) > max_bytes {
            self.fail();
            return Reply::error(format!(
                "ERR the transaction has more than {max_bytes} bytes (grows with --max-value-bytes)"
            ));
        }
        if !self.has_failed {
            queue.push(spec, words, is_tracked).await;
        }
        Reply::Simple("QUEUED")
    }

    /// Makes EXEC abort, if a transaction is open.
    pub(crate) fn fail(&mut self) {
        if let Some(queue) = &mut self.queue {
            *queue = CommandQueue::default();
            self.has_failed = true;
        }
    }

    /// Records a refused call, and returns its reply. A refused EXEC also discards the open
    /// transaction.
    pub(crate) fn refuse(&mut self, kind: CallKind, error: Reply) -> Reply {
        if kind != CallKind::Exec {
            self.has_failed |= kind == CallKind::Watch
                && matches!(&error, Reply::Error(text) if text.starts_with(b"ERR key is longer"));
            self.fail();
            return error;
        }
        *self = Self::default();
        if error == CROSS_SLOT || matches!(&error, Reply::Error(it) if it.starts_with(b"MOVED ")) {
            return error;
        }
        let Reply::Error(text) = &error else { return error };
        let reason = text.strip_prefix(b"ERR ").unwrap_or(text);
        Reply::error_quoting("EXECABORT Transaction discarded because of: ", reason, "")
    }

    pub(crate) fn discard(&mut self) -> Reply {
        if self.queue.is_none() {
            return Reply::error("ERR DISCARD without MULTI");
        }
        *self = Self::default();
        Reply::Ok
    }

    /// Forgets a MULTI whose commands will be sent again. The watched keys stay.
    pub(crate) fn rewind(&mut self, has_failed: bool) {
        (self.queue, self.queued_slots, self.has_failed) = (None, KeySlots::None, has_failed);
    }

    pub(crate) fn unwatch(&mut self) -> Reply {
        (self.watched, self.watched_keys, self.watched_bytes) = Default::default();
        (self.deferred_watch, self.has_failed) = (None, false);
        Reply::Ok
    }

    /// Refuses a WATCH that would take the watched keys over `max_bytes`. The next EXEC then fails,
    /// because a pipelined one would run unguarded.
    pub(crate) fn check_watch(&mut self, keys: &[&[u8]], max_bytes: usize) -> Result<(), Reply> {
        let mut bytes = self.watched_bytes;
        let Some(fitting) = keys.iter().position(|key| {
            bytes += key.len() + WATCH_COST_BYTES;
            bytes > max_bytes
        }) else {
            return Ok(());
        };
        self.has_failed = true;
        Err(Reply::error(format!(
            "ERR more than {} keys are watched: the limit is {max_bytes} bytes (grows with \
             --max-value-bytes)",
            self.watched() + fitting
        )))
    }

    /// Watches a key. A key that is already watched keeps its first version.
    pub(crate) fn watch(&mut self, db: DbIndex, key: &[u8], version: Bytes) {
        let key = Bytes::copy_from_slice(key);
        if self.watched_keys.insert((db, key.clone())) {
            self.watched_bytes += key.len() + WATCH_COST_BYTES;
            self.watched.entry(db).or_default().push((key, version));
        }
    }

    /// EXEC: takes the queued commands and the watched keys, or returns the error reply.
    pub(crate) fn end(&mut self) -> Result<(CommandQueue, Watched), Reply> {
        let Some(queue) = self.queue.take() else {
            return Err(Reply::error("ERR EXEC without MULTI"));
        };
        let ended = std::mem::take(self);
        if ended.has_failed {
            let text = "EXECABORT Transaction discarded because of previous errors.";
            return Err(Reply::error(text));
        }
        Ok((queue, ended.watched))
    }
}
