//! What shares a turn: all that has come, and what is about to come.
//!
//! A turn that writes costs a message and a sync on every node, however much it writes, and one
//! that only reads still costs a round to a follower. So it pays to wait for company:
//!
//! - Many clients ask again as soon as they are answered. Of fifty that were answered together, the
//!   first to be back would begin the next turn, and the others would miss it. So what such
//!   [regulars](Regulars) ask for is held until all of them are back, or enough, as long as they
//!   keep coming: readers wait for readers, and writers for writers.
//! - Nobody knows when strangers write next. The more writes come, the farther apart their turns
//!   begin, as long as somebody is away who may come. Begun as soon as possible, such turns would
//!   take all of the CPU at a third of the rate that there can be. Where it is rationed, as for
//!   most containers and virtual machines, everybody then stands still for a part of each tenth of
//!   a second. Where most are strangers, what comes while a write is under way also waits for the
//!   end of that one, but not for long: of two disks now the one may take longer, now the other.
//!
//! Where most are regulars, what comes while a write is under way waits for its end, and then for
//! those who are answered with it: the disk could not sync it any sooner. Carried out at once, it
//! would be synced alone, while the others come back and wait for that, and each write would take
//! two syncs.
//!
//! Nothing is held for longer than that, or than a write takes, or a millisecond or two. Whatever
//! else comes is carried out at once, and turns for what is under way go on meanwhile.

mod clients;
#[cfg(test)]
mod tests;

use std::time::Duration;

use tokio::time::Instant;

use super::request::Request;
pub(super) use clients::Client;
use clients::Regulars;

/// How long those who are back wait for the next one, who may have gone for good. A timer rounds up
/// to the next millisecond.
const PATIENCE: Duration = Duration::from_millis(1);
/// How long the first one waits for all of them, at the most: as long as a write takes, if that is
/// between this and [`PATIENCE`].
const PATIENCE_IN_ALL: Duration = Duration::from_millis(5);
/// How long what comes during a write waits for the end of that one, at the most: two and a half
/// times as long as a sync takes, if that is between [`PATIENCE_IN_ALL`] and this. Where writes
/// take longer than that, it is the way to the followers that takes so long, and several may be on
/// it at once.
const DISK_PATIENCE: Duration = Duration::from_millis(50);
/// Among so many writes the costs of a turn are shared well enough.
const ENOUGH: usize = 100;
/// Among so many reads they are. More would leave the followers idle while clients come back, and
/// clients while a follower is asked.
const ENOUGH_READS: usize = 25;
/// Over about so many writes it is counted whose most of them are, and how soon the next one comes.
const RECENT_WRITES: f32 = 1_000.0;
/// The most that lies between the beginnings of two turns that write for strangers. With 5,000 to
/// 14,000 SETs a second, on two cores whose host rations them, 99 of 100 took 2 to 8 ms, and not 10
/// to 14; half of them took 1.0 to 1.7 ms instead of 0.8 to 1.1; and all of them a quarter less
/// CPU. With 3 ms they took longer, and little less CPU.
const SPACING: Duration = Duration::from_micros(1_500);
/// It is so much where writes come as close as this; where they come more slowly, it is less in
/// proportion.
const CLOSE: Duration = Duration::from_micros(100);
/// A longer time from one write to the next counts as this.
const FAR: Duration = Duration::from_millis(10);

/// What waits for the next turn.
#[derive(Debug)]
pub(super) struct GroupCommit {
    regulars: Regulars,
    /// What is to be carried out now, and who asks.
    due: Vec<(Request, Client)>,
    /// Whether it is worth a turn for all that is held.
    due_for_all: bool,
    reads: Held,
    writes: Held,
    recent: Recent,
    /// When writes that were held were carried out last.
    begun: Instant,
    /// How long the disk took for its last sync.
    sync_time: Duration,
}

/// What the latest writes were like.
#[derive(Debug)]
struct Recent {
    /// The share of them that were strangers'.
    strangers: f32,
    /// How soon the next one came, in seconds.
    gap: f32,
    latest: Instant,
}

impl Recent {
    fn new(now: Instant) -> Self {
        Self { strangers: 0.0, gap: FAR.as_secs_f32(), latest: now }
    }

    fn note(&mut self, is_stranger: bool, now: Instant) {
        let gap = now.saturating_duration_since(self.latest).min(FAR);
        self.strangers += (f32::from(is_stranger) - self.strangers) / RECENT_WRITES;
        self.gap += (gap.as_secs_f32() - self.gap) / RECENT_WRITES;
        self.latest = now;
    }

    fn are_mostly_strangers(&self) -> bool {
        self.strangers > 0.5
    }

    /// Returns how long it is from the beginning of one turn for strangers to that of the next.
    fn spacing(&self) -> Duration {
        SPACING.mul_f32((CLOSE.as_secs_f32() / self.gap).min(1.0))
    }
}

/// Requests that are held, and who asks.
#[derive(Debug)]
struct Held {
    requests: Vec<(Request, Client)>,
    /// When the first of them has come, and the last.
    since: Instant,
    latest: Instant,
    /// Whether a stranger's is among them.
    has_stranger: bool,
}

impl Held {
    fn new(now: Instant) -> Self {
        Self { requests: Vec::new(), since: now, latest: now, has_stranger: false }
    }

    fn push(&mut self, request: Request, client: Client, now: Instant) {
        if self.requests.is_empty() {
            (self.since, self.has_stranger) = (now, false);
        }
        self.latest = now;
        self.has_stranger |= !client.is_regular();
        self.requests.push((request, client));
    }

    /// Returns until when they wait, if there are any: not at all if there are `enough`, or `until`
    /// says nothing.
    fn until(&self, enough: usize, until: Option<Instant>) -> Option<Instant> {
        let until = until.filter(|_| self.requests.len() < enough);
        (!self.requests.is_empty()).then(|| until.unwrap_or(self.since))
    }
}

impl GroupCommit {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            regulars: Regulars::default(),
            due: Vec::new(),
            due_for_all: false,
            reads: Held::new(now),
            writes: Held::new(now),
            recent: Recent::new(now),
            begun: now,
            sync_time: Duration::ZERO,
        }
    }

    /// Takes what a client asks for.
    pub(super) fn push(&mut self, request: Request, now: Instant) {
        let (client_id, is_write) = match &request {
            Request::Execute { batch, client_id, .. } => (*client_id, batch.has_writes()),
            // Rare, and most of it may write: as if a stranger did.
            Request::Block { client_id, .. } => {
                let client = self.regulars.note_request(*client_id, now);
                return self.push_due(request, client, true);
            }
            _ => return self.push_due(request, Client::default(), true),
        };
        let client = self.regulars.note_request(client_id, now);
        if is_write {
            self.recent.note(!client.is_regular(), now);
            self.writes.push(request, client, now);
        } else if client.is_regular() {
            self.reads.push(request, client, now);
        } else {
            self.push_due(request, client, false);
        }
    }

    /// Moves the requests that are due into `batch`, which must be empty. The two buffers are
    /// swapped, so that their allocations are reused.
    pub(super) fn take_due(&mut self, batch: &mut Vec<(Request, Client)>) {
        std::mem::swap(&mut self.due, batch);
        self.due_for_all = false;
    }

    /// Records the reply to a request that was submitted at `since`.
    pub(super) fn record_reply(&mut self, client: Client, since: Instant, now: Instant) {
        self.regulars.note_answer(client, since, now);
    }

    /// Records the duration of the latest fsync.
    pub(super) fn record_sync(&mut self, duration: Duration) {
        self.sync_time = duration;
    }

    /// Stops expecting the clients that have been idle for too long.
    pub(super) fn tick(&mut self, now: Instant) {
        self.regulars.forget_gone(now);
    }

    fn push_due(&mut self, request: Request, client: Client, is_for_all: bool) {
        self.due.push((request, client));
        self.due_for_all |= is_for_all;
    }

    /// Returns when the next of what is held is to be carried out, if anything is. `is_writing`
    /// says whether a write is under way.
    pub(super) fn wait_until(&self, is_writing: bool) -> Option<Instant> {
        self.reads_until().into_iter().chain(self.writes_until(is_writing)).min()
    }

    fn reads_until(&self) -> Option<Instant> {
        let is_worth_it = self.regulars.are_expected(false);
        self.reads.until(ENOUGH_READS, is_worth_it.then(|| self.reads.since + PATIENCE))
    }

    fn writes_until(&self, is_writing: bool) -> Option<Instant> {
        let Held { since, latest, has_stranger, .. } = self.writes;
        let patience = self.regulars.write_time().clamp(PATIENCE, PATIENCE_IN_ALL);
        let disk_patience = (self.sync_time * 5 / 2).clamp(PATIENCE_IN_ALL, DISK_PATIENCE);
        let spaced = self.begun + self.recent.spacing();
        let until = if self.recent.are_mostly_strangers() {
            if is_writing {
                Some(spaced.max(since + patience))
            } else {
                self.regulars.is_anybody_away().then_some(spaced)
            }
        } else if is_writing && self.regulars.write_time() <= disk_patience {
            Some(since + disk_patience)
        } else if self.regulars.are_expected(true) {
            // Nobody could be back before the answers.
            let answered = self.regulars.write_answered();
            let from = |come: Instant| answered.map_or(come, |answered| answered.max(come));
            let all_back = (from(since) + patience).min(from(latest) + PATIENCE);
            Some(if has_stranger { all_back.min(spaced) } else { all_back })
        } else {
            None
        };
        self.writes.until(ENOUGH, until)
    }

    /// Adds to what is due what has waited long enough, and what costs nothing more in the same
    /// turn: to anything all reads, and to a write all writes. Returns whether anything is due.
    pub(super) fn is_due(&mut self, now: Instant, is_writing: bool) -> bool {
        let (reads, writes) = (self.reads_until(), self.writes_until(is_writing));
        let is_over = |until: Option<Instant>| until.is_some_and(|until| until <= now);
        if is_over(reads) && reads > Some(self.reads.since) {
            self.regulars.give_up(false, PATIENCE, now);
        }
        let is_for_regulars =
            !is_writing && !self.writes.has_stranger && !self.recent.are_mostly_strangers();
        if is_over(writes) && writes > Some(self.writes.since) && is_for_regulars {
            self.regulars.give_up(true, PATIENCE, now);
        }
        self.due_for_all |= is_over(writes);
        if self.due_for_all && !self.writes.requests.is_empty() {
            self.begun = now;
            self.due.append(&mut self.writes.requests);
        }
        if is_over(reads) || !self.due.is_empty() {
            self.due.append(&mut self.reads.requests);
        }
        !self.due.is_empty()
    }
}
