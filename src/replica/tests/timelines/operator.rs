//! The faults and the operator's actions in a deployment with sites, and the way out of each state.

use std::collections::HashSet;
use std::rc::Rc;

use raftkv_replica::timeline::choice::{Asked, choose_node};
use raftkv_replica::timeline::{self, Advice, Event, Purpose, Source, State, Stored};
use raftkv_storage::types::{EntryId, RESTORE_TERM_GAP, SnapshotMeta};
use raftkv_test_raft::explore::{Model, fingerprint};

use crate::require;
use crate::world::{Checked, Kind, Log, Node, World};

/// Each number is a node. An action on a site names the site's first node.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Run,
    Crash(usize),
    CrashSite(usize),
    Boot(usize),
    CutSite(usize),
    Heal,
    /// Every timeout expires.
    Wait,
    /// With `reaches_all`, a cut affects only the nodes, and not the command.
    Promote {
        site: usize,
        reaches_all: bool,
    },
    GiveUp(usize),
    RejoinSite(usize),
    Recover(usize, Purpose),
    Restore(usize, Purpose),
    /// `restore --replace`. The command's own check has not reached the parent.
    Replace(usize),
    Wipe(usize),
    RebuildSite(usize),
    /// A node of another deployment, with the same ID and its own host name, takes the address.
    ReuseAddress(usize),
}

#[derive(Default)]
pub(crate) struct Sites {
    /// The states whose way out has been checked.
    checked: HashSet<u64>,
}

impl Model for Sites {
    type State = World;
    type Step = Step;

    fn steps(&self, world: &World, budget: u8, steps: &mut Vec<(Step, u8)>) {
        steps.extend((!world.is_settled).then_some((Step::Run, 0)));
        if budget == 0 {
            return;
        }
        let mut add = |is_possible: bool, step| steps.extend(is_possible.then_some((step, 1)));
        add(world.nodes.iter().any(|node| node.is_cut), Step::Heal);
        for (at, node) in world.nodes.iter().enumerate() {
            let site = world.site_of(at);
            let (is_first, is_large) = (site[0] == at, site.len() > 1);
            add(true, if node.is_up { Step::Crash(at) } else { Step::Boot(at) });
            add(is_first && is_large && node.is_up, Step::CrashSite(at));
            add(is_first && !node.is_cut, Step::CutSite(at));
            if !world.is_settled || !is_first {
                continue;
            }
            add(true, Step::Promote { site: at, reaches_all: true });
            add(true, Step::Promote { site: at, reaches_all: false });
            add(true, Step::GiveUp(at));
            add(true, Step::RejoinSite(at));
            add(world.has_real_log(at), Step::Recover(at, Purpose::Replacement));
            add(world.has_real_log(at), Step::Recover(at, Purpose::Copy));
            add(true, Step::Restore(at, Purpose::Replacement));
            add(true, Step::Replace(at));
            add(is_large, Step::Wipe(at));
            add(true, Step::RebuildSite(at));
            add(!node.is_up, Step::ReuseAddress(at));
        }
        add(world.is_settled, Step::Wait);
    }

    fn apply(&mut self, world: &mut World, step: Step) -> Checked {
        world.is_settled = false;
        world.apply(step)?;
        if world.is_settled {
            world.check_versions_rise()?;
        }
        if world.is_settled && self.checked.insert(fingerprint(world)) {
            world.check_one_serves()?;
            world.clone().follow_advice()?;
        }
        Ok(())
    }

    fn fingerprint(&self, world: &World) -> Option<u64> {
        Some(fingerprint(world))
    }
}

impl World {
    fn apply(&mut self, step: Step) -> Checked {
        match step {
            Step::Run => self.is_settled = !self.advance()?,
            Step::Crash(at) => self.crash(at)?,
            Step::CrashSite(at) => {
                self.site_of(at).into_iter().try_for_each(|it| self.crash(it))?
            }
            Step::Boot(at) => self.restart(at),
            Step::CutSite(at) => {
                self.site_of(at).iter().for_each(|it| self.nodes[*it].is_cut = true)
            }
            Step::Heal => self.nodes.iter_mut().for_each(|node| node.is_cut = false),
            Step::Wait => self.wait()?,
            Step::Promote { site, reaches_all } => self.promote(site, reaches_all)?,
            Step::GiveUp(at) => self.site_of(at).into_iter().for_each(|it| self.give_up(it)),
            Step::RejoinSite(at) => self.site_of(at).into_iter().for_each(|it| _ = self.rejoin(it)),
            Step::Recover(at, purpose) => {
                self.begin(at, &self.nodes[at].log.clone(), purpose, false)
            }
            Step::Restore(at, purpose) => {
                self.wipe(at);
                self.begin(at, &self.backup.clone().unwrap(), purpose, false)
            }
            Step::Replace(at) => {
                self.apply(Step::Restore(at, Purpose::Replacement))?;
                self.start(
                    at,
                    Stored { takeover: Some(Source::Chosen), ..Stored::default() },
                    false,
                );
                if self.nodes[at].guard.state() == State::Serving {
                    self.check_takeover(at)?;
                }
            }
            Step::Wipe(at) => self.wipe(at),
            Step::RebuildSite(at) => self.site_of(at).iter().for_each(|it| self.wipe(*it)),
            Step::ReuseAddress(at) => {
                let (id, cluster) = (self.nodes[at].id, Some(self.new_cluster(Kind::Foreign)));
                let mut log = Log { last: EntryId { term: 1, index: 1 }, ..Log::empty(id) };
                log.configuration.cluster = cluster;
                log.record(id, self.nodes[at].site);
                log.roster.members.get_mut(&id).unwrap().addresses.grpc += ".other";
                self.wipe(at);
                self.enter(at, cluster, Some(log.into()));
            }
        }
        Ok(())
    }

    fn has_real_log(&self, at: usize) -> bool {
        self.kind(at) == Some(Kind::Real) && self.nodes[at].log.last.index > 0
    }

    /// Stops a node. Its peers notice that before they act on its last answer.
    fn crash(&mut self, at: usize) -> Checked {
        self.restart(at);
        self.nodes[at].is_up = false;
        for other in self.all() {
            if self.polls(other, at) == Some(true) {
                self.step(other, at, 0, Event::Polled(self.nodes[at].id, None))?;
            }
        }
        Ok(())
    }

    /// Lets time pass until no timer runs, but for at most a minute.
    fn wait(&mut self) -> Checked {
        for _ in 0..20 {
            let before = fingerprint(&self.nodes);
            for at in self.all() {
                if self.nodes[at].runs_raft() {
                    self.step(at, at, 3_000, Event::Tick)?;
                }
            }
            self.settle()?;
            if before == fingerprint(&self.nodes) {
                break;
            }
        }
        let is_candidate = |node: &&Node| node.is_up && node.guard.state().is_candidate();
        let candidate = self.nodes.iter().find(is_candidate).map(|node| node.id);
        require!(candidate.is_none(), "request", "{candidate:?} can still take over at any time");
        Ok(())
    }

    /// Starts a timeline on one node, as `restore`, `recover` and `promote-site` do.
    fn begin(&mut self, at: usize, old: &Log, purpose: Purpose, promotes: bool) {
        let cluster =
            self.new_cluster(if purpose == Purpose::Copy { Kind::Foreign } else { Kind::Real });
        let Node { id, site, .. } = self.nodes[at];
        let parent = SnapshotMeta { last: old.last, configuration: old.configuration.clone() };
        let first =
            EntryId { term: old.last.term + RESTORE_TERM_GAP, index: (cluster.0 as u64) << 24 };
        let roster = timeline::begin(&old.roster, &parent, purpose);
        let mut log = Log { first, last: first, roster, ..Log::empty(id) };
        log.configuration.cluster = Some(cluster);
        if promotes {
            log.configuration.learners =
                timeline::keep_site(&mut log.roster, &old.roster, &parent, id, 0);
        }
        log.record(id, site);
        timeline::set_request_time(&mut log.roster, first.index);
        self.enter(at, Some(cluster), Some(log.into()));
        if promotes {
            self.start(at, Stored { can_return: true, ..Stored::default() }, true);
            self.requests.push((at, cluster));
        }
    }

    fn promote(&mut self, first: usize, reaches_all: bool) -> Checked {
        let site = self.site_of(first);
        let is_standby = |at: &usize| {
            let Node { id, log, is_up, .. } = &self.nodes[*at];
            *is_up && self.has_real_log(*at) && log.roster.is_standby(*id, &log.configuration)
        };
        let Some(via) = site.iter().copied().find(is_standby) else { return Ok(()) };
        let (parent, members) =
            (self.nodes[via].cluster, self.nodes[via].log.configuration.members());
        let members = self.all().filter(|at| members.contains(&self.nodes[*at].id));
        let site_size = members.clone().filter(|at| site.contains(at)).count();
        let reached = Vec::from_iter(members.filter(|at| {
            let Node { is_up, cluster, log, .. } = &self.nodes[*at];
            let descends =
                *cluster == parent || log.roster.fenced.iter().any(|it| Some(it.0) == parent);
            *is_up && descends && (reaches_all || self.reaches(via, *at))
        }));
        let asked = Vec::from_iter(reached.iter().map(|at| Asked {
            is_in_site: site.contains(at),
            is_in_parent: self.nodes[*at].cluster == parent,
            is_replaced: self.nodes[*at].guard.state().is_replaced(),
            reaches_voters: self.nodes[*at].guard.reaches_voters(&self.view(*at)),
            is_fit: self.has_real_log(*at),
            last: self.nodes[*at].log.last,
        }));
        let Ok((best, longer)) = choose_node(&asked, site_size) else { return Ok(()) };
        for (position, at) in reached.iter().enumerate() {
            require!(!self.serves(*at), "one cluster", "the command ignores that n{at} serves");
            let is_hidden = asked[position].last > asked[best].last && !longer.contains(&position);
            require!(!is_hidden, "request", "the command hides the longer log of n{at}");
        }
        let log = Rc::clone(&self.nodes[reached[best]].log);
        self.begin(reached[best], &log, Purpose::Replacement, true);
        Ok(())
    }

    /// The real command refuses in more cases, which the search does not rely on.
    fn give_up(&mut self, at: usize) {
        let Node { is_up, log, .. } = &self.nodes[at];
        if *is_up && log.roster.predecessor.is_some() {
            self.return_to(at, log.roster.fenced[0].0);
        }
    }

    fn serving_leader(&self) -> Option<usize> {
        self.leader(self.all().find(|at| self.has_real_log(*at) && self.serves(*at))?)
    }

    /// Returns false unless a promoted site serves, and knows the node as a former member.
    fn rejoin(&mut self, at: usize) -> bool {
        let knows = |it: &usize| self.nodes[*it].log.roster.former(self.nodes[at].id).is_some();
        self.serving_leader()
            .filter(knows)
            .inspect(|leader| self.add_learner(*leader, at))
            .is_some()
    }

    fn check_one_serves(&self) -> Checked {
        let serving =
            self.all().filter(|at| self.kind(*at) != Some(Kind::Foreign) && self.serves(*at));
        for one in serving.clone().filter(|at| self.kind(*at) == Some(Kind::Real)) {
            for other in serving.clone().filter(|at| self.reaches(one, *at)) {
                let is_same = self.nodes[one].cluster == self.nodes[other].cluster;
                require!(is_same, "one cluster", "n{one} and n{other} serve different clusters");
            }
        }
        Ok(())
    }

    /// Compares each serving node's versions with those that it, or a node that polls it, has
    /// served. Then notes that the node serves its own.
    fn check_versions_rise(&mut self) -> Checked {
        let real = Vec::from_iter(self.all().filter(|at| self.has_real_log(*at)));
        for at in Vec::from_iter(real.iter().copied().filter(|at| self.serves(*at))) {
            let version = self.nodes[at].log.revision();
            let polls = |from| self.reaches(from, at) && self.polls(from, at).is_some();
            for other in real.iter().filter(|it| **it == at || polls(**it)) {
                let served = self.nodes[*other].served;
                require!(
                    version >= served,
                    "versions",
                    "n{at} has {version}, n{other} had {served}"
                );
            }
            self.nodes[at].served = version;
        }
        Ok(())
    }

    /// Repairs all faults, and does what the status says until all nodes serve one cluster.
    fn follow_advice(mut self) -> Checked {
        self.apply(Step::Heal)?;
        for at in self.all() {
            if !self.nodes[at].is_up {
                self.apply(Step::Boot(at))?;
            }
        }
        for _ in 0..4 {
            self.settle()?;
            self.wait()?;
            self.check_one_serves()?;
            self.check_versions_rise()?;
            let Some(leader) = self.serving_leader() else {
                // Both a lost quorum and a lost replacement call for `raftkv recover`.
                let survivors = self.all().filter(|at| self.has_real_log(*at));
                let Some(at) = survivors.max_by_key(|at| self.nodes[*at].log.last) else {
                    return Ok(());
                };
                self.apply(Step::Recover(at, Purpose::Replacement))?;
                continue;
            };
            let is_out = |at: &usize| self.kind(*at) != Some(Kind::Foreign) && !self.serves(*at);
            let out = Vec::from_iter(self.all().filter(is_out));
            if out.is_empty() {
                return Ok(());
            }
            out.into_iter().try_for_each(|at| self.bring_back(at, leader))?;
        }
        Err(("way out", "the advice does not lead to one cluster".to_owned()))
    }

    fn bring_back(&mut self, at: usize, leader: usize) -> Checked {
        let (guard, cluster) = (&self.nodes[at].guard, self.nodes[leader].cluster);
        let holds_data = guard.state() != State::Empty && self.kind(at) == Some(Kind::Real);
        match guard.advice(&self.view(at)) {
            Some(Advice::GiveUp(_)) => self.give_up(at),
            Some(Advice::Rejoin) if self.nodes[at].cluster == cluster || self.rejoin(at) => {}
            advice => {
                require!(advice.is_some() || !holds_data, "way out", "n{at} has no advice");
                // The operator moves the directory aside, and starts the node with `--join`.
                self.add_learner(leader, at);
                self.wipe(at);
                self.enter(at, cluster, None);
            }
        }
        Ok(())
    }
}
