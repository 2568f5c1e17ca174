//! One run of a cluster, divided into scenes, and the check that a cluster makes progress.

use raftkv_raft::{Raft, ReadId, Role};
use raftkv_test_raft::explore::Model;
use raftkv_test_raft::notation;
use raftkv_test_raft::safety::Violation;
use raftkv_test_raft::search::openings::{self, Opening};
use raftkv_test_raft::search::{At, Input, RaftModel, Set, Step, World};
use raftkv_types::{Index, NodeId};

/// How many of the longest election timeouts the cluster gets for each goal.
pub(crate) const TIMEOUTS_MAX: u32 = 10;

pub(crate) type Checked = Result<(), Violation>;

pub(crate) struct Run<'a> {
    pub(crate) model: &'a mut RaftModel,
    pub(crate) world: World,
    /// Each scene's first position in the model's journal, and its sentence.
    pub(crate) scenes: Vec<(usize, String)>,
    /// The server that is cut off until further notice.
    isolated: Option<At>,
    /// The servers that a delivered message has connected in this scene.
    in_contact: Set,
}

impl<'a> Run<'a> {
    pub(crate) fn new(model: &'a mut RaftModel, world: World) -> Self {
        Self { model, world, scenes: Vec::new(), isolated: None, in_contact: 0 }
    }

    pub(crate) fn id(&self, at: At) -> NodeId {
        self.model.servers.ids[at]
    }

    pub(crate) fn raft(&self, at: At) -> &Raft {
        self.world.raft(at)
    }

    /// Begins a scene, if the model keeps a journal.
    pub(crate) fn scene(&mut self, sentence: impl FnOnce() -> String) {
        self.in_contact = 0;
        if let Some(journal) = &self.model.journal {
            self.scenes.push((journal.len(), sentence()));
        }
    }

    pub(crate) fn start_servers(&mut self) -> Checked {
        let names = Vec::from_iter(self.model.servers.ids.iter().map(ToString::to_string));
        self.scene(|| format!("A new cluster starts: {}.", names.join(", ")));
        self.exchange(&Vec::from_iter(self.model.positions().map(|at| (at, Input::Restart))))
    }

    /// Finds the steps of an opening on a copy of the cluster, and then takes them with scenes.
    pub(crate) fn open(&mut self, opening: Opening) -> Checked {
        let (journal, mut steps) = (self.model.journal.take(), Vec::new());
        let result = openings::play(opening, self.model, &mut self.world.clone(), &mut steps);
        self.model.journal = journal;
        steps.into_iter().try_for_each(|step| self.step(step)).and(result)
    }

    pub(crate) fn exchange(&mut self, inputs: &[(At, Input)]) -> Checked {
        self.model.exchange(&mut self.world, inputs)
    }

    /// Takes a step of the search. An action begins a scene, and a fault extends its sentence.
    pub(crate) fn step(&mut self, step: Step) -> Checked {
        let (sentence, next) = (self.describe(step), self.model.next_message(&self.world));
        match (step, next, self.scenes.last_mut()) {
            (Step::Deliver, Some(next), _) => self.in_contact |= (1 << next.from) | (1 << next.to),
            (Step::Lose | Step::Isolate(_), _, Some((_, text))) => *text += &format!(" {sentence}"),
            (_, Some(_), _) => self.scene(|| format!("{sentence} Messages are still in flight.")),
            (_, None, _) => self.scene(|| sentence),
        }
        self.model.apply(&mut self.world, step)
    }

    fn describe(&self, step: Step) -> String {
        let next = || notation::envelope(&self.model.next_message(&self.world).unwrap().envelope);
        match step {
            Step::Timeout { at, .. } if self.raft(at).role() == Role::Leader => {
                format!("{} steps down, and then its election timeout fires.", self.id(at))
            }
            Step::Timeout { at, .. } => format!("{}'s election timeout fires.", self.id(at)),
            Step::Retry(at) => {
                format!("{} sends several heartbeats, and only the last arrive.", self.id(at))
            }
            Step::Redeliver(id) => {
                let message = notation::envelope(&self.model.servers.message(id).envelope);
                format!("An earlier message arrives now: {message}.")
            }
            Step::Deliver => String::new(),
            Step::Lose => format!("This message is lost: {}.", next()),
            Step::Isolate(at) if self.in_contact & (1 << at) != 0 => {
                format!("{} is cut off midway, just before {}.", self.id(at), next())
            }
            Step::Isolate(at) => format!("{} is cut off during this scene.", self.id(at)),
            Step::Input(at, input) => self.describe_input(at, input),
        }
    }

    /// Passes an input to a server, in a scene of its own.
    pub(crate) fn input(&mut self, at: At, input: Input) -> Checked {
        let sentence = self.describe_input(at, input);
        self.scene(|| sentence);
        self.exchange(&[(at, input)])
    }

    pub(crate) fn describe_input(&self, at: At, input: Input) -> String {
        let id = self.id(at);
        let names = |set| {
            Vec::from_iter(self.model.servers.members(set).map(|it| it.to_string())).join(" ")
        };
        let joint =
            "While the voters change, a quorum is a majority of the old voters and of the new.";
        match input {
            Input::Propose => format!("A client sends a write to {id}."),
            Input::Read(read) => format!("A client sends read #{} to {id}.", read.0),
            Input::Tick => format!("{id}'s heartbeat timer fires."),
            Input::Restart => format!("{id} crashes, loses its unsynced writes, and restarts."),
            Input::Snapshot => format!("{id} takes a snapshot, and compacts its log."),
            Input::Transfer => format!("{id} asks another server to take over."),
            Input::StepDown => format!("{id} steps down."),
            Input::SlowDisk => format!("{id}'s disk stops syncing."),
            Input::SyncOldest => format!("{id}'s disk syncs one write."),
            Input::FastDisk => format!("{id}'s disk works again."),
            Input::ReplaceVoters(voters) => {
                format!("{id} is asked to change the voters to [{}]. {joint}", names(voters))
            }
            Input::Change { add, promote, remove } => {
                let changes = [("add as learner", add), ("promote", promote), ("remove", remove)];
                let changes = changes.iter().filter(|(_, set)| *set != 0);
                let changes = changes.map(|(verb, set)| format!("{verb} [{}]", names(*set)));
                format!("{id} is asked to {}. {joint}", Vec::from_iter(changes).join(" and "))
            }
            _ => unreachable!("no case has a kind of step with another input"),
        }
    }

    /// Cuts off one server or none, and reconnects the others.
    pub(crate) fn isolate(&mut self, server: Option<At>) {
        self.model.heal(&mut self.world);
        server.into_iter().for_each(|at| self.model.isolate(&mut self.world, at));
        self.isolated = server;
    }

    pub(crate) fn connected(&self) -> impl Iterator<Item = At> + use<> {
        let isolated = self.isolated;
        self.model.positions().filter(move |at| Some(*at) != isolated)
    }

    /// Ticks each server once. The messages of one server arrive before the next server ticks.
    pub(crate) fn tick(&mut self) -> Checked {
        self.model.positions().try_for_each(|at| self.exchange(&[(at, Input::Tick)]))
    }

    /// Returns the number of ticks in that many of the longest election timeouts.
    pub(crate) fn ticks(&self, timeouts: u32) -> u32 {
        timeouts * self.model.servers.launch.options.election_ticks.end
    }

    /// Lets time pass until `goal` succeeds. Its error says what is still missing.
    fn wait_for<T>(&mut self, goal: impl Fn(&Self) -> Result<T, String>) -> Result<T, Violation> {
        let term = |run: &Self| run.connected().map(|at| run.raft(at).term()).max().unwrap_or(0);
        let first_term = term(self);
        for _ in 0..self.ticks(TIMEOUTS_MAX) {
            if let Ok(reached) = goal(self) {
                return Ok(reached);
            }
            self.tick()?;
        }
        goal(self).map_err(|missing| {
            let mut how = format!("after {TIMEOUTS_MAX} election timeouts, {missing}");
            if let elections @ 3.. = term(self).saturating_sub(first_term) {
                how += &format!(", and {elections} terms have passed");
            }
            ("Liveness", how)
        })
    }

    /// Ends all faults except the isolation of one server, if any. Checks that the other servers
    /// then elect a leader, apply its log, answer a read and apply a write. Returns the leader.
    pub(crate) fn settle(&mut self, isolated: Option<At>) -> Result<At, Violation> {
        let name = isolated.map(|at| self.id(at));
        self.scene(|| match name {
            Some(id) => format!("Time passes. {id} is cut off, and nothing else fails."),
            None => "Time passes, and nothing fails.".into(),
        });
        self.isolate(isolated);
        for at in self.model.positions() {
            if self.world.servers[at].node.is_slow {
                self.exchange(&[(at, Input::FastDisk)])?;
            }
        }
        // A leader that is about to lose its quorum steps down on this tick.
        self.tick()?;
        let leader = self.wait_for(Self::idle_leader)?;
        for input in [Input::Read(self.world.safety.unused_read()), Input::Propose] {
            self.input(leader, input)?;
            self.wait_for(Self::idle_leader)?;
        }
        Ok(leader)
    }

    /// Returns the leader, if all connected servers follow it and no request is pending.
    fn idle_leader(&self) -> Result<At, String> {
        let leaders = self.connected().filter(|at| self.raft(*at).role() == Role::Leader);
        let newest = leaders.max_by_key(|at| self.raft(*at).term());
        let at = newest.ok_or("the connected servers have no leader")?;
        self.has_served(at, self.raft(at).last().index, ReadId(u64::MAX)).map(|()| at)
    }

    /// Checks that all connected servers follow this leader and have applied its log up to `index`,
    /// and that it has answered the reads up to `read`. The error says what is still missing.
    pub(crate) fn has_served(&self, at: At, index: Index, read: ReadId) -> Result<(), String> {
        let (leader, id) = (self.raft(at), self.id(at));
        let (term, commit) = (leader.term(), leader.committed());
        let cause = if leader.last().term < term {
            format!(", because it has appended no entry of its own term {term}, such as a no-op")
        } else {
            String::new()
        };
        if commit < index {
            return Err(format!("{id} has not committed index {}{cause}", commit + 1));
        }
        for other in self.connected().map(|at| self.raft(at)) {
            let (name, applied) = (other.id(), other.applied());
            if (other.leader(), other.term()) != (Some(id), term) {
                return Err(format!("{name} does not follow the leader {id}"));
            }
            if applied < index {
                let next = applied + 1;
                return Err(format!(
                    "{name} has not applied index {next}, which {id} has committed"
                ));
            }
        }
        match self.world.safety.unanswered_read(term).filter(|oldest| oldest.0 <= read.0) {
            Some(oldest) => Err(format!("{id} has not answered read #{}{cause}", oldest.0)),
            None => Ok(()),
        }
    }
}
