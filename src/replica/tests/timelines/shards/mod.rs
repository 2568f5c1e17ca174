//! Two or three shards on twice as many machines. Each group is one node, which runs the real guard
//! and the real rules of the shard map. Of `N` shards, machine `at` runs shard `at % N`, and the
//! live deployment begins on the first `N` machines.

mod checks;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::LazyLock;

use raftkv_replica::timeline::map::{Claimant, Exchange, ReportSource, ShardMap};
use raftkv_replica::timeline::owners::{self, Owners, contender_serves, inherits};
use raftkv_replica::timeline::shards::{Answer, Decision, Facts, GroupInfo, Takeover};
use raftkv_replica::timeline::{Event, Guard, Start, Stored, Timeline};
use raftkv_storage::keyspace::slots::{Shard, ShardRecord};
use raftkv_storage::types::{ClusterId, NodeId, RESTORE_TERM_GAP};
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
/// The machine that a group's flags list for each shard.
type Peers = [usize; 3];
/// The time at which a timeline with the first index 0 would have begun.
const START_MS: u64 = 1_735_689_600_000;

/// Returns the time at which the operator has created this many groups.
fn time_of(groups: usize) -> u64 {
    START_MS + ((groups as u64) << 24) / 1_000
}

fn node(machine: usize) -> NodeId {
    ["A", "B", "C", "D", "E", "F"][machine].parse().unwrap()
}

#[derive(Clone, Debug, Hash)]
struct Group {
    info: GroupInfo,
    origin: Origin,
    takeover: Takeover,
    peers: Peers,
    is_first_round: bool,
    is_up: bool,
    is_cut: bool,
    serves: bool,
    map: [Option<Owner>; 3],
    answers: BTreeMap<u16, Option<Answer>>,
    history: Owners,
    /// For the checks: the former and present owners of which it could know, as bits by cluster ID.
    could_know: u32,
    /// For the checks, by shard: a group that has named an owner in a copy, and that owner.
    disputes: [Option<(ClusterId, ClusterId)>; 3],
    /// For the checks: whether a shard of a later copy has named another owner before the claim.
    has_met_copy: bool,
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
        (0..3).flat_map(|shard| self.history.of(shard)).cloned().collect()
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

    fn owners(&self) -> BTreeMap<u16, ShardRecord> {
        self.map.iter().flatten().map(|it| (it.0.record.shard.index(), it.0.record)).collect()
    }

    /// Returns the owner in an earlier copy that the only known group of `shard` has named.
    fn contender(&self, shard: usize) -> Option<ClusterId> {
        let (party, owner) = self.disputes[shard]?;
        self.named(shard).is_none_or(|it| it == party).then_some(owner)
    }

    fn named(&self, shard: usize) -> Option<ClusterId> {
        self.map[shard]?.0.record.owner
    }

    /// Returns the poll that this group on machine `at` sends to `peer` on machine `to`.
    fn exchange(&self, at: usize, peer: &Self, to: usize) -> Exchange<Self> {
        let own = usize::from(self.info.shard.index());
        let wanted =
            (0..3).filter(|it| *it == own || self.map[*it].is_none_or(|it| !it.0.has_leader));
        let is_third =
            |it: &Owner| ![self.info.cluster, peer.info.cluster].contains(&it.0.record.owner);
        Exchange {
            own: self.info.clone(),
            own_grpc: [(node(at), at.to_string())].into(),
            takeover: self.takeover,
            shard: peer.info.shard.index(),
            is_first_round: self.is_first_round,
            party: peer.info.clone(),
            group: peer.claim().map(|it| (it, to, true)),
            owners: wanted.filter_map(|it| peer.map[it]).filter(is_third).collect(),
            history: peer.history(),
            disputing: Vec::new(),
            listed: [node(peer.peers[own])].into(),
        }
    }
}

impl ShardMap for Group {
    type Group = Owner;

    fn as_owner(&(Claimant { record, term, .. }, at, _): &Owner) -> owners::Owner {
        owners::Owner { record, term, grpc: [(node(at), at.to_string())].into() }
    }

    fn is_live(group: &Owner) -> bool {
        group.0.has_leader
    }

    fn has_leader(group: &Owner) -> bool {
        group.0.has_leader
    }

    fn owner(&self, shard: u16) -> Option<Owner> {
        self.map[usize::from(shard)]
    }

    fn update_history(&mut self, update: impl FnOnce(&mut Owners) -> bool) {
        update(&mut self.history);
    }

    fn merge(&mut self, new: Owner, source: ReportSource) -> bool {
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
    machines: Vec<Option<Group>>,
    /// For the checks, by cluster ID: the first owner in the chain that the group has replaced.
    founders: Vec<ClusterId>,
    /// The epoch and the time of each group's last claim.
    claims: BTreeMap<ClusterId, (u64, u64)>,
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
        peers: Peers,
    },
}

/// The states from which all backups and copies are taken, with two shards and with three.
static FOUNDED: LazyLock<[World; 2]> = LazyLock::new(|| [2, 3].map(World::new));

impl World {
    pub(crate) fn new(shards: usize) -> Self {
        let world = Self { machines: vec![None; 2 * shards], ..Self::default() };
        world.with(0..shards, Origin::Empty, [0, 1, 2])
    }

    /// Returns the state in which a trial of both shards runs, partly on the lost machine 1.
    pub(crate) fn rehearsing() -> Self {
        Self::new(2).with(1..3, Origin::Trial, [2, 1, 0])
    }

    /// Returns the state in which both of the first groups are cut off.
    pub(crate) fn isolated() -> Self {
        Self::new(2).cut(0..2)
    }

    /// Returns the state in which a copy of three shards runs beside its source.
    pub(crate) fn copied() -> Self {
        Self::new(3).with(3..6, Origin::Trial, [3, 4, 5])
    }

    /// Returns the state in which shards 1 and 2 of that copy are cut off, and shards 0 and 1 have
    /// been restored from a backup of the source.
    pub(crate) fn restored() -> Self {
        Self::copied().cut(2..3).cut(4..6).with(0..2, Origin::RestoredWithFence, [0, 1, 5])
    }

    fn with(mut self, machines: Range<usize>, origin: Origin, peers: Peers) -> Self {
        machines.for_each(|at| self.install(at, origin, peers));
        while self.advance().unwrap() {}
        self
    }

    fn cut(mut self, machines: Range<usize>) -> Self {
        machines.for_each(|at| self.group(at).is_cut = true);
        self
    }

    fn shards(&self) -> usize {
        self.machines.len() / 2
    }

    fn other_shards(&self, at: usize) -> impl Iterator<Item = usize> + use<> {
        let own = at % self.shards();
        (0..self.shards()).filter(move |it| *it != own)
    }

    /// Returns whether a group is none of the first ones.
    fn is_later(&self, id: ClusterId) -> bool {
        id.0 as usize >= self.shards()
    }

    fn group(&mut self, at: usize) -> &mut Group {
        self.machines[at].as_mut().unwrap()
    }

    fn install(&mut self, at: usize, origin: Origin, peers: Peers) {
        let (shards, own) = (self.shards(), at % self.shards());
        let is_empty = matches!(origin, Origin::Empty | Origin::NamedReplacement);
        let source = (!is_empty).then(|| FOUNDED[shards - 2].machines[own].as_ref().unwrap());
        let info = GroupInfo {
            shard: Shard::new(own as u16, shards as u16).unwrap(),
            cluster: Some(ClusterId(self.founders.len() as u128)),
            record: source.and_then(|it| it.info.record),
            members: [node(at)].into(),
        };
        let (is_cut, serves, map, answers, history, could_know) = Default::default();
        let first = ClusterId(own as u128);
        let advised =
            self.other_shards(at).find_map(|it| self.machines[peers[it]].as_ref()?.named(own));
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
            peers,
            is_first_round: origin == Origin::Recovered,
            is_up: true,
            is_cut,
            serves,
            map,
            answers,
            history,
            could_know,
            disputes: [None; 3],
            has_met_copy: false,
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
                group.merge((owner, machine, true), ReportSource::File);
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
        for at in 0..self.machines.len() {
            if self.machines[at].as_ref().is_some_and(|group| group.is_up) {
                self.other_shards(at).for_each(|other| self.poll(at, other));
                self.group(at).is_first_round = false;
                self.decide(at)?;
                self.tell_former_owners(at);
                if before != fingerprint(self) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Polls the known owner of a shard, and otherwise the machine in the flags. In a group's first
    /// round, the owner is slow to answer.
    fn poll(&mut self, at: usize, other: usize) {
        let mut group = self.group(at).clone();
        let mapped = group.map[other].map(|it| it.1).filter(|_| !group.is_first_round);
        if !group.is_first_round {
            group.answers.insert(other as u16, None);
            group.map[other].iter_mut().for_each(|known| known.0.has_leader = false);
        }
        for to in mapped.into_iter().chain([group.peers[other]]) {
            if self.reached(at, to).is_none() {
                continue;
            }
            let is_first = |it: &Group| it.info.cluster == Some(it.first());
            self.is_linked |=
                to == group.peers[other] && is_first(&group) != is_first(self.group(to));
            let peer = self.group(to);
            group.claim().inspect(|it| _ = peer.merge((*it, at, true), ReportSource::Caller));
            let exchange = group.exchange(at, peer, to);
            let is_copy = exchange.is_from_copy(&group);
            if let Some(((known, machine, is_named), claim)) =
                group.map[other].as_mut().zip(peer.claim())
            {
                *is_named &= *machine != to || !(is_copy || known.is_displaced_by(&claim.record));
            }
            let (is_owner, answer) = exchange.apply(&mut group);
            let deployments = [peer.info.claim(), group.info.record].map(|it| Some(it?.deployment));
            group.has_met_copy |= is_copy
                && answer.is_some()
                && group.claim().is_none()
                && deployments[0] == deployments[1];
            if is_owner && group.serves && answer.as_ref().is_some_and(|it| it.owner.is_none()) {
                group.could_know |= peer.could_know | peer.bit();
            }
            if let Some(party) = peer.claim().and(peer.info.cluster)
                && group.claim().is_some()
                && (is_owner || group.map[other].is_none())
            {
                let named = answer.as_ref().and_then(|it| it.owner?.owner);
                let new =
                    named.filter(|id| self.is_in_earlier_copy(*id, &group)).map(|id| (party, id));
                group.disputes[other] = new.or(group.disputes[other].filter(|it| it.0 != party));
            }
            group.answers.extend(answer.map(|it| (other as u16, Some(it))));
            if is_owner {
                break;
            }
        }
        group.claim().inspect(|it| _ = group.merge((*it, at, true), ReportSource::Polled));
        self.machines[at] = Some(group);
    }

    /// The model has no health polls, so these polls also stand for the fencing of a parent.
    fn tell_former_owners(&mut self, at: usize) {
        let group = self.group(at);
        let Some(claim) = group.claim().filter(|_| group.serves) else { return };
        let former = group.history.replaced_by(&claim.record).flat_map(owners::Owner::nodes);
        let former = Vec::from_iter(former.map(|it| (it.0, it.2.parse().unwrap())));
        let parent = (group.origin == Origin::RestoredWithFence)
            .then(|| (group.first(), group.first().0 as usize));
        for (former, to) in former.into_iter().chain(parent) {
            let Some(old) = self.reached(at, to).filter(|it| it.info.cluster == Some(former))
            else {
                continue;
            };
            let (history, could_know) = (old.history(), old.could_know);
            self.is_linked |= parent.is_some();
            self.group(at).history.merge(&claim.record, history);
            self.group(at).could_know |= could_know;
            self.group(to).merge((claim, at, true), ReportSource::Caller);
        }
    }

    /// Returns a group's contenders, and those of them that it finds serving.
    fn poll_contenders(&mut self, at: usize) -> (Vec<ClusterId>, BTreeSet<ClusterId>) {
        let mut serving = BTreeSet::new();
        let group = self.group(at);
        let Some(claim) = group.info.record else { return Default::default() };
        let nodes = Vec::from_iter(
            group.history.contenders(&claim, &group.owners()).iter().flat_map(owners::Owner::nodes),
        );
        for (id, _, to) in &nodes {
            let other = self.reached(at, to.parse().unwrap());
            let Some(other) = other.filter(|it| it.info.cluster == Some(*id)) else { continue };
            // A group of one node has a leader whenever it runs.
            let serves = contender_serves(*id, &other.info, true, other.owners().into_values());
            serving.extend(serves.then_some(*id));
            let history = other.history();
            self.group(at).history.hear_contender(&claim, None, history);
        }
        (nodes.iter().map(|it| it.0).collect(), serving)
    }

    fn founder(&self, id: ClusterId) -> ClusterId {
        self.founders[id.0 as usize]
    }

    fn founded_ms(&self, id: ClusterId) -> u64 {
        self.claims[&self.founder(id)].1
    }

    fn decide(&mut self, at: usize) -> Checked {
        let wall_ms = time_of(self.founders.len()) + self.claims.len() as u64 + 1;
        let (contenders, serving) = self.poll_contenders(at);
        let group = self.group(at);
        let (cluster, first) = (group.info.cluster.unwrap(), group.first());
        let facts = Facts {
            own: group.info.clone(),
            owners: group.owners(),
            answers: group.answers.clone(),
            contenders,
            serving_contenders: Some(serving),
            takeover: group.takeover,
            archive_restore: false,
            wall_ms,
        };
        let decision = group.step(Event::Shards(facts.into())).1.unwrap();
        let winner = group.named(first.0 as usize).filter(|id| *id != cluster);
        let served = std::mem::replace(&mut group.serves, decision == Ok(None));
        if !group.serves && group.claim().is_some() && winner.is_none() {
            require!(self.may_pause(at), "stopping", "machine {at} pauses without a dispute");
        } else if served && !group.serves && self.founder(cluster) == first && !self.may_pause(at) {
            let is_requested = winner.is_some_and(|id| self.founder(id) == first)
                && (self.is_linked || cluster != first);
            require!(is_requested, "stopping", "{winner:?} stops the live group on machine {at}");
        }
        if let Ok(Some(mut claim)) = decision {
            let taken = self.check_claim(at)?;
            self.founders[cluster.0 as usize] = self.founder(taken.unwrap_or(cluster));
            self.claims.insert(cluster, (claim.epoch, wall_ms));
            claim.claimed_ms = wall_ms;
            self.group(at).info.record = Some(claim);
        }
        Ok(())
    }
}

pub(crate) struct Shards;

impl Model for Shards {
    type State = World;
    type Step = Step;

    fn steps(&self, world: &World, budget: u8, steps: &mut Vec<(Step, u8)>) {
        let shards = world.shards();
        steps.extend((!world.is_settled).then_some((Step::Run, 0)));
        for (at, group) in world.machines.iter().enumerate().filter(|_| budget > 0) {
            if group.is_some() {
                steps.extend([(Step::CrashOrBoot(at), 1), (Step::CutOrHeal(at), 1)]);
            }
            if world.is_settled && group.as_ref().is_none_or(|group| !group.is_up) {
                use Origin::{Empty, NamedReplacement, Recovered, RestoredWithFence, Trial};
                for origin in [Empty, Trial, RestoredWithFence, NamedReplacement, Recovered] {
                    // Each bit selects one of a shard's two machines.
                    for bits in (0..1 << shards).filter(|bits| bits >> (at % shards) & 1 == 0) {
                        let peers = [0, 1, 2].map(|it| it + shards * (bits >> it & 1));
                        steps.push((Step::Install { at, origin, peers }, 1));
                    }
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
            Step::Install { at, origin, peers } => world.install(at, origin, peers),
        }
        if world.is_settled { world.check() } else { Ok(()) }
    }

    fn fingerprint(&self, world: &World) -> Option<u64> {
        Some(fingerprint(world))
    }
}
