//! Two shards on four machines. Each group is one node, which runs the real guard
//! and the real rules of the shard map. Machine `at` runs shard `at % 2`, and the live
//! deployment begins on the first two.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use raftkv_replica::timeline::owners::{self, Owners, inherits};
use raftkv_replica::timeline::shards::{
    Answer, Claimant, Decision, Facts, GroupInfo, ReportSource, Takeover, is_in_copy,
};
use raftkv_replica::timeline::{Event, Guard, Start, Stored, Timeline};
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::types::{ClusterId, RESTORE_TERM_GAP};
use raftkv_test_raft::explore::{Model, fingerprint};

use crate::require;
use crate::world::{Checked, Log, view};

/// How the operator has created a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Origin {
    /// With an empty directory and no flag: the first group, a mistake or another deployment.
    Empty,
    /// Restored or recovered without a flag.
    Trial,
    RestoredWithFence,
    /// Empty, with `--replace-shard-group` and the ID of the owner that its peer knows.
    NamedReplacement,
    /// Recovered from a copy of the first group's directory, with a flag that names that group.
    Recovered,
}

/// An owner in a shard map, with its machine, and whether redirects name that machine.
type Owner = (Claimant, usize, bool);
/// The time at which a timeline with the first index 0 would have begun.
const START_MS: u64 = 1_735_689_600_000;

#[derive(Clone, Debug, Hash)]
struct Group {
    info: GroupInfo,
    origin: Origin,
    takeover: Takeover,
    /// The machine that its flags list for the other shard.
    peer: usize,
    is_up: bool,
    is_cut: bool,
    serves: bool,
    map: [Option<Owner>; 2],
    answer: Option<Answer>,
    history: Owners,
    /// For the checks: the former and present owners of which it could know, as bits by cluster ID.
    could_know: u32,
}

impl Group {
    fn claimant(&self) -> Option<Claimant> {
        Some(Claimant { record: self.info.record?, term: 1, has_leader: true })
    }

    fn claim(&self) -> Option<Claimant> {
        self.claimant().filter(|it| it.record.owner == self.info.cluster)
    }

    /// Returns the ID of its shard's first group.
    fn first(&self) -> ClusterId {
        ClusterId(self.info.shard.index().into())
    }

    fn bit(&self) -> u32 {
        1 << self.info.cluster.unwrap().0
    }

    fn history(&self) -> Vec<owners::Owner> {
        (0..2).flat_map(|shard| self.history.of(shard)).cloned().collect()
    }

    /// Returns the timeline and the decision of a guard that has just started, so that no timer
    /// runs.
    fn step(&self, event: Event) -> (Option<Timeline>, Option<Decision>) {
        let (id, cluster) = (*self.info.members.first().unwrap(), self.info.cluster);
        let mut log = Log::empty(id);
        log.first.index = (cluster.unwrap().0 as u64 + 1) << 24;
        if matches!(self.origin, Origin::Trial | Origin::Recovered) {
            log.first.term = RESTORE_TERM_GAP;
        }
        (log.last, log.configuration.cluster) = (log.first, cluster);
        if self.origin == Origin::RestoredWithFence {
            log.roster.fenced.push((self.first(), id, String::new()));
        }
        let start = Start { cluster, shard: Some(self.info.shard), ..Start::default() };
        let view = view(id, &log, Some(id));
        let mut guard = Guard::new(start, Stored::default(), &view);
        (guard.standing(&view).timeline, guard.step(&view, 0, event).slots)
    }

    fn learn(&mut self, new: Owner, source: ReportSource) -> bool {
        let (own, index) = (self.claimant(), usize::from(new.0.record.shard.index()));
        let known = &mut self.map[index];
        if own.is_some_and(|own| own.accepts(&new.0, known.as_ref().map(|it| &it.0), source)) {
            *known = Some(new);
        }
        known.is_some_and(|it| it.0.record.owner == new.0.record.owner)
    }
}

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct World {
    machines: [Option<Group>; 4],
    /// For the checks, by cluster ID: the first owner in the chain that the group has replaced.
    founders: Vec<ClusterId>,
    /// The epoch of each group that has claimed.
    claims: BTreeMap<ClusterId, u64>,
    /// Whether a flag has led to a poll between a later group and a first one. Until then, the
    /// later groups are a separate rehearsal.
    is_linked: bool,
    is_settled: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Run,
    CrashOrBoot(usize),
    CutOrHeal(usize),
    /// Replaces all data on a machine that is down or unused.
    Install {
        at: usize,
        origin: Origin,
        peer: usize,
    },
}

/// The state from which all backups and copies are taken.
static FOUNDED: LazyLock<World> = LazyLock::new(World::new);

impl World {
    pub(crate) fn new() -> Self {
        let mut world = Self::default();
        (0..2).for_each(|at| world.install(at, Origin::Empty, 1 - at));
        while world.advance().unwrap() {}
        world
    }

    /// Returns the state in which a trial of both shards runs, partly on the lost machine 1.
    pub(crate) fn rehearsing() -> Self {
        let mut world = Self::new();
        (1..3).for_each(|at| world.install(at, Origin::Trial, 3 - at));
        while world.advance().unwrap() {}
        world
    }

    /// Returns the state in which both of the first groups are cut off.
    pub(crate) fn isolated() -> Self {
        let mut world = Self::new();
        (0..2).for_each(|at| world.group(at).is_cut = true);
        world
    }

    fn group(&mut self, at: usize) -> &mut Group {
        self.machines[at].as_mut().unwrap()
    }

    fn install(&mut self, at: usize, origin: Origin, peer: usize) {
        let is_empty = matches!(origin, Origin::Empty | Origin::NamedReplacement);
        let source = (!is_empty).then(|| FOUNDED.machines[at % 2].as_ref().unwrap());
        let info = GroupInfo {
            shard: Shard::new(at as u16 % 2, 2).unwrap(),
            cluster: Some(ClusterId(self.founders.len() as u128)),
            record: source.and_then(|it| it.info.record),
            members: [format!("n{at}").parse().unwrap()].into(),
        };
        let (is_cut, serves, map, answer, history, could_know) = Default::default();
        let first = ClusterId(at as u128 % 2);
        let advised = self.machines[peer].as_ref().and_then(|it| it.map[at % 2]?.0.record.owner);
        let takeover = match origin {
            Origin::NamedReplacement => Takeover::Group(advised.unwrap_or(first)),
            Origin::Recovered => Takeover::Group(first),
            _ => Takeover::Nobody,
        };
        let is_requested = matches!(origin, Origin::RestoredWithFence | Origin::Recovered);
        self.founders.push(if is_requested { first } else { info.cluster.unwrap() });
        self.is_linked |= origin == Origin::Recovered;
        let mut group = Group {
            info,
            origin,
            takeover,
            peer,
            is_up: true,
            is_cut,
            serves,
            map,
            answer,
            history,
            could_know,
        };
        if let Some(source) = source.filter(|_| origin != Origin::RestoredWithFence)
            && inherits(
                &group.step(Event::Tick).0.unwrap(),
                first,
                source.info.record.as_ref(),
                takeover,
            )
        {
            group.history = source.history.clone();
            for (owner, machine, _) in source.map.into_iter().flatten() {
                let owner = Claimant { has_leader: false, term: 0, ..owner };
                group.learn((owner, machine, true), ReportSource::File);
            }
        }
        self.machines[at] = Some(group);
    }

    fn reached(&self, from: usize, to: usize) -> Option<&Group> {
        let online =
            |at: usize| self.machines.get(at)?.as_ref().filter(|it| it.is_up && !it.is_cut);
        online(from).and(online(to))
    }

    /// Lets the first group that has anything to learn or to decide do so.
    fn advance(&mut self) -> Checked<bool> {
        let before = fingerprint(self);
        for at in 0..4 {
            if self.machines[at].as_ref().is_some_and(|group| group.is_up) {
                self.poll(at);
                self.decide(at)?;
                self.tell_former_owners(at);
                if before != fingerprint(self) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Polls the known owner of the other shard, and otherwise the machine in the flags.
    fn poll(&mut self, at: usize) {
        let (own, other, mut group) = (at % 2, 1 - at % 2, self.group(at).clone());
        group.answer = None;
        group.map[other].iter_mut().for_each(|known| known.0.has_leader = false);
        for to in group.map[other].map(|it| it.1).into_iter().chain([group.peer]) {
            if self.reached(at, to).is_none() {
                continue;
            }
            let is_first = |it: &Group| it.info.cluster == Some(it.first());
            self.is_linked |= to == group.peer && is_first(&group) != is_first(self.group(to));
            let peer = self.group(to);
            group.claim().inspect(|it| _ = peer.learn((*it, at, true), ReportSource::Caller));
            let rival = peer.map[own].filter(|it| it.0.record.owner != group.info.cluster);
            let is_copy = group.map[other].is_none_or(|it| it.0.record.owner != peer.info.cluster)
                && rival.is_some_and(|it| is_in_copy(&group.info, &it.0.record));
            if let Some(((known, machine, is_named), claim)) =
                group.map[other].as_mut().zip(peer.claim())
            {
                *is_named &= *machine != to || !(is_copy || known.is_displaced_by(&claim.record));
            }
            let is_owner = !is_copy
                && peer.claim().is_some_and(|it| group.learn((it, to, true), ReportSource::Polled));
            group.answer = Some(Answer {
                party: peer.info.clone(),
                is_shard_mapped: group.map[other].is_some(),
                listed: [format!("n{}", peer.peer).parse().unwrap()].into(),
                owner: rival.map(|it| it.0.record),
                reaches_owner: rival.is_some_and(|it| it.0.has_leader),
                is_owner_reinstalled: rival.is_some_and(|it| it.1 == at),
            });
            let grpc = peer.info.members.iter().map(|id| (*id, to.to_string())).collect();
            let polled = is_owner.then(|| owners::Owner {
                record: peer.info.record.unwrap(),
                term: 1,
                grpc,
            });
            group.history.hear(&group.info, polled, rival.map(|it| it.0.record), peer.history());
            if let Some((Claimant { record, term, .. }, machine, _)) = rival {
                let grpc = [(format!("n{machine}").parse().unwrap(), machine.to_string())].into();
                let rival = owners::Owner { record, term, grpc };
                group.history.note_rival(&group.info, rival, group.takeover);
            }
            if is_owner {
                let successor = peer.map[other].filter(|it| it.0.record.owner != peer.info.cluster);
                for owner in rival.into_iter().chain(successor) {
                    group.learn(owner, ReportSource::Map);
                }
                if group.serves && rival.is_none() {
                    group.could_know |= peer.could_know | peer.bit();
                }
                break;
            }
        }
        group.claim().inspect(|it| _ = group.learn((*it, at, true), ReportSource::Polled));
        self.machines[at] = Some(group);
    }

    /// The model has no health polls, so these polls also stand for the fencing of a parent.
    fn tell_former_owners(&mut self, at: usize) {
        let group = self.group(at);
        let Some(claim) = group.claim().filter(|_| group.serves) else { return };
        let former = group.history.replaced_by(&claim.record).into_iter();
        let parent = (group.origin == Origin::RestoredWithFence).then(|| (group.first(), at % 2));
        for (former, to) in former.map(|it| (it.0, it.2.parse().unwrap())).chain(parent) {
            let Some(old) = self.reached(at, to).filter(|it| it.info.cluster == Some(former))
            else {
                continue;
            };
            let (history, could_know) = (old.history(), old.could_know);
            self.is_linked |= parent.is_some();
            self.group(at).history.merge(&claim.record, history);
            self.group(at).could_know |= could_know;
            self.group(to).learn((claim, at, true), ReportSource::Caller);
        }
    }

    fn decide(&mut self, at: usize) -> Checked {
        let (group, first) = (self.machines[at].as_mut().unwrap(), ClusterId(at as u128 % 2));
        let (cluster, fences) =
            (group.info.cluster.unwrap(), group.origin == Origin::RestoredWithFence);
        let facts = Facts {
            own: group.info.clone(),
            owner: group.map[at % 2].map(|it| it.0.record),
            answers: [(1 - at as u16 % 2, group.answer.clone())].into(),
            takeover: group.takeover,
            archive_restore: false,
            wall_ms: START_MS
                + ((self.founders.len() << 24) / 1_000 + self.claims.len()) as u64
                + 1,
        };
        let decision = group.step(Event::Shards(facts.clone().into())).1.unwrap();
        let served = std::mem::replace(&mut group.serves, decision == Ok(None));
        let founder = |id: ClusterId| self.founders[id.0 as usize];
        if served && !group.serves && founder(cluster) == first {
            let winner = facts.owner.and_then(|it| it.owner).filter(|id| *id != cluster);
            let is_requested =
                winner.map(founder) == Some(first) && (self.is_linked || cluster != first);
            require!(is_requested, "stopping", "{winner:?} stops the live group on machine {at}");
        }
        if let Ok(Some(mut claim)) = decision {
            // A claim may outrank several owners. The request must concern the oldest succession.
            let known = group.answer.iter().filter_map(|it| it.owner).chain(facts.owner);
            let known = known.filter_map(|it| it.owner).filter(|id| *id != cluster);
            let taken = known.max_by_key(|id| (founder(*id) == first, self.claims.get(id)));
            let is_requested = |id| {
                facts.takeover == Takeover::Group(id)
                    || fences && founder(id) == first && id < cluster
            };
            require!(taken.is_none_or(is_requested), "request", "machine {at} replaces {taken:?}");
            let named = group.answer.as_ref().and_then(|it| it.owner?.owner);
            let is_acceptable = named.is_none_or(|id| Some(founder(id)) == taken.map(founder));
            require!(is_acceptable, "one cluster", "machine {at} claims beside {named:?}");
            self.founders[cluster.0 as usize] = founder(taken.unwrap_or(cluster));
            self.claims.insert(cluster, claim.epoch);
            claim.claimed_ms = facts.wall_ms;
            group.info.record = Some(claim);
        }
        Ok(())
    }

    /// Returns whether the owner of `new` has replaced that of `old`, and not merely a copy of it.
    fn succeeds(&self, new: &Claimant, old: &Claimant) -> bool {
        let founder = |it: &Claimant| self.founders[it.record.owner.unwrap().0 as usize];
        founder(new) == founder(old) && new.record.epoch > old.record.epoch
    }

    fn check(&self) -> Checked {
        for group in self.machines.iter().flatten().filter(|it| it.origin == Origin::Trial) {
            let is_apart =
                group.map.iter().flatten().all(|it| it.0.record.owner > Some(ClusterId(1)));
            require!(self.is_linked || is_apart, "redirects", "a trial names a live group");
        }
        for at in 0..4 {
            let Some(group) = self.reached(at, at).filter(|group| group.serves) else { continue };
            if let Some(old) = self.reached(at, at ^ 2).filter(|old| old.serves) {
                let is_replaced = group.could_know & old.bit() != 0
                    && self.succeeds(&group.claim().unwrap(), &old.claim().unwrap());
                require!(!is_replaced, "one cluster", "machine {at} lets a former owner serve");
            }
            let Some((known, machine, is_named)) = group.map[1 - at % 2] else { continue };
            let is_live = |id: ClusterId| self.founders[id.0 as usize].0 < 2;
            let (own, named) = (group.info.cluster.unwrap(), known.record.owner.unwrap());
            require!(own.0 >= 2 || is_live(named), "redirects", "machine {at} names a copy");
            let Some(peer) = self.reached(at, machine) else { continue };
            let is_owner = peer.info.cluster == known.record.owner;
            let has_successor =
                peer.map[1 - at % 2].is_some_and(|it| it.0.record.epoch > known.record.epoch);
            require!(!is_owner || !has_successor, "redirects", "machine {at} names a former owner");
            if !peer.serves {
                continue;
            }
            require!(is_owner || !is_named, "redirects", "machine {at} names a stranger");
            // The other shard must not know a replacement of a group that it lets serve.
            let is_replaced = peer.map[at % 2]
                .zip(group.claim())
                .is_some_and(|(theirs, own)| self.succeeds(&theirs.0, &own));
            require!(!is_owner || !is_replaced, "one cluster", "machine {at} serves a lost shard");
        }
        Ok(())
    }
}

pub(crate) struct Shards;

impl Model for Shards {
    type State = World;
    type Step = Step;

    fn steps(&self, world: &World, budget: u8, steps: &mut Vec<(Step, u8)>) {
        steps.extend((!world.is_settled).then_some((Step::Run, 0)));
        for (at, group) in world.machines.iter().enumerate().filter(|_| budget > 0) {
            if group.is_some() {
                steps.extend([(Step::CrashOrBoot(at), 1), (Step::CutOrHeal(at), 1)]);
            }
            if world.is_settled && group.as_ref().is_none_or(|group| !group.is_up) {
                use Origin::{Empty, NamedReplacement, Recovered, RestoredWithFence, Trial};
                for origin in [Empty, Trial, RestoredWithFence, NamedReplacement, Recovered] {
                    steps.extend(
                        [1, 3].map(|it| (Step::Install { at, origin, peer: it - at % 2 }, 1)),
                    );
                }
            }
        }
    }

    fn apply(&mut self, world: &mut World, step: Step) -> Checked {
        world.is_settled = false;
        match step {
            Step::Run => world.is_settled = !world.advance()?,
            Step::CrashOrBoot(at) => world.group(at).is_up ^= true,
            Step::CutOrHeal(at) => world.group(at).is_cut ^= true,
            Step::Install { at, origin, peer } => world.install(at, origin, peer),
        }
        if world.is_settled { world.check() } else { Ok(()) }
    }

    fn fingerprint(&self, world: &World) -> Option<u64> {
        Some(fingerprint(world))
    }
}
