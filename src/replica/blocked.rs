//! Clients that wait for something to come: BLPOP and its like.
//!
//! Such a command is an attempt that is repeated. The first one is carried out like any other
//! command; if it finds nothing, the leader keeps it, and makes another one when there may be
//! something:
//!
//! 1. A batch that may bring something to such a key says who waits there, and is applied as in
//!    Redis: what is pushed is taken in the same entry, by whoever waits longest, and nobody comes
//!    between ([`Batch::serve`]). Who is named by an entry is not free for the next one until it is
//!    applied, so nobody is where it is plain that nothing will come.
//! 2. Whatever else makes a key ready (RENAME of a long list, a batch that was under way when the
//!    first attempt was made) is noticed when it is applied. Then an entry of its own serves those
//!    who wait. So it is while somebody is named by an entry that may bring nothing after all
//!    (LMOVE, a transaction): who came later must not be served by the next one.
//!
//! Who waits is known to the leader alone; that exactly one gets what was pushed, the log sees to:
//! each attempt takes what is there when it is applied, and a client has one attempt under way at
//! most. When leadership is lost, who has none hears that nothing was taken; who has one, that
//! nobody knows.

use std::collections::BTreeSet;
use std::collections::btree_map::{BTreeMap, Entry};
use std::ops::Bound;

use raftkv_storage::keyspace::changes::Change;
use raftkv_storage::keyspace::command::{Args, Batch, Spec};
use raftkv_storage::keyspace::waits::{Call, Lane, is_nothing};
use raftkv_storage::keyspace::{Keyspace, Reply};

use super::{Outcome, Replica, RequestId, not_done};
use crate::raft::Role;

/// Of so many groups that wait for a stream one entry serves readers; the others get their own. So
/// a batch costs no more than this for each of its commands, whoever waits.
const GROUPS_MAX: usize = 32;
/// What an entry takes beside commands and calls, at most.
const ENTRY_COST_BYTES: usize = 64;

/// A client that waits.
#[derive(Debug)]
struct Waiter {
    call: Call,
    /// Whether an attempt is under way.
    is_trying: bool,
    /// Whether it is made by an entry that may have nothing for it.
    is_in_doubt: bool,
    /// Whether the first attempt has found nothing.
    has_begun: bool,
    /// Whether the client waits no longer than for this attempt.
    is_leaving: bool,
}

/// Those that wait on this leader.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    /// In the order in which they came.
    all: BTreeMap<RequestId, Waiter>,
    /// Those who have no attempt under way, by what they wait on.
    lanes: BTreeMap<Lane, BTreeSet<RequestId>>,
    /// Where somebody may soon wait again who comes before those in the lane, and how many.
    doubts: BTreeMap<Lane, usize>,
    /// Those of the lanes that there may be something for.
    ready: BTreeSet<Lane>,
    /// Those whose first attempt has found nothing in this turn.
    begun: Vec<RequestId>,
}

/// Those whom an entry is to serve.
#[derive(Default)]
struct Chosen {
    requests: BTreeSet<RequestId>,
    /// The last one in each lane: all before it are chosen.
    last: BTreeMap<Lane, RequestId>,
    /// Those who may themselves bring something for others.
    causes: Vec<RequestId>,
    /// Whether there may be nothing for some of them.
    is_in_doubt: bool,
}

impl Waiters {
    /// Returns whether nobody waits.
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns what a request asks for that waits, or is about to.
    pub(super) fn call(&self, request: RequestId) -> Option<&Call> {
        self.all.get(&request).map(|waiter| &waiter.call)
    }

    /// Takes those who wait since this turn.
    pub(super) fn take_begun(&mut self) -> Vec<RequestId> {
        std::mem::take(&mut self.begun)
    }

    /// Returns whether an attempt is to be made in the next turn.
    pub(super) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn remove(&mut self, request: RequestId) {
        self.begin_attempt(request, false);
        self.all.remove(&request);
    }

    /// Takes somebody out of the lanes until [`Waiters::ends`] hears what has come of it.
    fn begin_attempt(&mut self, request: RequestId, is_in_doubt: bool) {
        let Some(waiter) = self.all.get_mut(&request) else { return };
        (waiter.is_trying, waiter.is_in_doubt) = (true, is_in_doubt);
        for lane in waiter.call.lanes() {
            if is_in_doubt {
                *self.doubts.entry(lane.clone()).or_default() += 1;
            }
            let Some(waiting) = self.lanes.get_mut(&lane) else { continue };
            waiting.remove(&request);
            if waiting.is_empty() {
                self.lanes.remove(&lane);
                self.ready.remove(&lane);
            }
        }
    }

    /// Has a batch serve those who wait for what it may bring, and returns them in the order of
    /// their replies.
    pub(super) fn attach(&mut self, batch: &mut Batch, entry_bytes_max: usize) -> Vec<RequestId> {
        // In a transaction a later command may take what an earlier one has brought.
        let mut chosen = Chosen { is_in_doubt: batch.is_atomic(), ..Chosen::default() };
        let mut args = Args::default();
        let mut commands = batch.written();
        while !self.lanes.is_empty()
            && let Ok(Some(spec)) = commands.next(&mut args)
        {
            self.choose_behind(spec, args.from(0), &mut chosen);
        }
        self.serve(chosen, batch, entry_bytes_max)
    }

    /// Chooses those who wait for what a call may bring.
    fn choose_behind(&self, spec: &Spec, args: &[&[u8]], chosen: &mut Chosen) {
        let (firsts, count) = spec.brings(args);
        for first in firsts {
            let lanes = self.lanes.range(&first..).map(|(lane, _)| lane);
            let is_like = |lane: &&Lane| lane.key == first.key && lane.type_name == first.type_name;
            let lanes = lanes.take_while(is_like).filter(|lane| !lane.only_reads());
            for lane in lanes.take(GROUPS_MAX) {
                self.choose(lane, count, chosen);
                chosen.is_in_doubt |= !spec.surely_brings(args);
            }
        }
    }

    /// Chooses more in a lane for so much that may come, the first first. Who is chosen already,
    /// and so may get something elsewhere, does not count.
    fn choose(&self, lane: &Lane, mut count: usize, chosen: &mut Chosen) {
        if self.doubts.contains_key(lane) {
            return;
        }
        let behind = chosen.last.get(lane).map_or(Bound::Unbounded, |last| Bound::Excluded(*last));
        let waiting = self.lanes.get(lane).into_iter();
        let mut waiting = waiting.flat_map(|all| all.range((behind, Bound::Unbounded)));
        let mut last = None;
        while count > 0
            && let Some(request) = waiting.next()
        {
            last = Some(*request);
            if chosen.requests.insert(*request) {
                chosen.causes.push(*request);
                count = count.saturating_sub(self.call(*request).map_or(1, Call::takes));
            }
        }
        chosen.last.extend(last.map(|last| (lane.clone(), last)));
    }

    /// Has an entry serve those who were chosen, and those who wait for what they put elsewhere, as
    /// far as there is room.
    fn serve(
        &mut self,
        mut chosen: Chosen,
        batch: &mut Batch,
        entry_bytes_max: usize,
    ) -> Vec<RequestId> {
        while let Some(request) = chosen.causes.pop() {
            if let Some(call) = self.call(request) {
                self.choose_behind(call.spec, &call.args(), &mut chosen);
            }
        }
        let mut room = entry_bytes_max.saturating_sub(batch.size() + ENTRY_COST_BYTES);
        let (mut served, mut calls) = (Vec::new(), Vec::new());
        for request in chosen.requests {
            let Some(waiter) = self.all.get(&request) else { continue };
            // Only at keys where all who came before are chosen too: nobody is overtaken.
            let lanes = waiter.call.lanes();
            let has_turn =
                |lane: &&Lane| chosen.last.get(lane).is_some_and(|last| request <= *last);
            let lanes: Vec<&Lane> = lanes.iter().filter(has_turn).collect();
            let call = waiter.call.on(|key| lanes.iter().any(|lane| lane.key == key));
            // Who comes behind one who has no room must not overtake.
            room = room.saturating_sub(call.size());
            if room == 0 {
                self.ready.extend(waiter.call.lanes());
                continue;
            }
            self.begin_attempt(request, chosen.is_in_doubt);
            served.push(request);
            calls.push(call);
        }
        if !calls.is_empty() {
            batch.serve(&calls);
        }
        served
    }

    /// Takes note of keys that have changed.
    pub(super) fn note(&mut self, changes: &[Change]) {
        if self.lanes.is_empty() {
            return;
        }
        // One may be named often.
        let keys: Option<BTreeSet<_>> = changes.iter().map(|change| change.key.as_ref()).collect();
        let Some(keys) = keys else { return self.ready.extend(self.lanes.keys().cloned()) };
        for key in keys {
            let lanes = self.lanes.range(Lane::first(key, "")..).map(|(lane, _)| lane);
            self.ready.extend(lanes.take_while(|lane| lane.key == *key).cloned());
        }
    }

    /// Decides whether an outcome is the client's, or the end of an attempt that found nothing.
    fn ends(&mut self, request: RequestId, outcome: &Outcome, keyspace: &Keyspace) -> bool {
        let Some(waiter) = self.all.get_mut(&request) else { return true };
        let lanes = waiter.call.lanes();
        let is_in_vain = matches!(outcome.as_deref(), Ok([reply]) if is_nothing(reply));
        let has_ended = waiter.is_leaving || !is_in_vain;
        if std::mem::take(&mut waiter.is_in_doubt) {
            for lane in &lanes {
                if let Entry::Occupied(mut count) = self.doubts.entry(lane.clone()) {
                    *count.get_mut() -= 1;
                    if *count.get() == 0 {
                        count.remove();
                    }
                }
            }
        }
        if has_ended {
            self.all.remove(&request);
        } else {
            waiter.is_trying = false;
            if !std::mem::replace(&mut waiter.has_begun, true) {
                waiter.call = keyspace.pinned(&waiter.call);
                self.begun.push(request);
            }
            for lane in &lanes {
                self.lanes.entry(lane.clone()).or_default().insert(request);
            }
        }
        // One who waits on may have missed something; one who does not may have left something. But
        // who only reads has seen all there is, and takes nothing.
        let lanes = lanes.into_iter().filter(|lane| !lane.only_reads());
        self.ready.extend(lanes.filter(|lane| self.lanes.contains_key(lane)));
        has_ended
    }
}

impl Replica {
    /// A client asks for a command to be carried out that waits, if there is nothing, until there
    /// is, or [`Replica::stop_waiting`].
    pub fn wait(&mut self, request: RequestId, call: Call, origin: u64) {
        let mut batch = Batch::new();
        batch.push(call.spec, &call.args());
        batch.set_origin(origin);
        let waiter = Waiter {
            call,
            is_trying: true,
            is_in_doubt: false,
            has_begun: false,
            is_leaving: false,
        };
        self.waiters.all.insert(request, waiter);
        self.submit(request, batch);
    }

    /// A client waits no longer: it is answered what the attempt that is under way brings, or that
    /// there is nothing.
    pub fn stop_waiting(&mut self, request: RequestId) {
        let Some(waiter) = self.waiters.all.get_mut(&request) else { return };
        if waiter.is_trying {
            waiter.is_leaving = true;
            return;
        }
        self.waiters.remove(request);
        self.outcomes.push((request, Ok(vec![Reply::NullArray])));
    }

    /// Returns whether anything is remembered of requests that wait.
    #[must_use]
    pub fn remembers_waiters(&self) -> bool {
        let Waiters { all, lanes, doubts, ready, begun } = &self.waiters;
        !(all.is_empty()
            && lanes.is_empty()
            && doubts.is_empty()
            && ready.is_empty()
            && begun.is_empty())
    }

    /// Makes the attempts that changes since the last turn have made worth while.
    pub(super) fn try_again(&mut self) {
        // Who leads no longer tells all that wait so, once, in this turn.
        let leads = self.leads.is_some() && self.raft.role() == Role::Leader;
        if !self.waiters.is_ready() || !leads || self.lent.is_some() {
            return;
        }
        let mut chosen = Chosen::default();
        for lane in std::mem::take(&mut self.waiters.ready) {
            match self.keyspace.there_is(&lane) {
                Ok(0) => {}
                Ok(_) if lane.only_reads() => self.read_again(&lane),
                Ok(count) => self.waiters.choose(&lane, count, &mut chosen),
                Err(error) => {
                    for request in self.waiting_in(&lane) {
                        // Nor is it served at another key.
                        self.waiters.remove(request);
                        self.outcomes.push((request, Ok(vec![error.clone()])));
                    }
                }
            }
        }
        let mut batch = Batch::new();
        let served = self.waiters.serve(chosen, &mut batch, self.entry_bytes_max());
        // The first of them is the one who asks for the entry.
        if let Some((first, others)) = served.split_first() {
            self.append(*first, batch, others.to_vec());
        }
    }

    fn waiting_in(&self, lane: &Lane) -> Vec<RequestId> {
        self.waiters.lanes.get(lane).into_iter().flatten().copied().collect()
    }

    /// Reads a stream that has changed, for those who only read: what is applied in this leader's
    /// term is committed, and came after it was asked for.
    fn read_again(&mut self, lane: &Lane) {
        for request in self.waiting_in(lane) {
            let Some(call) = self.waiters.call(request) else { continue };
            let [whole, attempt] = [call.clone(), call.on(|key| key == lane.key)].map(|call| {
                let mut batch = Batch::new();
                batch.push(call.spec, &call.args());
                batch.into_parts(self.stamp()).0
            });
            if self.leaves_loop(request, &whole) {
                self.do_away(request, whole);
                continue;
            }
            let replies = self.keyspace.read(&attempt, self.clock.now_ms());
            if !replies.iter().all(is_nothing) {
                self.waiters.begin_attempt(request, false);
                self.outcomes.push((request, Ok(replies)));
            }
        }
    }

    /// Keeps those waiting whose attempt has found nothing.
    pub(super) fn settle_waiters(&mut self) {
        if self.waiters.is_empty() {
            return;
        }
        let outcomes = std::mem::take(&mut self.outcomes).into_iter();
        let ends = |(request, outcome): &(RequestId, Outcome)| {
            self.waiters.ends(*request, outcome, &self.keyspace)
        };
        self.outcomes = outcomes.filter(ends).collect();
    }

    /// Tells all that wait and have no attempt under way that nothing was taken.
    pub(super) fn end_waiting(&mut self) {
        let leader = self.raft.leader();
        let is_idle = |(_, waiter): &(&RequestId, &Waiter)| !waiter.is_trying;
        let idle: Vec<RequestId> =
            self.waiters.all.iter().filter(is_idle).map(|(request, _)| *request).collect();
        for request in idle {
            self.waiters.remove(request);
            self.outcomes.push((request, Err(not_done(leader))));
        }
    }
}
