//! Three replicas with routers, on a network that loses the messages that a test selects.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raftkv_raft::{Options, Role};
use raftkv_replica::limits::Limits;
use raftkv_replica::router::{Frame, JobId, Output, Progress, Router, Tag, ToFollower, Work};
use raftkv_replica::{Input, Outcome, Polled, Replica, Report, RequestId, ScriptWork, Settings};
use raftkv_storage::keyspace::command::{Batch, Position, lookup};
use raftkv_storage::keyspace::waits::Call;
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::{Index, NodeId};
use raftkv_test_replicas::{Cluster, Shorthands, batch};

pub(super) fn integer(value: i64) -> Outcome {
    Ok(vec![Reply::Integer(value)])
}

pub(super) struct Node {
    pub(super) replica: Replica,
    pub(super) router: Router,
    /// The first attempts that the router has returned, and that have not started.
    attempts: VecDeque<Output>,
    jobs: BTreeMap<RequestId, JobId>,
    pub(super) script_job: Option<Box<ScriptWork>>,
}

#[derive(Default)]
pub(super) struct Routed {
    nodes: BTreeMap<NodeId, Node>,
    last_id: u64,
    wall_ms: u64,
    now_us: u64,
    /// Nodes that exchange no messages.
    pub(super) isolated: BTreeSet<NodeId>,
    /// Nodes that receive no Raft messages.
    pub(super) lagging: BTreeSet<NodeId>,
    /// The number of replies that were released before the local apply.
    pub(super) early_replies: usize,
    pub(super) drops_requests: bool,
    pub(super) drops_responses: bool,
    /// Nodes whose frames to the leader wait for [`Routed::deliver_delayed`].
    pub(super) delayed: BTreeSet<NodeId>,
    delayed_frames: Vec<(NodeId, Output)>,
    /// The number of coming responses to replace by offers. They are kept in `offered`.
    pub(super) offers_left: usize,
    pub(super) offered: Vec<(Tag, Index, Outcome)>,
    /// Makes admission control refuse every batch.
    pub(super) refusal: Option<Unavailable>,
    /// Makes new jobs wait, as in group commit, until [`Routed::release_jobs`].
    pub(super) holds_jobs: bool,
    held_jobs: Vec<(NodeId, Output)>,
    pub(super) replies: BTreeMap<RequestId, Outcome>,
    pub(super) blocked: Vec<RequestId>,
    pub(super) progress: Option<Progress>,
    pub(super) frames: usize,
    /// For each job that a replica has been given, whether its reads were isolated.
    pub(super) isolations: Vec<bool>,
}

impl Routed {
    /// Returns a cluster and its nodes, the leader first.
    pub(super) fn new() -> (Self, [NodeId; 3]) {
        Self::at_level(FeatureLevel::PREVIOUS)
    }

    pub(super) fn at_level(level: FeatureLevel) -> (Self, [NodeId; 3]) {
        let options = Options { asks_quorum_first: true, ..Options::default() };
        let mut cluster = Cluster::with(&["A", "B", "C"], &options);
        let settings = Settings { supported_level: level, ..Settings::default() };
        for id in cluster.ids() {
            cluster.configure(id, |replica| replica.with_settings(settings));
        }
        cluster.exchanges_reports = true;
        let leader = cluster.elect();
        cluster.tick(20);
        let (wall_ms, now_us) = (cluster.wall_ms[&leader], cluster.now_us);
        let mut routed = Self { wall_ms, now_us, ..Self::default() };
        for (session, (id, replica)) in (1..).zip(cluster.replicas) {
            assert_eq!(replica.keyspace().cluster().level, level);
            let router = Router::new(session, &replica, Limits::default());
            routed.nodes.insert(
                id,
                Node {
                    replica,
                    router,
                    attempts: VecDeque::new(),
                    jobs: BTreeMap::new(),
                    script_job: None,
                },
            );
        }
        routed.settle();
        let mut ids = routed.ids();
        ids.sort_by_key(|id| *id != leader);
        (routed, ids.try_into().unwrap())
    }

    pub(super) fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    pub(super) fn submit(&mut self, at: NodeId, commands: &str) -> RequestId {
        self.submit_batch(at, batch(commands))
    }

    pub(super) fn submit_batch(&mut self, at: NodeId, batch: Batch) -> RequestId {
        let id = self.next_id();
        self.route(at, id, Work::Batch(batch));
        self.settle();
        id
    }

    fn route(&mut self, at: NodeId, id: RequestId, work: Work) {
        let Node { router, replica, attempts, .. } = self.node(at);
        attempts.extend(router.submit(id, work, replica).map(|(job, work)| Output::Job(job, work)));
    }

    /// Submits a batch behind another, without running an iteration. Returns its ID and position.
    pub(super) fn follow(
        &mut self,
        at: NodeId,
        predecessor: Option<Position>,
        commands: &str,
    ) -> (RequestId, Option<Position>) {
        let (id, mut batch) = (self.next_id(), batch(commands));
        batch.follow(predecessor);
        self.route(at, id, Work::Batch(batch));
        (id, self.node(at).router.position(id))
    }

    /// Runs commands that must complete without a tick.
    pub(super) fn run(&mut self, at: NodeId, commands: &str) -> Outcome {
        let id = self.submit(at, commands);
        self.replies[&id].clone()
    }

    pub(super) fn block(&mut self, at: NodeId, command: &str) -> RequestId {
        let id = self.begin_block(at, command);
        self.settle();
        id
    }

    pub(super) fn begin_block(&mut self, at: NodeId, command: &str) -> RequestId {
        let id = self.next_id();
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let call = Call::new(lookup(words[0]).unwrap(), &words[1..]);
        self.route(at, id, Work::Blocking(Box::new(call.into()), 0));
        id
    }

    /// Isolates the leader until another is elected, and then heals the network.
    pub(super) fn fail_over(&mut self) {
        let old = self.leader().unwrap();
        self.isolated.insert(old);
        (self.drops_requests, self.drops_responses) = (false, false);
        self.tick(300);
        assert_ne!(self.leader().unwrap(), old);
        self.isolated.clear();
        self.tick(20);
    }

    /// Lets ticks pass for all nodes but one, which also receives nothing.
    pub(super) fn freeze(&mut self, id: NodeId, ticks: usize) {
        let frozen = self.nodes.remove(&id).unwrap();
        self.isolated.insert(id);
        for node in self.nodes.values_mut() {
            node.replica.handle_polled(id, self.now_us, Polled::Unreachable);
        }
        self.tick(ticks);
        self.isolated.remove(&id);
        self.nodes.insert(id, frozen);
    }

    /// Gives a node this report as a peer's answer to a poll.
    pub(super) fn poll(&mut self, at: NodeId, peer: NodeId, report: Report) {
        // A replica ignores an answer that is no newer than the last one.
        self.now_us += 1_000;
        let now_us = self.now_us;
        self.node(at).replica.handle_polled(peer, now_us, Polled::Report(report));
    }

    pub(super) fn release_jobs(&mut self) {
        for (id, job) in std::mem::take(&mut self.held_jobs) {
            self.perform(id, job);
        }
        self.settle();
    }

    pub(super) fn deliver_delayed(&mut self) {
        self.delayed.clear();
        for (id, frame) in std::mem::take(&mut self.delayed_frames) {
            self.perform(id, frame);
        }
        self.settle();
    }

    /// Lets ticks of 10 ms pass.
    pub(super) fn tick(&mut self, ticks: usize) {
        for _ in 0..ticks {
            for Node { replica, router, .. } in self.nodes.values_mut() {
                replica.tick(false);
                router.tick(replica);
            }
            self.settle();
        }
    }

    /// As [`Routed::tick`], and also advances the replicas' clocks.
    pub(super) fn tick_with_clocks(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.now_us += 10_000;
            self.wall_ms += 10;
            let clocks = || Input::Clocks(self.wall_ms, self.now_us);
            self.nodes.values_mut().for_each(|node| node.replica.handle(clocks()));
            self.tick(1);
        }
    }

    pub(super) fn settle(&mut self) {
        while self.ids().into_iter().filter(|id| self.turn(*id)).count() > 0 {}
    }

    /// Runs one turn, and returns whether it had an effect.
    fn turn(&mut self, id: NodeId) -> bool {
        let Node { replica, router, attempts, jobs, script_job } = self.node(id);
        let effects = replica.iterate(|| 0);
        *script_job = effects.script_job.or(script_job.take());
        if let Some(last) = effects.write.entries.last() {
            replica.persisted(last.id);
        }
        for request in effects.blocked {
            router.blocked(jobs[&request], replica.blocked_call(request).unwrap());
        }
        let offloaded = effects
            .offloaded_reads
            .into_iter()
            .map(|job| (job.request, Ok(job.view.read_counted(&job.reads, job.clock_ms).0)));
        for (request, outcome) in effects.outcomes.into_iter().chain(offloaded) {
            router.complete(jobs.remove(&request).unwrap(), outcome, replica);
        }
        router.advance(replica);
        let early_replies = router.early_replies().count();
        let messages = [effects.messages, effects.messages_after_sync].concat();
        let is_busy = router.has_output()
            || !attempts.is_empty()
            || !messages.is_empty()
            || replica.wake_at_ms() == Some(0);
        self.early_replies += early_replies;
        for envelope in messages {
            if self.connects(id, envelope.to) && !self.lagging.contains(&envelope.to) {
                self.node(envelope.to).replica.step(envelope);
            }
        }
        while let Some(output) = self.node(id).next_output() {
            self.perform(id, output);
        }
        is_busy
    }

    fn perform(&mut self, id: NodeId, output: Output) {
        if self.holds_jobs && matches!(output, Output::Job(_, Work::Batch(_))) {
            return self.held_jobs.push((id, output));
        }
        if self.delayed.contains(&id) && matches!(output, Output::ToLeader(..)) {
            return self.delayed_frames.push((id, output));
        }
        let (request, refusal) = (self.next_id(), self.refusal);
        if let (Output::Job(_, Work::Batch(batch)), None) = (&output, refusal) {
            self.isolations.push(batch.is_isolated());
        }
        let Node { replica, router, jobs, .. } = self.node(id);
        match output {
            Output::Job(job, Work::Batch(batch)) => match refusal {
                Some(reason) => router.complete(job, Err(Error::Unavailable(reason)), replica),
                None => {
                    jobs.insert(request, job);
                    replica.submit(request, batch);
                }
            },
            Output::Job(job, Work::Blocking(call, origin)) => {
                jobs.insert(request, job);
                router.start_blocking(job, request, *call, origin, replica);
            }
            Output::Unblock(job) => {
                if let Some((request, _)) = jobs.iter().find(|(_, known)| **known == job) {
                    replica.stop_waiting(*request);
                }
            }
            Output::Reply(id, outcome) => assert_eq!(self.replies.insert(id, outcome), None),
            Output::Blocked(id) => self.blocked.push(id),
            Output::Progress(progress) => self.progress = Some(progress),
            Output::ToLeader(to, frame) => {
                self.frames += 1;
                if self.connects(id, to) && !self.drops_requests {
                    let Node { replica, router, .. } = self.node(to);
                    router.handle_from_follower(id, frame, replica);
                }
            }
            Output::ToFollower(
                to,
                Frame { link, sequence, message: ToFollower::Response { tag, applied, outcome } },
            ) if self.offers_left > 0 => {
                self.offers_left -= 1;
                self.offered.push((tag, applied, outcome));
                self.node(to).router.handle_offer(id, &Frame { link, sequence, message: tag });
            }
            Output::ToFollower(to, frame) => {
                if self.connects(id, to) && !self.drops_responses {
                    self.node(to).router.handle_from_leader(id, frame);
                }
            }
        }
    }

    fn connects(&self, from: NodeId, to: NodeId) -> bool {
        !self.isolated.contains(&from) && !self.isolated.contains(&to)
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        self.ids().into_iter().find(|id| self.nodes[id].replica.raft().role() == Role::Leader)
    }

    fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    fn next_id(&mut self) -> RequestId {
        self.last_id += 1;
        RequestId(self.last_id)
    }
}

impl Node {
    pub(super) fn next_output(&mut self) -> Option<Output> {
        self.attempts.pop_front().or_else(|| self.router.next_output())
    }
}
