//! Entries that are committed: applied in the turn that hears of them, or, where that takes long,
//! away from the loop.
//!
//! An entry that takes long gets the keyspace lent. Until it is back, this server goes on in
//! everything that Raft asks of it, and what needs the applied state waits:
//!
//! ```text
//!  turn    committed 5 6 7    5 is applied; 6 takes long: it leaves as Work, and 7 waits
//!  turns   committed 8 …      heartbeats, elections, entries and commits go on; 8 waits, too
//!  finish                     the keyspace is back, and 6 is in it
//!  turn    committed …        7, 8 and what has come since are applied
//! ```
//!
//! Meanwhile the keyspace shows what it was before 6, and so does a snapshot of it. Reads that are
//! confirmed wait for what was committed by then, and for no more: entries that take long may
//! follow each other for ever. A snapshot that the leader sends is installed at once, and takes the
//! place of whatever comes back.

use raftkv_frontends::Error;
use raftkv_storage::keyspace::changes::NOBODY;
use raftkv_storage::keyspace::{Keyspace, Reply};
use raftkv_storage::types::{Entry, EntryId, Index, Payload};

use super::{PendingWrite, Replica, admin, not_done};

/// An entry that takes long to apply, with the keyspace that it is applied to.
#[derive(Debug)]
pub struct Work {
    entry: Entry,
    write: Option<PendingWrite>,
    clock_ms: u64,
    keyspace: Keyspace,
}

/// What has come of it.
#[derive(Debug)]
pub struct Done {
    entry: EntryId,
    write: Option<PendingWrite>,
    replies: Replies,
    keyspace: Keyspace,
}

/// The replies of an entry, and of the reads that stand before the first write of its batch.
#[derive(Debug, Default)]
struct Replies {
    before: Vec<Reply>,
    entry: Vec<Reply>,
}

impl Work {
    /// Applies the entry, for as long as it takes.
    #[must_use]
    pub fn run(self) -> Done {
        let Self { entry, write, clock_ms, mut keyspace } = self;
        let replies = apply(&mut keyspace, &entry, write.as_ref(), clock_ms);
        Done { entry: entry.id, write, replies, keyspace }
    }
}

/// Applies an entry, for whoever waits for it.
fn apply(
    keyspace: &mut Keyspace,
    entry: &Entry,
    write: Option<&PendingWrite>,
    clock_ms: u64,
) -> Replies {
    let leading = write.filter(|write| !write.reads.is_empty());
    let before = leading.map(|write| keyspace.read(&write.reads, clock_ms)).unwrap_or_default();
    keyspace.changes().attribute(write.map_or(NOBODY, |write| write.origin));
    let entry = match &entry.payload {
        Payload::Command(payload) if write.is_some() => keyspace.apply(entry.id.index, payload),
        Payload::Command(payload) => {
            keyspace.apply_unheard(entry.id.index, payload);
            Vec::new()
        }
        Payload::Noop | Payload::Configuration(_) => Vec::new(),
    };
    Replies { before, entry }
}

impl Replica {
    /// Applies what is committed, up to the first entry that takes long, or as much as one turn may
    /// take.
    pub(super) fn apply_committed(&mut self, committed: Vec<Entry>) -> Option<Work> {
        if self.backlog.is_empty() {
            self.backlog = committed.into();
        } else {
            self.backlog.extend(committed);
        }
        // Behind an entry that took long there may be much, and many that are not long each hold up
        // the loop together.
        let (mut bytes, mut walked) = (0, 0);
        while bytes <= self.limits.turn_bytes()
            && walked <= self.limits.entries_on_loop()
            && self.lent.is_none()
            && let Some(entry) = self.backlog.pop_front()
        {
            bytes += entry.payload.size();
            let write = self.take_write(entry.id);
            let clock_ms = self.clock.now_ms();
            let Some(length) = self.length(&entry, write.as_ref()) else {
                if let Some(admin) = admin::decode(&entry) {
                    self.note_admin_entry(entry.id.index, admin);
                }
                self.lent = Some(entry.id);
                return Some(Work { write, clock_ms, keyspace: self.keyspace.lend(), entry });
            };
            walked += length;
            let replies = apply(&mut self.keyspace, &entry, write.as_ref(), clock_ms);
            self.end_entry(entry.id, write, replies);
        }
        self.has_more |= self.lent.is_none() && !self.backlog.is_empty();
        None
    }

    /// Returns the last index whose entry the keyspace shows. The core's is that of the last one it
    /// has handed out.
    #[must_use]
    pub fn applied(&self) -> Index {
        let next = self.lent.or_else(|| self.backlog.front().map(|entry| entry.id));
        next.map_or(self.raft.applied(), |entry| entry.index - 1)
    }

    /// An entry that took long is applied. Where a snapshot has taken the place of the keyspace
    /// that was lent, what the entry has answered is true all the same.
    pub fn finish(&mut self, done: Done) {
        let Done { entry, write, replies, mut keyspace } = done;
        if self.lent == Some(entry) {
            self.lent = None;
            std::mem::swap(&mut self.keyspace, &mut keyspace);
            self.changes.append(&mut keyspace.changes().take());
            self.changes.append(&mut self.keyspace.changes().take());
        } else {
            // Who waited for what it has looked at may have missed what came with the snapshot.
            self.keyspace.changes().note_all();
        }
        self.garbage.push(Box::new(keyspace));
        self.end_entry(entry, write, replies);
    }

    fn end_entry(&mut self, entry: EntryId, write: Option<PendingWrite>, replies: Replies) {
        if self.time_entry.is_some_and(|time| time.index <= entry.index) {
            self.time_entry = None;
        }
        if self.compares_digests() {
            self.digests.note_entry(&self.keyspace, self.clock.now_ms());
        }
        self.answer_write(write, replies);
    }

    /// Returns how many entries of values an entry brings or walks over, unless that takes long.
    fn length(&self, entry: &Entry, write: Option<&PendingWrite>) -> Option<usize> {
        let Payload::Command(payload) = &entry.payload else { return Some(0) };
        let entries_max = self.limits.entries_on_loop();
        let before = write.map(|write| self.keyspace.length(&write.reads, entries_max));
        Some(before.unwrap_or(Some(0))? + self.keyspace.length_of_entry(payload, entries_max)?)
    }

    /// Returns who waits for an entry.
    fn take_write(&mut self, entry: EntryId) -> Option<PendingWrite> {
        while let Some(overtaken) =
            self.writes.pop_front_if(|write| write.entry.index < entry.index)
        {
            // Cannot be: a leader applies every entry it appended. Not known to be done, so not
            // said to be.
            self.end_write(overtaken, &Error::Unknown);
        }
        let write = self.writes.pop_front_if(|write| write.entry.index == entry.index)?;
        if write.entry == entry {
            return Some(write);
        }
        // Another leader's entry took the place: ours was never committed and never will be.
        self.end_write(write, &not_done(self.raft.leader()));
        None
    }

    /// Tells all who wait for an entry what it has answered.
    fn answer_write(&mut self, write: Option<PendingWrite>, replies: Replies) {
        let Some(write) = write else { return };
        let Replies { mut before, entry: mut all } = replies;
        let served = all.split_off(all.len() - write.served.len());
        let served = served.into_iter().map(|reply| Ok(vec![reply]));
        self.outcomes.extend(write.served.into_iter().zip(served));
        if !before.is_empty() {
            before.extend(all);
            all = before;
        }
        self.outcomes.push((write.request, Ok(all)));
    }

    /// Tells all who wait for an entry how it ended.
    pub(super) fn end_write(&mut self, write: PendingWrite, error: &Error) {
        let ended = std::iter::once(write.request).chain(write.served);
        self.outcomes.extend(ended.map(|request| (request, Err(error.clone()))));
    }
}
