//! One deterministic replica: a [`Raft`], the [`Keyspace`] it feeds, and the clients that wait on
//! either.
//!
//! Like the core it is pure: events in, a [`Turn`] out, and time is only what it is told. This is
//! where a request becomes a log entry or, if it changes nothing, a read round, and where each gets
//! exactly one of three answers:
//!
//! - *done*: the replies;
//! - *not done*: it was never appended, or was replaced before it was committed;
//! - *unknown*: it was appended, and leadership was lost before it was known to be committed.
//!
//! Order within a turn: committed entries are applied, then the reads are answered that were
//! confirmed with them, or before, and have applied ≥ read index by now: an entry that takes long
//! is applied elsewhere, and they may have to wait for it. Reads on a lease come last, and are told
//! only if it still holds when they are done.

mod admin;
mod blocked;
mod clock;
mod digests;
mod health;
mod lease;
mod memory;
mod peers;
mod priority;
mod reads;
mod state_machine;
mod turn;

use std::collections::{BTreeMap, VecDeque};

use raftkv_frontends::{Error, Unavailable};
use raftkv_storage::keyspace::changes::Change;
use raftkv_storage::keyspace::command::{self, Batch, Reads, Stamp, time_entry};
use raftkv_storage::keyspace::{Garbage, Keyspace, Reply, View};
use raftkv_storage::types::{
    Configuration, Entry, EntryId, Index, NodeId, Payload, SnapshotMeta, Term,
};

use crate::limits::Limits;
use crate::raft::{Envelope, Message, NotLeader, Options, Raft, ReadId, Recovered, Role, Status};

use admin::Admin;
use blocked::Waiters;
use clock::Clock;
pub use digests::Checkpoint;
use digests::Digests;
pub use lease::LeaseReads;
use peers::Peers;
pub use peers::{Polled, Report, Settings};
use priority::Priority;
use reads::Asked;
pub use reads::HeavyReads;
pub use state_machine::{Done, Work};
pub use turn::Turn;

/// Identifies a request; chosen by whoever submits it, never twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// How a request ended.
pub type Outcome = Result<Vec<Reply>, Error>;

/// A request whose entry is in the log and not yet applied.
#[derive(Debug)]
struct PendingWrite {
    entry: EntryId,
    request: RequestId,
    /// Who asked, where that matters ([`Batch::origin`]).
    origin: u64,
    /// The reads that stand before the first write of the batch. They are answered right before
    /// the entry is applied: that it was committed in this leader's term proves as much as a
    /// read round would.
    reads: Reads,
    /// Those who wait for what the batch brings. The last replies are theirs.
    served: Vec<RequestId>,
}

/// A replica of the keyspace.
#[derive(Debug)]
pub struct Replica {
    raft: Raft,
    keyspace: Keyspace,
    /// The entry for which the keyspace is away; what is here shows how it was before.
    lent: Option<EntryId>,
    /// Committed entries that wait for it to be back, or for the next turn.
    backlog: VecDeque<Entry>,
    /// Confirmed reads, and up to which entry the keyspace they are answered from must be applied.
    confirmed: VecDeque<(Index, RequestId)>,
    /// Waiting writes, in the order of the log.
    writes: VecDeque<PendingWrite>,
    /// What waits for a read round, by who asks.
    reads: BTreeMap<RequestId, Asked>,
    /// Over how many entries the reads of this turn have walked.
    walked: usize,
    /// Requests that wait for something to come.
    waiters: Waiters,
    /// Whether somebody else wants to know the changes of this turn.
    tells_changes: bool,
    /// Changes that the keyspace has brought back, to be told with the next turn.
    changes: Vec<Change>,
    /// Requests that ended since the last turn.
    outcomes: Vec<(RequestId, Outcome)>,
    /// The term this server leads in, as of the end of the last turn.
    leads: Option<Term>,
    /// Whom reads have been asked of: the leader, and its term.
    reads_at: Option<(Term, NodeId)>,
    /// Whether the next turn is to come at once: entries were proposed when this one had been taken
    /// from the core, or others wait to be applied.
    has_more: bool,
    /// The entry that moves the time past the next deadline, while it is under way.
    time_entry: Option<EntryId>,
    clock: Clock,
    peers: Peers,
    admin: Admin,
    memory: memory::Memory,
    digests: Digests,
    priority: Priority,
    leases: LeaseReads,
    /// The snapshot whose installation the core decides about in this turn.
    incoming: Option<(SnapshotMeta, Keyspace)>,
    garbage: Vec<Garbage>,
    /// Reads to be carried out away from the loop.
    heavy: Vec<HeavyReads>,
    seed: u64,
    limits: Limits,
}

impl Replica {
    /// Creates a replica from what the disk gave back; `keyspace` is what the newest snapshot
    /// contains.
    #[must_use]
    pub fn new(
        id: NodeId,
        options: Options,
        bootstrap: Configuration,
        recovered: Recovered,
        keyspace: Keyspace,
        seed: u64,
    ) -> Self {
        let raft = Raft::new(id, options, bootstrap, recovered, seed);
        let clock = Clock::new(majority(&raft));
        Self {
            raft,
            keyspace,
            lent: None,
            backlog: VecDeque::new(),
            confirmed: VecDeque::new(),
            writes: VecDeque::new(),
            reads: BTreeMap::new(),
            walked: 0,
            waiters: Waiters::default(),
            tells_changes: false,
            changes: Vec::new(),
            outcomes: Vec::new(),
            leads: None,
            reads_at: None,
            has_more: false,
            time_entry: None,
            clock,
            peers: Peers::default(),
            admin: Admin::default(),
            memory: memory::Memory::default(),
            digests: Digests::default(),
            priority: Priority::default(),
            leases: LeaseReads::default(),
            incoming: None,
            garbage: Vec::new(),
            heavy: Vec::new(),
            seed,
            limits: Limits::default(),
        }
    }

    /// Sets other limits than the usual ones.
    #[must_use]
    pub fn with_limits(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }

    /// Sets the wall clock, in milliseconds since 1970, and the monotonic clock of
    /// [`Replica::set_now`]. Call it before the other events of a turn.
    pub fn set_clocks(&mut self, wall_ms: u64, now_us: u64) {
        self.clock.advance(wall_ms, now_us / 1_000);
        self.set_now(now_us);
    }

    /// Sets the wall clock alone. Every forward step then counts as elapsed time, also one that
    /// corrects a step back, so prefer [`Replica::set_clocks`].
    pub fn set_time(&mut self, wall_ms: u64) {
        self.clock.advance_wall(wall_ms);
    }

    /// Says whether the changes of this turn are to be recorded.
    pub fn want_changes(&mut self, is_wanted: bool) {
        self.tells_changes = is_wanted;
    }

    /// A tick of the core's timers has passed, and the disk hangs, or does not.
    ///
    /// A leader whose disk hangs still commits while all its followers are well; another one, if
    /// there is anybody else, does not depend on that. And who cannot write cannot vote for itself:
    /// its campaigns would only keep others from being elected.
    pub fn tick(&mut self, disk_hangs: bool) {
        self.priority.tick(&self.raft, &self.peers);
        self.update_candidacy();
        if self.compares_digests() && self.raft.leader().is_some() && self.lent.is_none() {
            self.digests.tick(&self.keyspace, self.clock.monotonic_ms());
        }
        let leads_alone =
            self.raft.role() == Role::Leader && self.raft.configuration().members().len() == 1;
        if disk_hangs && !leads_alone {
            self.raft.step_down();
        } else {
            self.raft.tick();
        }
        let cut = self.raft.trim(self.applied());
        if !cut.is_empty() {
            self.garbage.push(Box::new(cut));
        }
    }

    /// Somebody waits for all followers, not only for a majority.
    pub fn ask_everybody(&mut self) {
        self.raft.ask_everybody();
    }

    /// A message has arrived. Entries that this version cannot apply are not taken: once in the log
    /// they would stop every server that comes to them. Returns the first of them, if there is one.
    pub fn step(&mut self, envelope: Envelope) -> Option<EntryId> {
        if let Message::AppendEntries { entries, .. } = &envelope.message
            && let Some(entry) = entries.iter().find(|entry| !is_applicable(entry, self.limits))
        {
            return Some(entry.id);
        }
        self.step_or_hold(envelope);
        None
    }

    /// A client asks for a batch to be carried out. The answer comes with a turn. Returns whether
    /// it waits for an entry of the log.
    pub fn submit(&mut self, request: RequestId, batch: Batch) -> bool {
        // Leadership may be won and lost within a turn: what comes in between must hear of its end.
        self.note_leadership();
        // Who waits for what is there already comes before who comes now.
        self.try_again();
        let stamp = self.stamp();
        if self.diverged_at().is_some() {
            self.outcomes.push((request, Err(not_done(self.raft.leader()))));
        } else if let Err(gated) = self.proposal_level().require(batch.required_level()) {
            // A follower may not have applied the upgrade yet.
            let refused = self.leads.map(|_| vec![gated; batch.len()]);
            let refused = self.lift_local_limit(&batch).then(|| vec![Reply::Ok]).or(refused);
            self.outcomes.push((request, refused.ok_or(not_done(self.raft.leader()))));
        } else if !batch.has_writes() {
            let ask = if batch.is_for_any() { Raft::read_anywhere } else { Raft::read };
            let (reads, _) = batch.into_parts(stamp);
            self.ask(request, Asked::Reads(reads), ask);
        } else if batch.size() > self.entry_bytes_max() {
            let error = Error::Unavailable(Unavailable::TooLarge);
            self.outcomes.push((request, Err(error)));
        } else {
            match self.keyspace.foretell(&batch, stamp, self.limits.entries_on_loop()) {
                Some(foretold) => self.ask(request, Asked::Idle(batch, foretold), Raft::read),
                None => return self.propose(request, batch),
            }
        }
        false
    }

    /// Has what only reads wait until a majority has confirmed who leads.
    fn ask(
        &mut self,
        request: RequestId,
        asked: Asked,
        ask: fn(&mut Raft, ReadId) -> Result<(), NotLeader>,
    ) {
        match ask(&mut self.raft, ReadId(request.0)) {
            Ok(()) => drop(self.reads.insert(request, asked)),
            Err(error) => self.refuse(request, &error),
        }
    }

    /// Makes an entry of a batch that writes, if this server leads.
    fn propose(&mut self, request: RequestId, mut batch: Batch) -> bool {
        if let Err(replies) = self.reserve_memory(&batch) {
            self.outcomes.push((request, Ok(replies)));
            return false;
        }
        let served = self.waiters.attach(&mut batch, self.entry_bytes_max());
        self.append(request, batch, served)
    }

    /// Appends an entry that serves others, too.
    fn append(&mut self, request: RequestId, batch: Batch, served: Vec<RequestId>) -> bool {
        let origin = batch.origin();
        let (reads, payload) = batch.into_parts(self.stamp());
        let payload = payload.expect("a batch with writes has a payload");
        match self.raft.propose(payload) {
            Ok(entry) => {
                self.writes.push_back(PendingWrite { entry, request, origin, reads, served });
                true
            }
            Err(error) => {
                for waiter in served {
                    self.refuse(waiter, &error);
                }
                self.refuse(request, &error);
                false
            }
        }
    }

    /// The log is durable up to this entry.
    pub fn persisted(&mut self, last: EntryId) {
        self.raft.persisted(last);
    }

    /// A snapshot from the leader has arrived; the core decides whether it is installed
    /// ([`Turn::write`]).
    pub fn install(&mut self, envelope: Envelope, keyspace: Keyspace) {
        let Message::InstallSnapshot { meta } = &envelope.message else { return };
        self.discard_incoming();
        self.incoming = Some((meta.clone(), keyspace));
        self.raft.step(envelope);
    }

    /// Returns what a snapshot of this moment contains.
    #[must_use]
    pub fn snapshot(&self) -> (SnapshotMeta, View) {
        (self.raft.snapshot_meta(self.applied()), self.keyspace.view())
    }

    /// Returns how many bytes of log a snapshot of this moment would spare, about: what is not
    /// applied yet is taken to be like the rest. After a start that is most of the log.
    #[must_use]
    pub fn bytes_since_snapshot(&self) -> usize {
        let since = |index: Index| index.saturating_sub(self.raft.snapshot().index) as f64;
        let applied = since(self.applied()) / since(self.raft.applied()).max(1.0);
        (self.raft.bytes_since_snapshot() as f64 * applied) as usize
    }

    /// A snapshot up to this entry is durable: the log below it may go.
    pub fn compact(&mut self, last: EntryId) {
        let cut = self.raft.compact(last);
        self.garbage.push(Box::new(cut));
    }

    /// The transport has handed over a snapshot, or could not.
    pub fn report_snapshot(&mut self, to: NodeId, delivered: bool) {
        self.raft.report_snapshot(to, delivered);
    }

    /// The stream to a peer broke.
    pub fn report_unreachable(&mut self, to: NodeId) {
        self.raft.report_unreachable(to);
    }

    /// A part of an entry from a leader has arrived.
    pub fn report_receiving(&mut self, from: NodeId, term: Term) {
        self.raft.report_receiving(from, term);
    }

    /// The stream from a peer has ended.
    pub fn report_stream_ended(&mut self, from: NodeId) {
        self.raft.report_stream_ended(from);
    }

    /// Returns when, by this server's clock, the next turn is due though nothing has happened: at
    /// once, if there is more to do than one may take, or when the leader has to move the time
    /// because a key dies. `None` if nothing is due, or the entry that does it is on its way.
    #[must_use]
    pub fn wake_at_ms(&self) -> Option<u64> {
        if self.has_more {
            return Some(0);
        }
        self.leads?;
        if self.waiters.is_ready() && self.lent.is_none() {
            return Some(0);
        }
        if self.time_entry.is_some() || self.raft.is_transferring() {
            return None;
        }
        let wait_ms = self.keyspace.next_deadline()?.saturating_sub(self.clock.now_ms());
        Some(self.clock.wall_ms().saturating_add(wait_ms))
    }

    /// Returns the core's figures.
    #[must_use]
    pub fn status(&self) -> Status {
        Status { applied: self.applied(), ..self.raft.status() }
    }

    /// Returns the core, to ask it questions.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns a view of the keyspace as applied.
    #[must_use]
    pub fn view(&self) -> View {
        self.keyspace.view()
    }

    fn stamp(&mut self) -> Stamp {
        // SplitMix64: what matters is that the leader chooses it, not how well.
        self.seed = self.seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut seed = self.seed;
        seed = (seed ^ (seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        seed = (seed ^ (seed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let value_bytes_max = self.limits.value_bytes();
        Stamp { time_ms: self.clock.now_ms(), seed: seed ^ (seed >> 31), value_bytes_max }
    }

    fn refuse(&mut self, request: RequestId, error: &NotLeader) {
        self.outcomes.push((request, Err(not_done(error.leader))));
    }

    /// Proposes that the time moves past the next deadline, once it is due.
    fn move_time(&mut self) {
        let deadline = self.keyspace.next_deadline().filter(|_| self.leads.is_some());
        let is_due = deadline.is_some_and(|deadline| deadline <= self.clock.now_ms());
        if is_due && self.time_entry.is_none() {
            let payload = time_entry(self.stamp());
            self.time_entry = self.raft.propose(payload).ok();
        }
    }

    /// Replaces the keyspace by an installed snapshot's.
    fn restore(&mut self, meta: &SnapshotMeta) {
        let (incoming, keyspace) =
            self.incoming.take().expect("the core installs only what it was given");
        assert!(incoming == *meta, "the core installs the snapshot it was given in this turn");
        self.lent = None;
        self.backlog.clear();
        for write in std::mem::take(&mut self.writes) {
            self.end_write(write, &Error::Unknown);
        }
        let mut old = std::mem::replace(&mut self.keyspace, keyspace);
        std::mem::swap(self.keyspace.changes(), old.changes());
        self.keyspace.changes().begin_anew();
        self.garbage.push(Box::new(old));
    }

    fn discard_incoming(&mut self) {
        if let Some((_, keyspace)) = self.incoming.take() {
            self.garbage.push(Box::new(keyspace));
        }
    }

    /// Ends what waits on leadership when it was lost, and takes up the clock when it was won.
    fn note_leadership(&mut self) {
        self.note_leader();
        let leads = (self.raft.role() == Role::Leader).then(|| self.raft.term());
        if leads == self.leads {
            return;
        }
        if self.leads.is_some() {
            // Nothing that waits can be of a newer term: it would have been noted before. What is
            // committed and not yet applied will be answered then.
            let committed = self.raft.applied();
            let known = self.writes.partition_point(|write| write.entry.index <= committed);
            for write in self.writes.split_off(known) {
                self.end_write(write, &Error::Unknown);
            }
            self.end_waiting();
            self.time_entry = None;
            // What is changed elsewhere from now on is not known here in time.
            self.keyspace.changes().note_all();
        }
        self.leads = leads;
        self.clock.set_leader(leads.is_some(), self.raft.applied());
        self.restart_admin();
    }
}

fn is_applicable(entry: &Entry, limits: Limits) -> bool {
    match &entry.payload {
        Payload::Command(payload) => {
            payload.len() <= limits.entry_bytes() && command::is_valid(payload)
        }
        Payload::Noop | Payload::Configuration(_) => true,
    }
}

fn majority(raft: &Raft) -> usize {
    raft.configuration().voters.len() / 2 + 1
}

fn not_done(leader: Option<NodeId>) -> Error {
    leader.map_or(Error::NoLeader, |leader| Error::NotLeader { leader })
}
