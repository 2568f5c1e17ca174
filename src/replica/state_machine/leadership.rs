//! Leader state that lasts for one term.
//!
//! Most of it describes log entries that are not applied yet. Another leader may overwrite those,
//! so the whole value is dropped when leadership is lost.

use std::collections::{BTreeMap, VecDeque};

use raftkv_raft::Raft;
use raftkv_storage::keyspace::acl::Users;
use raftkv_storage::keyspace::cache::Evictor;
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::reshard;
use raftkv_storage::types::{Entry, EntryId, Index, Payload, Term};

use super::applier::Applier;
use super::build_window::BuildWindow;

/// The state of a leader in one term.
#[derive(Debug)]
pub(super) struct Leadership {
    pub(super) term: Term,
    /// The last index of the log at the start of the term.
    pub(super) inherited_index: Index,
    /// Clients are paused until this entry, a resharding step, is applied.
    pub(super) last_step: Index,
    /// The users at the inherited index, if the unapplied entries change them.
    inherited_users: Option<Users>,
    /// The latest default `maxmemory` in the log, applied or not.
    pub(super) logged_maxmemory: Option<u64>,
    /// The highest version floor that the log passes, as far as this leader knows.
    pub(super) logged_version_floor: Index,
    /// The entry in flight that advances log time past the next key expiry.
    pub(super) time_entry: Option<EntryId>,
    pub(super) build_window: BuildWindow,
    pub(super) reservations: Reservations,
    pub(super) evictor: Evictor,
    /// Whether this leader has logged its cache flags in this term.
    pub(super) has_logged_cache_flags: bool,
    /// The highest sequence number that was proposed, by session and slot.
    forwarded: BTreeMap<(u64, u16), u64>,
}

impl Leadership {
    /// Inspects the log of a node that has just become the leader.
    pub(super) fn new(raft: &Raft, applier: &Applier) -> Self {
        Self {
            last_step: last_step(raft, applier),
            term: raft.term(),
            inherited_index: raft.last().index,
            inherited_users: applier.logged_users(raft),
            logged_maxmemory: None,
            logged_version_floor: 0,
            time_entry: None,
            build_window: BuildWindow::default(),
            reservations: Reservations::default(),
            evictor: Evictor::default(),
            has_logged_cache_flags: false,
            forwarded: BTreeMap::new(),
        }
    }

    /// Returns whether a resharding or a panic has [paused](super::pause) this group, or is about
    /// to.
    #[inline]
    pub(super) fn is_paused(&self, raft: &Raft, applier: &Applier) -> bool {
        applier.keyspace().cluster().is_closed()
            || self.last_step > 0 && self.last_step > applier.applied(raft)
            || applier.is_containing(raft)
    }

    pub(super) fn note_logged(&mut self, id: DedupId, entries_max: usize) {
        /// The map is cleared at this size, which only makes some pipelined requests retry.
        const SLOTS_MAX: usize = 1 << 16;
        if self.forwarded.len() == SLOTS_MAX.min(entries_max) {
            self.forwarded.clear();
        }
        let sequence = self.forwarded.entry((id.session, id.slot)).or_default();
        *sequence = id.sequence.max(*sequence);
    }

    /// Returns whether a forwarded request is known to have an entry of this term.
    pub(super) fn has_logged(&self, id: DedupId) -> bool {
        self.forwarded.get(&(id.session, id.slot)) == Some(&id.sequence)
    }

    /// Returns users that include every acknowledged change.
    ///
    /// A new leader may not have applied a revocation that its predecessor has acknowledged. Until
    /// it has, it uses the users that result from the inherited log, which precedes all its writes.
    pub(super) fn users<'a>(&'a self, raft: &Raft, applier: &'a Applier) -> &'a Users {
        match &self.inherited_users {
            Some(users) if applier.applied(raft) < self.inherited_index => users,
            _ => applier.users(),
        }
    }
}

/// Returns the index of the last unapplied resharding step, or zero.
pub(super) fn last_step(raft: &Raft, applier: &Applier) -> Index {
    let is_step = |it: &&Entry| matches!(&it.payload, Payload::Command(it) if reshard::is_step(it));
    applier.unapplied(raft).filter(is_step).last().map_or(0, |it| it.id.index)
}

/// The estimated memory growth of unapplied entries. Used with a cache.
#[derive(Debug, Default)]
pub(super) struct Reservations {
    entries: VecDeque<(Index, u64)>,
    bytes: u64,
}

impl Reservations {
    /// Returns the bytes reserved for the entries after `applied` and before `next`. Releases the
    /// rest: an index beyond the log belongs to a proposal that Raft has rejected.
    pub(super) fn outstanding_bytes(&mut self, applied: Index, next: Index) -> u64 {
        let Self { entries, bytes } = self;
        while let Some((_, released)) = entries
            .pop_front_if(|(index, _)| *index <= applied)
            .or_else(|| entries.pop_back_if(|(index, _)| *index >= next))
        {
            *bytes -= released;
        }
        *bytes
    }

    pub(super) fn add(&mut self, index: Index, bytes: u64) {
        self.entries.push_back((index, bytes));
        self.bytes += bytes;
    }
}
