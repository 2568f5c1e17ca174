//! All family trees that restores and reshardings can create, and which of two relatives stops.
//!
//! Each cluster is one node. Any cluster can be the parent of a restore, with its data from before
//! it was resharded. A sharded deployment has two shards.

use std::cell::OnceCell;
use std::rc::Rc;

use raftkv_replica::timeline::{
    self, Event, Guard, Peer, Purpose, Start, Stored, VersionFloor, View, switch,
};
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::reshard::{self, Facts, Group, Phase, Record};
use raftkv_storage::types::{ClusterId, EntryId, NodeId, SnapshotMeta};
use raftkv_test_raft::explore::{Model, fingerprint};

use crate::require;
use crate::world::{Checked, Log, view};

/// Each number is a cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Restore(usize, Purpose),
    Split(usize),
    Merge([usize; 2]),
}

#[derive(Clone)]
pub(crate) struct Cluster {
    id: NodeId,
    shard: Option<Shard>,
    log: Log,
    record: Option<Record>,
    /// Its record after it was resharded.
    moved: Option<Record>,
    /// The true ancestors of each half of the slots, from the first cluster to this one. The list
    /// is empty for a half that it does not hold.
    lines: [Vec<usize>; 2],
    /// The last cluster that an operator has requested, among itself and its ancestors.
    request: usize,
    /// The time that its key versions show. A restore starts above it, whatever its clock says.
    versions_ms: u64,
    /// Its guard before any contact, and its poll.
    cache: OnceCell<(Guard, Peer)>,
}

impl Cluster {
    fn new(family: &[Rc<Self>], shard: Option<Shard>, parents: &[usize]) -> Self {
        let (at, parents) = (family.len(), parents.iter().map(|at| &family[*at]));
        let mut lines = [0, 1]
            .map(|half| Vec::from_iter(parents.clone().flat_map(|it| it.lines[half].clone())));
        let id = format!("n{at}").parse().unwrap();
        let mut log = Log { last: EntryId { term: 1, index: 1 }, ..Log::empty(id) };
        log.configuration.cluster = Some(ClusterId(at as u128));
        log.record(id, id);
        for (half, line) in (0..).zip(&mut lines) {
            line.push(at);
            line.retain(|_| shard.is_none() || shard == Shard::new(half, 2));
        }
        let versions_ms = parents.map(|it| it.versions_ms).max().unwrap_or(0);
        Self {
            id,
            shard,
            log,
            record: None,
            moved: None,
            lines,
            request: at,
            versions_ms,
            cache: OnceCell::new(),
        }
    }

    /// The target of a resharding is an original.
    fn purpose(&self) -> Purpose {
        self.log.roster.lineage.map_or(Purpose::Original, |it| it.purpose)
    }

    fn view(&self) -> View<'_> {
        let reshard = self.moved.as_ref().or(self.record.as_ref());
        View { reshard, ..view(self.id, &self.log, Some(self.id)) }
    }

    /// Returns its guard after it has been polled by these clusters.
    fn hears(&self, callers: &[&Self]) -> Guard {
        let mut guard = self.start().0.clone();
        for caller in callers {
            guard.step(&self.view(), 0, Event::Contact { peer: caller.peer(), lists_us: false });
        }
        guard
    }

    fn peer(&self) -> Peer {
        self.start().1.clone()
    }

    fn start(&self) -> &(Guard, Peer) {
        self.cache.get_or_init(|| {
            let start = Start { shard: self.shard, ..Start::default() };
            let mut guard = Guard::new(start, Stored::default(), &self.view());
            // Its first polls get no answer.
            guard.step(&self.view(), 2_000, Event::Tick);
            let standing = guard.standing(&self.view());
            let addresses = self.log.roster.members[&self.id].addresses.clone();
            (
                guard,
                Peer { addresses, ..Peer::new(self.id, self.log.configuration.cluster, standing) },
            )
        })
    }

    fn polls(&self, other: &Self) -> bool {
        let moved = self.record.iter().flat_map(|it| switch::counterparts(it, self.shard));
        moved.chain(self.log.roster.fenced.clone()).any(|it| it.1 == other.id)
    }

    fn pauses_for(&self, other: &Self) -> bool {
        let guard = self.hears(&[other]);
        guard.is_suspended(&self.view()) && !guard.state().is_replaced()
    }

    /// Returns whether it adopts the version floor in a poll of `other`.
    fn learns_versions_of(&self, other: &Self) -> bool {
        let (mut floor, theirs) =
            (VersionFloor::default(), VersionFloor::from_revisions(&[1 << 40; 2]));
        floor.hear(theirs, &other.peer(), &self.start().0);
        floor == VersionFloor::new(1 << 40)
    }

    fn stops(&self, other: &Self) -> bool {
        other.hears(&[self]).state().is_replaced()
    }
}

pub(crate) type Family = Vec<Rc<Cluster>>;

pub(crate) fn founder() -> Family {
    vec![Cluster::new(&[], None, &[]).into()]
}

pub(crate) struct Ancestry {
    /// Whether each request is made on a machine whose clock is behind that of the previous one.
    pub(crate) has_wrong_clocks: bool,
}

impl Model for Ancestry {
    type State = Family;
    type Step = Step;

    fn steps(&self, family: &Family, budget: u8, steps: &mut Vec<(Step, u8)>) {
        let holds = |at: usize, shard| family[at].shard == shard && family[at].moved.is_none();
        for at in (0..family.len()).filter(|_| budget > 0) {
            let purposes = [Purpose::Replacement, Purpose::Copy, Purpose::AutomaticRestore];
            steps.extend(purposes.map(|purpose| (Step::Restore(at, purpose), 1)));
            steps.extend(holds(at, None).then_some((Step::Split(at), 1)));
            for other in (0..family.len()).filter(|it| holds(*it, Shard::new(1, 2))) {
                let can_merge = holds(at, Shard::new(0, 2))
                    && deployment(family, at, 0) == deployment(family, other, 1);
                steps.extend(can_merge.then_some((Step::Merge([at, other]), 1)));
            }
        }
    }

    fn apply(&mut self, family: &mut Family, step: Step) -> Checked {
        let known = family.len();
        let now_ms = if self.has_wrong_clocks { 100 - known } else { known } as u64 * 10_000;
        // Real times hardly ever collide. These remainders keep the sums of two times apart too.
        let now_ms = now_ms + [0, 0, 2, 7, 19, 43, 97, 211, 439, 883][known];
        match step {
            Step::Restore(at, purpose) => restore(family, at, purpose, now_ms),
            Step::Split(at) => reshard(family, &[at], now_ms),
            Step::Merge(pair) => reshard(family, &pair, now_ms),
        }
        for new in &family[known..] {
            for old in family.iter().filter(|it| it.id != new.id) {
                self.check(family, new, old)?;
                self.check(family, old, new)?;
            }
        }
        Ok(())
    }

    fn fingerprint(&self, family: &Family) -> Option<u64> {
        Some(fingerprint(&Vec::from_iter(
            family.iter().map(|it| (&it.lines, &it.log.roster.lineage)),
        )))
    }
}

/// Returns the first target of the resharding that has created a shard, and whether the shard has
/// been copied since.
fn deployment(family: &Family, at: usize, half: usize) -> (usize, bool) {
    let line = &family[at].lines[half];
    let target = line.iter().rposition(|it| family[*it].purpose() == Purpose::Original).unwrap();
    (line[target] - half, line[target..].iter().any(|it| family[*it].purpose() == Purpose::Copy))
}

fn restore(family: &mut Family, at: usize, purpose: Purpose, now_ms: u64) {
    let Cluster { shard, log, record, .. } = Cluster::clone(&family[at]);
    let mut new = Cluster::new(family, shard, &[at]);
    if purpose == Purpose::AutomaticRestore {
        new.request = family[at].request;
    }
    new.versions_ms = now_ms.max(new.versions_ms + now_ms % 1_000 + 1);
    let parent = SnapshotMeta { last: log.last, configuration: log.configuration };
    new.log.roster = timeline::begin(&log.roster, &parent, purpose);
    new.log.roster.lineage.as_mut().unwrap().requested_ms = new.versions_ms;
    new.log.record(new.id, new.id);
    let mut record = record.map(Into::into);
    switch::inherit(&mut record, purpose);
    family.push(Cluster { record: record.as_deref().cloned(), ..new }.into());
}

fn reshard(family: &mut Family, sources: &[usize], now_ms: u64) {
    let shards =
        if sources.len() == 1 { vec![Shard::new(0, 2), Shard::new(1, 2)] } else { vec![None] };
    let mut all = sources.to_vec();
    for shard in shards {
        all.push(family.len());
        family.push(Cluster::new(family, shard, sources).into());
    }
    let groups = Vec::from_iter(all.iter().map(|at| {
        let Peer { id, cluster, addresses, .. } = family[*at].peer();
        let members = vec![(id.to_string(), addresses)];
        Group { cluster: cluster.unwrap().to_string(), members, offered: 1 }
    }));
    let facts =
        sources.iter().map(|at| Facts::of(&family[*at].log.roster, family[*at].record.as_ref()));
    let facts = Vec::from_iter(facts.map(|it| Facts { time_ms: now_ms, ..it }));
    let last = facts.iter().flat_map(|it| &it.record).map(|it| it.id).max();
    let id = switch::next_attempt(last.unwrap_or(0), &facts, 0);
    for (position, at) in all.into_iter().enumerate() {
        let (cluster, is_source) = (Rc::make_mut(&mut family[at]), position < sources.len());
        let first = switch::first_record(id, 0, &groups, &facts, position);
        let mut record = reshard::Step::Begin(first.into()).apply(cluster.record.as_ref()).unwrap();
        record.phase = if is_source { Phase::Paused } else { Phase::Loaded };
        let last = if is_source { &mut cluster.moved } else { &mut cluster.record };
        *last = reshard::Step::Commit(id).apply(Some(&record)).ok();
        cluster.cache.take();
    }
}

impl Ancestry {
    /// Checks whether `one` stops `other`, against the clusters on the paths from their last common
    /// ancestor to each of them.
    fn check(&self, family: &Family, one: &Cluster, other: &Cluster) -> Checked {
        let has = |path: &[usize], purpose| path.iter().any(|at| family[*at].purpose() == purpose);
        // After a merge and a split, a shard also descends from the former owners of other slots.
        let is_merge = |at: &usize| family[*at].record.iter().any(|it| it.others.len() > 1);
        let has_merged =
            |it: &Cluster| it.shard.is_some() && it.lines.iter().flatten().any(is_merge);
        let is_later =
            one.request > other.request || self.has_wrong_clocks && one.request < other.request;
        let (mut may_stop, mut is_conflict, mut is_descendant, mut may_poll) =
            (false, false, false, false);
        for halves in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            let (ours, theirs) = (&one.lines[halves.0], &other.lines[halves.1]);
            let common = ours.iter().zip(theirs).take_while(|(a, b)| a == b).count();
            let (ours, theirs) = (&ours[common..], &theirs[common..]);
            if common == 0
                || ours.is_empty()
                || has(ours, Purpose::Copy)
                || has(theirs, Purpose::Copy)
            {
                continue;
            }
            may_stop |= is_later;
            may_poll = true;
            is_conflict |= halves.0 == halves.1;
            is_descendant |= theirs.is_empty();
        }
        let (a, b, stops) = (one.id, other.id, one.stops(other));
        let overlaps = one.shard.zip(other.shard).is_none_or(|(ours, theirs)| ours == theirs);
        require!(may_stop && (overlaps || has_merged(one)) || !stops, "stopping", "{a} stops {b}");
        require!(may_poll || has_merged(one) || !one.polls(other), "stopping", "{a} polls {b}");
        require!(!(stops && other.stops(one)), "stopping", "{a} and {b} stop each other");
        let mut between = family.iter().filter(|it| one.polls(it) && other.polls(it));
        let meets = between.any(|it| !it.hears(&[one, other]).rivals_of(&other.peer()).is_empty());
        require!(stops || !meets, "stopping", "{b} is sent to {a}, which does not stop it");
        let (is_tie, pauses) = (one.request == other.request, one.pauses_for(other));
        require!(!pauses || is_tie && is_conflict, "stopping", "{a} pauses for {b}");
        require!(!(pauses && other.pauses_for(one)), "stopping", "{a} and {b} both pause");
        let learns = one.learns_versions_of(other);
        require!(learns || !is_conflict, "versions", "{a} ignores the versions of {b}");
        require!(overlaps || !learns, "versions", "{a} takes the versions of other slots from {b}");
        if !is_conflict || one.moved.is_some() || other.moved.is_some() {
            return Ok(());
        }
        if is_tie {
            require!(pauses || other.pauses_for(one), "one cluster", "{a} and {b} both serve");
            require!(one.polls(other) || !is_descendant, "one cluster", "{a} never meets {b}");
        } else if !other.stops(one) {
            require!(stops, "one cluster", "{a} and {b} both serve");
            require!(meets || one.polls(other), "one cluster", "{a} never meets {b}");
        }
        Ok(())
    }
}
