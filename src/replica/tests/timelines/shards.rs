//! Two shards on four machines. Each group is one node, which runs the real guard
//! and the real rules of the shard map. Machine `at` runs shard `at % 2`, and the live
//! deployment begins on the first two.

use std::sync::LazyLock;

use raftkv_replica::timeline::owners::{self, Inheritance, Owners};
use raftkv_replica::timeline::shards::{
    Answer, Claimant, Decision, Facts, GroupInfo, ReportSource, is_in_copy,
};
use raftkv_replica::timeline::{Event, Guard, Purpose, Start, Stored, Timeline};
use raftkv_storage::keyspace::slots::{Shard, ShardRecord};
use raftkv_storage::types::ClusterId;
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
    /// Empty, with `--replace-shard-group` and the ID of the shard's first group.
    NamedReplacement,
    /// With that flag too, but recovered from a copy of the first group's directory.
    Recovered,
}

/// An owner in a shard map, with its machine, and whether redirects name that machine.
type Owner = (Claimant, usize, bool);
/// The machine of an owner without addresses.
const UNKNOWN: usize = usize::MAX;

#[derive(Clone, Debug, Hash)]
struct Group {
    info: GroupInfo,
    origin: Origin,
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

    fn replaced_group(&self) -> Option<ClusterId> {
        matches!(self.origin, Origin::NamedReplacement | Origin::Recovered).then(|| self.first())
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

    origins: Vec<Origin>,
    claims: u64,
    /// Whether the flags have led to a poll between a later group and a first one. Until then, the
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
            cluster: Some(ClusterId(self.origins.len() as u128)),
            record: source.and_then(|it| it.info.record),
            members: [format!("n{at}").parse().unwrap()].into(),
        };
        self.origins.push(origin);
        let (is_cut, serves, map, answer, history, could_know) = Default::default();
        let is_up = true;
        let mut group =
            Group { info, origin, peer, is_up, is_cut, serves, map, answer, history, could_know };
        if let Some(source) = source.filter(|_| origin == Origin::Recovered) {
            let ours = Timeline { purpose: Purpose::Copy, ..group.step(Event::Tick).0.unwrap() };
            let inherits = Inheritance::of(&ours, group.first(), true) == Inheritance::All;
            group.history = Owners::new(source.history().into_iter().filter(|_| inherits));
            for (owner, machine, _) in source.map.into_iter().flatten() {
                let owner = Claimant { has_leader: false, term: 0, ..owner };
                group.learn(
                    (owner, if inherits { machine } else { UNKNOWN }, inherits),
                    ReportSource::File,
                );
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
            let is_copy = group.map[other].is_some_and(|it| it.0.record.owner != peer.info.cluster)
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
            if let Some((Claimant { record, term, .. }, machine, _)) =
                rival.filter(|it| it.1 != UNKNOWN)
            {
                let grpc = [(format!("n{machine}").parse().unwrap(), machine.to_string())].into();
                let is_replacing = group.replaced_group() == record.owner;
                group.history.note_rival(
                    &group.info,
                    owners::Owner { record, term, grpc },
                    is_replacing,
                );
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
        for (former, _, address) in group.history.replaced_by(&claim.record) {
            let to = address.parse().unwrap();
            if self.reached(at, to).is_some_and(|it| it.info.cluster == Some(former)) {
                self.group(to).learn((claim, at, true), ReportSource::Caller);
            }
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
            replace_shard: false,
            replaced_group: group.replaced_group(),
            archive_restore: false,
            wall_ms: self.claims * 1_000,
        };
        let decision = group.step(Event::Shards(facts.clone().into())).1.unwrap();
        let served = std::mem::replace(&mut group.serves, decision == Ok(None));
        if served && !group.serves && cluster == first {
            let winner = facts.owner.and_then(|it| it.owner).map(|id| self.origins[id.0 as usize]);
            let is_requested =
                self.is_linked && !matches!(winner, None | Some(Origin::Empty | Origin::Trial));
            require!(is_requested, "stopping", "{winner:?} stops the live group on machine {at}");
        }
        if let Ok(Some(mut claim)) = decision {
            // The other shard may take a trial for the owner. Then only the real owner counts.
            let is_copy =
                |it: &ShardRecord| facts.owner.is_some_and(|ours| ours.rank() > it.rank());
            let theirs = group.answer.as_ref().and_then(|it| it.owner).filter(|it| !is_copy(it));
            let taken = theirs.or(facts.owner).and_then(|it| it.owner).filter(|id| *id != cluster);
            let is_earlier_rival = |id: ClusterId| {
                id < cluster && self.origins[id.0 as usize] == Origin::RestoredWithFence
            };
            let is_requested = |id| {
                Some(id) == facts.replaced_group || fences && (id == first || is_earlier_rival(id))
            };
            require!(taken.is_none_or(is_requested), "request", "machine {at} replaces {taken:?}");
            self.claims += 1;
            claim.claimed_ms = self.claims;
            group.info.record = Some(claim);
        }
        Ok(())
    }

    fn check(&self) -> Checked {
        for at in 0..4 {
            let Some(group) = self.reached(at, at).filter(|group| group.serves) else { continue };
            if let Some(old) = self.reached(at, at ^ 2).filter(|old| old.serves) {
                let epoch = |it: &Group| it.info.record.unwrap().epoch;
                let is_replaced = group.could_know & old.bit() != 0 && epoch(old) < epoch(group);
                require!(!is_replaced, "one cluster", "machine {at} lets a former owner serve");
            }
            let Some((known, machine, is_named)) = group.map[1 - at % 2] else { continue };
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
                .is_some_and(|(theirs, own)| theirs.0.record.epoch > own.record.epoch);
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
