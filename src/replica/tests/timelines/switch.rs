//! The switch of an online resharding. Each group is one log, which runs the real steps and rules.
//!
//! Any step can be delayed for ever, which stands for a crash or a partition of its command or its
//! group. A request whose reply was lost can arrive again at any time. Commands run concurrently.
//! A source can be restored with an earlier record, which takes longer than any request lives.

use raftkv_replica::timeline::Purpose;
use raftkv_replica::timeline::switch::{
    STAGES, Stage, inherit, learn, release, resume, settle, timeout,
};
use raftkv_storage::reshard::{self, Phase, Record};
use raftkv_test_raft::explore::{Model, fingerprint};

use crate::require;
use crate::world::Checked;

#[derive(Clone, Debug, Default, Hash)]
struct Group {
    record: Option<Record>,
    /// The writes that a source has acknowledged.
    writes: u8,
    /// For a target: the writes that it has from each source, and whether they were the last ones.
    copied: [Option<(u8, bool)>; 3],
}

impl Group {
    fn phase(&self) -> Option<Phase> {
        self.record.as_ref().map(|record| record.phase)
    }
}

#[derive(Clone, Debug, Hash)]
enum Command {
    /// It has read the records of all groups but the coordinator.
    Reading(Vec<Option<Record>>),
    Settling(Vec<(usize, reshard::Step)>),
    /// The position in [`STAGES`], and the groups that have yet to answer.
    Running(usize, Vec<usize>),
    /// The groups that have yet to be told of its failure.
    Aborting(usize),
    Ended,
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct World {
    groups: Vec<Group>,
    sources: usize,
    /// A command's position is the number of its attempt. `--give-up` is one that stops early.
    commands: Vec<Command>,
    delayed: Vec<(usize, reshard::Step)>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Start,
    Advance {
        command: usize,
        at: usize,
        is_duplicated: bool,
    },
    Fail(usize),
    Deliver(usize),
    Write(usize),
    Timeout,
    /// With `true`, the answer is outdated by the time that the group acts on it.
    Poll(usize, bool),
    /// Replaces a source by a restore from the beginning of its attempt.
    Restore(usize),
    /// A restored source polls the coordinator.
    Release,
}

impl World {
    pub(crate) fn new(sources: usize, targets: usize) -> Self {
        let groups = vec![Group::default(); sources + targets];
        Self { groups, sources, commands: Vec::new(), delayed: Vec::new() }
    }

    /// An empty target has no clients, and so does not count.
    fn serves(&self, at: usize) -> bool {
        let group = &self.groups[at];
        group.phase().is_none_or(Phase::serves)
            && (at < self.sources || group.copied.iter().any(Option::is_some))
    }

    fn log(&mut self, at: usize, step: &reshard::Step) -> bool {
        let group = &mut self.groups[at];
        let Ok(next) = step.apply(group.record.as_ref()) else { return false };
        if next.phase == Phase::Aborted {
            group.copied = Default::default();
        }
        group.record = Some(next);
        true
    }

    fn copy(&mut self, from: usize, id: u64) -> bool {
        let is_open = |it: &Record| it.id == id && !it.phase.is_decided();
        let (sources, targets) = self.groups.split_at_mut(self.sources);
        let Some(source) = sources[from].record.clone().filter(is_open) else { return false };
        targets.iter_mut().all(|Group { record, copied, .. }| {
            let Some(record) = record.as_mut().filter(|it| is_open(it)) else { return false };
            copied[from] = Some((sources[from].writes, source.phase == Phase::Paused));
            if copied.iter().flatten().filter(|it| it.1).count() == sources.len() {
                record.phase = Phase::Loaded;
            }
            true
        })
    }

    fn stage(&self, stage: usize) -> Command {
        let Some((_, party)) = STAGES.get(stage) else { return Command::Ended };
        let all =
            Vec::from_iter((0..self.groups.len()).filter(|it| party.includes(*it, self.sources)));
        if all.is_empty() { self.stage(stage + 1) } else { Command::Running(stage, all) }
    }

    fn request(&self, stage: Stage, id: u64, at: usize) -> Option<reshard::Step> {
        let phase = if at < self.sources { Phase::Copying } else { Phase::Loading };
        let ((coordinator, others, progress), pause_ms) =
            (Default::default(), (at == 0).then_some(1));
        let record = Record {
            id,
            phase,
            coordinator,
            pause_ms,
            others,
            progress,
            is_inherited: false,
            ancestry: Default::default(),
        };
        match stage {
            Stage::Begin => Some(reshard::Step::Begin(record.into())),
            Stage::Pause => Some(reshard::Step::Pause(id)),
            Stage::Commit => Some(reshard::Step::Commit(id)),
            Stage::CatchUp | Stage::LastRound => None,
        }
    }

    fn advance(&mut self, command: usize, at: usize, is_duplicated: bool) -> Command {
        let id = command as u64;
        match self.commands[command].clone() {
            Command::Reading(mut records) => {
                records[0] = self.groups[0].record.clone();
                Command::Settling(settle(&records, self.sources))
            }
            Command::Settling(steps) => match steps.split_first() {
                Some(((at, step), rest)) if self.log(*at, step) => Command::Settling(rest.into()),
                Some(_) => Command::Ended,
                None => self.stage(0),
            },
            Command::Running(stage, mut waiting) => {
                let step = self.request(STAGES[stage].0, id, at);
                self.delayed.extend(step.clone().filter(|_| is_duplicated).map(|it| (at, it)));
                waiting.retain(|it| *it != at);
                match step.map(|it| self.log(at, &it)).unwrap_or_else(|| self.copy(at, id)) {
                    false => Command::Aborting(0),
                    true if waiting.is_empty() => self.stage(stage + 1),
                    true => Command::Running(stage, waiting),
                }
            }
            Command::Aborting(at) if at < self.groups.len() => {
                let goes_on = self.log(at, &reshard::Step::Abort(id)) || at > 0;
                if goes_on { Command::Aborting(at + 1) } else { Command::Ended }
            }
            _ => Command::Ended,
        }
    }

    fn poll(&self, at: usize) -> Option<reshard::Step> {
        let own = self.groups[at].record.as_ref().filter(|it| !it.phase.is_decided())?;
        let count = if own.is_inherited { usize::MAX } else { (at < self.sources).into() };
        let mut asked = (self.sources..self.groups.len()).take(count).chain([0]);
        let resumed =
            self.groups[self.sources..].iter().find_map(|it| resume(own, it.record.as_ref()));
        resumed.or_else(|| asked.find_map(|other| learn(own, self.groups[other].record.as_ref()?)))
    }

    fn release(&self) -> Option<reshard::Step> {
        let mut records = self.groups.iter().flat_map(|it| &it.record).filter(|it| it.is_inherited);
        records.find_map(|it| release(self.groups[0].record.as_ref()?, it.id))
    }

    fn restore(&mut self, at: usize) {
        let record = &mut self.groups[at].record;
        let mut old = record
            .take()
            .map(|it| Record { phase: Phase::Copying, is_inherited: false, ..it }.into());
        inherit(&mut old, Purpose::Replacement);
        *record = old.as_deref().cloned();
        self.commands.fill(Command::Ended);
        self.delayed.clear();
    }

    fn expire(&mut self) {
        for at in 0..self.groups.len() {
            if let Some((step, _)) = self.groups[at].record.as_ref().and_then(timeout) {
                self.log(at, &step);
            }
        }
    }

    fn check(&self) -> Checked {
        let (sources, targets) = (0..self.sources, self.sources..self.groups.len());
        for to in targets.clone().filter(|at| self.serves(*at)) {
            for from in sources.clone() {
                require!(!self.serves(from), "one owner", "groups {from} and {to} both serve");
                let is_whole =
                    self.groups[to].copied[from] == Some((self.groups[from].writes, true));
                require!(is_whole, "no loss", "group {to} lacks a write of group {from}");
            }
        }
        let mut later = self.clone();
        later.expire();
        later.release().inspect(|step| _ = later.log(0, step));
        // The decision can be lost with the coordinator. Its alarm then asks for the command.
        let records = Vec::from_iter(later.groups.iter().map(|it| it.record.clone()));
        if records[0].iter().any(|it| it.is_inherited)
            && later.groups[self.sources].phase() == Some(Phase::Loaded)
        {
            settle(&records, self.sources).iter().for_each(|(at, step)| _ = later.log(*at, step));
        }
        for at in 0..later.groups.len() {
            later.poll(at).inspect(|step| _ = later.log(at, step));
        }
        let serves = [sources, targets].into_iter().any(|mut it| it.all(|at| later.serves(at)));
        let phases = || Vec::from_iter(later.groups.iter().map(Group::phase));
        require!(serves, "no lasting pause", "without a command, the groups stay {:?}", phases());
        Ok(())
    }
}

pub(crate) struct Switch;

impl Model for Switch {
    type State = World;
    type Step = Step;

    fn steps(&self, world: &World, budget: u8, steps: &mut Vec<(Step, u8)>) {
        let mut all = vec![(Step::Timeout, 1)];
        all.extend((world.commands.len() < 2).then_some((Step::Start, 1)));
        for (command, state) in world.commands.iter().enumerate() {
            let advance = |at, is_duplicated| Step::Advance { command, at, is_duplicated };
            match state {
                Command::Ended => {}
                Command::Running(_, waiting) => {
                    all.push((Step::Fail(command), 1));
                    for at in waiting {
                        all.extend([(advance(*at, false), 0), (advance(*at, true), 1)]);
                    }
                }
                _ => all.push((advance(0, false), 0)),
            }
        }
        all.extend((0..world.delayed.len()).map(|at| (Step::Deliver(at), 0)));
        all.extend(
            (0..world.sources).filter(|at| world.serves(*at)).map(|at| (Step::Write(at), 1)),
        );
        for at in (0..world.groups.len()).filter(|at| world.poll(*at).is_some()) {
            all.extend([(Step::Poll(at, false), 0), (Step::Poll(at, true), 1)]);
        }
        let restorable = (0..world.sources).filter(|at| world.groups[*at].record.is_some());
        all.extend(restorable.map(|at| (Step::Restore(at), 1)));
        all.extend(world.release().map(|_| (Step::Release, 0)));
        // The search does not remember states without budget, and free steps have many orders.
        steps.extend(all.into_iter().filter(|(_, cost)| *cost < budget));
    }

    fn apply(&mut self, world: &mut World, step: Step) -> Checked {
        match step {
            Step::Start => {
                let others = world.groups[1..].iter().map(|it| it.record.clone());
                world.commands.push(Command::Reading([None].into_iter().chain(others).collect()));
            }
            Step::Advance { command, at, is_duplicated } => {
                world.commands[command] = world.advance(command, at, is_duplicated);
            }
            Step::Fail(command) => {
                let old = std::mem::replace(&mut world.commands[command], Command::Aborting(0));
                let Command::Running(stage, waiting) = old else { unreachable!() };
                for at in waiting {
                    let unanswered = world.request(STAGES[stage].0, command as u64, at);
                    world.delayed.extend(unanswered.map(|step| (at, step)));
                }
            }
            Step::Deliver(position) => {
                let (at, step) = world.delayed.remove(position);
                world.log(at, &step);
            }
            Step::Write(at) => world.groups[at].writes += 1,
            Step::Timeout => world.expire(),
            Step::Restore(at) => world.restore(at),
            Step::Release => _ = world.log(0, &world.release().unwrap()),
            Step::Poll(at, true) => world.delayed.push((at, world.poll(at).unwrap())),
            Step::Poll(at, false) => _ = world.log(at, &world.poll(at).unwrap()),
        }
        world.check()
    }

    fn fingerprint(&self, world: &World) -> Option<u64> {
        Some(fingerprint(world))
    }
}
