//! Discrete-event loop and state of one simulation run.

pub(crate) mod corruption;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use raftkv_raft::{Envelope, LogRead, Message};
use raftkv_replica::router::{Frame, ToFollower, ToLeader};
use raftkv_replica::{Reload, Report, RequestId, Work};
use raftkv_storage::keyspace::{self, View};
use raftkv_storage::members::Incarnation;
use raftkv_storage::outcome::Error;
use raftkv_storage::types::{Index, NodeId, SnapshotMeta, Term};
use raftkv_test_support::linearizability::{Clock, History};
use raftkv_test_support::random::Random;

use crate::applications::{Coverage, Encoder};
use crate::archive::Archive;
use crate::check::Checks;
use crate::check::members::Members;
use crate::check::watchers::Watchers;
use crate::clients::{Client, TTL_MAX};
use crate::connections::Connections;
use crate::faults::Effect;
use crate::held_frames::HeldFrames;
use crate::held_messages::HeldMessages;
use crate::leases::Tally;
use crate::mechanisms::Cases;
use crate::membership::{PendingChange, Step, Switch};
use crate::network::Network;
use crate::partial_failure::PartialFailure;
use crate::plan::{Fault, MS, Plan, SECOND};
use crate::process::{FinishedJob, Process};
use crate::proxy::Proxies;
use crate::queue::Queue;
use crate::requests::Request;
use crate::resharding::Resharding;
use crate::server::Server;
use crate::small_tables::SmallTables;
use crate::trace::Trace;
use crate::workers::{self, Worker};

/// The step limit of the linearizability search for one key. A run with many unknown outcomes may
/// exceed it, and then counts as undecided.
const SEARCH_STEPS_MAX: u64 = 5_000_000;
/// A read that is sent this long after a key's deadline must not return the key.
const OVERDUE_MAX: u64 = 300 * MS;

/// An event that is scheduled for a simulated time.
#[derive(Debug)]
pub(crate) enum Event {
    /// An event for one process: the server's index, and its `Server::life` when the event was
    /// scheduled.
    Server(usize, u32, ServerEvent),
    /// A server starts.
    Start(usize),
    /// A client receives the outcome of a request: replies, an error, or `None` if the connection
    /// broke.
    Reply(usize, u64, Option<Result<Vec<keyspace::Reply>, Error>>),
    /// A client's request times out.
    GiveUp(usize, u64),
    /// A client sends its next request.
    Think(usize),
    /// The task of a shared connection runs.
    Connection(usize),
    /// The proxies, their clients and their links run.
    Proxies,
    /// The next fault.
    Fault,
    /// The end of a fault.
    End(Effect),
    /// All faults are healed.
    Mend,
    Membership(Step),
    /// The next step of an online resharding.
    Reshard,
    /// A leader learns that another timeline (a history that diverged at a restore) has served
    /// higher key versions.
    VersionFloor,
}

#[derive(Debug)]
pub(crate) enum ServerEvent {
    Tick,
    /// A message, and its sender's incarnation.
    Message(Envelope, Incarnation),
    /// A snapshot has arrived in full from server `from`.
    Snapshot {
        from: usize,
        term: Term,
        meta: SnapshotMeta,
        bytes: Arc<Vec<u8>>,
    },
    SnapshotSent {
        to: usize,
        delivered: bool,
    },
    Unreachable(usize),
    /// A peer asks for the server's report.
    Poll {
        from: usize,
        sent_us: u64,
        /// The caller's incarnation, and the recipient's in the caller's roster.
        incarnations: (Option<Incarnation>, Incarnation),
    },
    /// The answer to a poll; `None` if the peer is down.
    Report {
        from: usize,
        sent_us: u64,
        report: Option<Box<(Report, Incarnation)>>,
    },
    /// The stream from a server has ended.
    StreamEnded(usize),
    /// The process is asked to transfer leadership.
    HandOver,
    ChangeMembers(Box<PendingChange>),
    /// The disk's latency has elapsed: it now writes and syncs the queued jobs, and reports the
    /// result.
    Write,
    /// The disk completes a read of evicted entries.
    LogRead(LogRead),
    /// Appends a sync marker to the WAL, unless the process' write count has moved past this value.
    Mark(u64),
    /// The group commit window has closed, so the process runs a turn (one event-loop iteration)
    /// for all events that have arrived.
    Turn,
    /// The background snapshot of this view is written to disk.
    TakeSnapshot(Box<(SnapshotMeta, View)>),
    Request {
        client: usize,
        id: u64,
        request: Request,
    },
    /// A worker thread has finished applying an offloaded entry.
    Work(Box<Work>),
    /// A worker thread has loaded the data again.
    Reload(Box<Reload>),
    /// The script thread has finished a job.
    Scripts(Box<FinishedJob>),
    /// Forwarding frames, with their sender.
    ToLeader(usize, Box<Frame<ToLeader>>),
    ToFollower(usize, Box<Frame<ToFollower>>),
    /// The requests that wait to be merged are due.
    BatchesDue,
    /// The router has output, or a sleep has ended.
    Wake,
    /// The timeout of a blocking command has expired.
    StopWaiting(RequestId),
    /// A client has closed its connection.
    Leave {
        client: usize,
        id: u64,
    },
}

impl ServerEvent {
    /// Returns whether the event carries a timestamp or is assigned one.
    pub(crate) fn needs_time(&self) -> bool {
        match self {
            Self::Message(envelope, _) => matches!(envelope.message, Message::AppendEntries { .. }),
            Self::Request { request, .. } => !request.only_reads(),
            Self::Snapshot { .. } | Self::Poll { .. } | Self::Report { .. } => true,
            Self::ToLeader(..) | Self::Scripts(_) | Self::Wake | Self::ChangeMembers(_) => true,
            Self::BatchesDue => true,
            _ => false,
        }
    }
}

/// The whole state of a run: servers, network, clients, event queue and checkers.
pub(crate) struct World {
    pub(crate) plan: Rc<Plan>,
    pub(crate) now: u64,
    queue: Queue<Event>,
    pub(crate) random: Random,
    pub(crate) network: Network,
    pub(crate) names: Vec<NodeId>,
    pub(crate) servers: Vec<Server>,
    pub(crate) clients: Vec<Client>,
    pub(crate) clients_pause_until: u64,
    /// The time from which clients wait longer for their replies.
    pub(crate) clients_patient_from: u64,
    pub(crate) connections: Connections,
    pub(crate) proxies: Option<Box<Proxies>>,
    pub(crate) history: History,
    pub(crate) checks: Checks,
    pub(crate) watchers: Watchers,
    pub(crate) trace: Trace,
    /// Whether faults may still happen.
    pub(crate) chaos: bool,
    /// How often each fault has happened.
    pub(crate) faults: BTreeMap<Fault, u64>,
    pub(crate) fault_random: Random,
    pub(crate) member_random: Random,
    pub(crate) switch: Switch,
    /// Draws how long offloaded entries and script jobs take.
    pub(crate) work_random: Random,
    /// The lease read counters of the processes that have ended.
    pub(crate) leases: Tally,
    pub(crate) encoder: Encoder,
    pub(crate) archive: Option<Archive>,
    pub(crate) held_frames: HeldFrames,
    pub(crate) held_messages: HeldMessages,
    pub(crate) small_tables: Option<SmallTables>,
    /// The highest index at which each session has proposed an entry: of nodes, and of proxies.
    pub(crate) sessions: [BTreeMap<u64, u64>; 2],
    pub(crate) resharding: Option<Resharding>,
    /// Whether the operator has installed a release without the planted panics.
    pub(crate) is_bug_fixed: bool,
    /// The entry at which a leader is halted, and since when.
    pub(crate) halt_seen: Option<(Index, u64)>,
    pub(crate) cases: Cases,
    pub(crate) coverage: Coverage,
}

/// The statistics of a run that passed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summary {
    pub(crate) digest: (u64, u64),
    pub(crate) simulated: u64,
    pub(crate) operations: usize,
    pub(crate) done: usize,
    pub(crate) faults: BTreeMap<Fault, u64>,
    pub(crate) partial_failure: Option<PartialFailure>,
    /// Why the linearizability check reached no verdict, if it did not.
    pub(crate) undecided: Option<String>,
    pub(crate) cases: Cases,
    pub(crate) leases: Tally,
    pub(crate) work: workers::Tally,
    pub(crate) coverage: Coverage,
}

impl World {
    pub(crate) fn new(plan: Plan, printed: bool) -> Self {
        let names: Vec<NodeId> = (0..plan.nodes).map(Server::name).collect();
        let servers = (0..plan.nodes).map(|at| Server::new(&plan, at)).collect();
        // Each leader rounds log time to a millisecond.
        let late = (!plan.has_wrong_clocks()).then_some(OVERDUE_MAX);
        let mut history = History::new(Clock { early: 10 * MS, late });
        if plan.has_wrong_clocks() {
            history.allow_early_expiry();
        }
        history.steps_max(SEARCH_STEPS_MAX);
        Self {
            now: 0,
            queue: Queue::new(),
            random: Random::for_part(plan.seed, "world"),
            network: Network::new(plan.seed, plan.latency.clone()),
            checks: Checks { members: Members::new(&names, plan.reuses_ids), ..Checks::default() },
            names,
            servers,
            clients: Client::all(&plan),
            connections: Connections::new(&plan),
            proxies: Proxies::draw(&plan),
            history,
            trace: Trace::new(printed),
            chaos: true,
            faults: BTreeMap::new(),
            fault_random: Random::for_part(plan.seed, "faults"),
            member_random: Random::for_part(plan.seed, "members"),
            switch: Switch::default(),
            watchers: Watchers::new(plan.seed),
            work_random: Random::for_part(plan.seed, "work"),
            leases: Tally::default(),
            encoder: Encoder::new(plan.seed, plan.applications),
            archive: Archive::draw(&plan),
            held_frames: HeldFrames::new(plan.seed),
            held_messages: HeldMessages::new(plan.seed),
            small_tables: SmallTables::draw(&plan),
            sessions: Default::default(),
            resharding: Resharding::draw(&plan),
            is_bug_fixed: false,
            halt_seen: None,
            cases: Cases::new(),
            clients_pause_until: 0,
            clients_patient_from: u64::MAX,
            coverage: Coverage::default(),
            plan: Rc::new(plan),
        }
    }

    pub(crate) fn at(&mut self, time: u64, event: Event) {
        self.queue.push(time.max(self.now), event);
    }

    pub(crate) fn after(&mut self, delay: u64, event: Event) {
        self.at(self.now + delay, event);
    }

    /// Runs the whole plan and returns its statistics. Panics if a check fails.
    pub(crate) fn run(mut self) -> Summary {
        crate::panics::leave_server();
        self.start_all();
        if !self.plan.split_faults().0.is_empty() {
            self.skew_clocks();
            self.at(SECOND / 2, Event::Fault);
        }
        if self.plan.has_sites() {
            self.must_switch_sites();
        } else if self.plan.changes_members {
            self.at(SECOND / 2, Event::Membership(Step::Operate));
        }
        self.at(self.plan.chaos, Event::Mend);
        self.run_until(self.plan.chaos.max(self.now));
        self.must_recover();
        self.must_answer_proxies();
        self.network.mend();
        if self.plan.changes_members {
            self.must_settle_members();
        }
        self.must_follow_speed();
        let partial_failure = self.must_serve_through_partial_failure();
        if self.plan.reuses_ids {
            // A spare may have replaced the server that failed.
            self.must_settle_members();
        }
        self.must_stop_imports();
        self.must_agree();
        self.must_expire();
        self.must_archive();
        self.check_pauses();
        self.checks.ttls.check(&self.plan, &self.checks.logs);
        Summary { partial_failure, ..self.finish() }
    }

    fn start_all(&mut self) {
        self.restore_old_cluster();
        for at in 0..self.servers.len() {
            let delay = self.random.below_u64(50 * MS) + self.start_delay();
            self.at(delay, Event::Start(at));
        }
        self.start_resharding();
        for at in 0..self.clients.len() {
            let delay = self.random.below_u64(500 * MS);
            self.at(delay, Event::Think(at));
        }
        self.open_connections();
        self.poll_proxies();
    }

    pub(crate) fn run_until(&mut self, end: u64) {
        while self.run_one(end) {}
    }

    /// Handles the next event. If none is due by `end`, advances to that time and returns false.
    pub(crate) fn run_one(&mut self, end: u64) -> bool {
        let Some((time, event)) = self.queue.pop_until(end) else {
            self.now = end;
            return false;
        };
        self.now = time;
        self.handle(event);
        crate::panics::leave_server();
        true
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Server(at, life, event) => self.server_event(at, life, event),
            Event::Start(at) => self.start(at),
            Event::Reply(client, id, reply) => self.client_hears(client, id, reply),
            Event::GiveUp(client, id) => self.client_gives_up(client, id),
            Event::Think(client) => self.client_thinks(client),
            Event::Connection(index) => self.poll_connection(index),
            Event::Proxies => self.poll_proxies(),
            Event::Fault => self.next_fault(),
            Event::End(effect) => self.end_fault(effect),
            Event::Mend => self.mend(),
            Event::Membership(step) => self.membership_step(step),
            Event::Reshard => self.continue_resharding(),
            Event::VersionFloor => self.report_version_floor(),
        }
    }

    /// Heals all faults, and restarts every stopped server that is not permanently lost.
    fn mend(&mut self) {
        self.trace.note(self.now, &[0xed], || "all faults are healed".into());
        self.chaos = false;
        self.network.mend();
        if self.plan.changes_members {
            self.enlarge_learners();
        }
        for at in 0..self.servers.len() {
            let server = &mut self.servers[at];
            server.mend(self.now);
            if server.process.is_none() && !server.is_lost() && !server.is_starting {
                self.start_after(at, 10 * MS);
            }
        }
        self.keep_leader_deaf();
    }

    /// In runs with `DeafLeader`, keeps dropping all messages to the leader after the other faults
    /// are healed. A healthy majority must be enough to elect a replacement. This is skipped if the
    /// leader cannot be spared, because servers with corrupt disks may still turn out to be lost.
    fn keep_leader_deaf(&mut self) {
        let nodes = self.servers.len();
        let leader = self.servers.iter().position(Server::leads);
        if self.plan.faults.contains(&Fault::DeafLeader)
            && let Some(leader) = leader
            && self.can_spare(leader)
        {
            self.network.cut.extend((0..nodes).map(|from| (from, leader)));
        }
    }

    /// Checks liveness after the faults are healed: every client must complete its writes within a
    /// bounded time.
    pub(crate) fn must_recover(&mut self) {
        for client in &mut self.clients {
            client.owed_writes = 2;
        }
        let mut limit = self.now + 60 * self.plan.election() + 30 * SECOND + self.backlog_time();
        // With a tiny replication window, clients that time out and retry can keep the backlog so
        // long that each of their writes times out. They must then succeed with a longer timeout.
        if self.has_small_window() {
            self.clients_patient_from = limit;
            limit += 60 * SECOND;
        }
        self.run_while(limit, "no progress after all faults were healed", |world| {
            world.clients.iter().any(|client| client.owed_writes > 0)
        });
    }

    /// Pauses the importers, because a running import suspends active expiry.
    fn must_stop_imports(&mut self) {
        for client in &mut self.clients {
            if let Some(Worker::Importer(importer)) = &mut client.worker {
                importer.stop();
            }
        }
        let limit = self.now + 60 * self.plan.election() + 60 * SECOND;
        self.run_while(limit, "an import cannot pause", |world| {
            let mut workers = world.clients.iter().filter_map(|client| client.worker.as_ref());
            workers.any(|worker| matches!(worker, Worker::Importer(it) if !it.has_stopped()))
        });
    }

    /// Runs the simulation while `is_so` holds. Panics with the message `what` if it still holds at
    /// the time `limit`.
    pub(crate) fn run_while(&mut self, limit: u64, what: &str, is_so: impl Fn(&Self) -> bool) {
        while is_so(self) {
            if self.now >= limit {
                panic!("liveness: {what}: {}", self.describe());
            }
            self.run_until(self.now + 50 * MS);
        }
    }

    /// Returns how long an empty server may need to replicate a stored log. The smallest messages
    /// and windows allow one entry per round trip.
    fn catch_up_time(&self) -> u64 {
        let processes = self.servers.iter().filter_map(|server| server.process.as_ref());
        let entries = processes.map(|process| process.replica.applied()).max().unwrap_or(0);
        let entries = entries.saturating_sub(self.plan.log_start().index);
        let per_entry = 2 * (self.plan.latency.end + self.plan.sync.end);
        if self.plan.stored_log.is_some() { entries * per_entry } else { 0 }
    }

    /// Stops the clients, then checks that all servers converge to the same state and that this
    /// state contains every acknowledged write.
    fn must_agree(&mut self) {
        for client in &mut self.clients {
            client.retired = true;
        }
        let limit = self.now + 60 * self.plan.election() + 30 * SECOND + self.catch_up_time();
        self.must_converge(limit, "the servers did not converge");
        let clients = self.clients.len();
        self.clients.push(Client::reader(&self.plan, clients, self.now));
        self.at(self.now, Event::Think(clients));
        let limit = limit + 30 * SECOND;
        self.run_while(limit, "the last reads are not answered", |world| {
            !world.clients[clients].has_read_all()
        });
        // A request whose client has timed out may have reached its server only now.
        let limit = limit + 30 * SECOND;
        self.run_while(limit, "a request is never answered", |world| {
            world.checks.replies.has_open()
        });
        // A key may have expired meanwhile, which appends another log entry.
        let limit = limit + 30 * SECOND;
        self.must_converge(limit, "the servers have diverged");
        for at in 0..self.servers.len() {
            self.compare(at);
        }
        for (at, name) in self.names.iter().enumerate() {
            if let Some(process) = &self.servers[at].process {
                self.checks.logs.ends(*name, process.replica.applied());
                self.check_logged_vote(at);
            }
        }
        for (key, value) in self.clients[clients].counters() {
            self.checks.counters.ends(key, value);
        }
        self.check_work();
    }

    /// Waits until all members agree. A spare may still replace a wiped server: the leader drops
    /// that server's messages until a poll has given it its incarnation.
    fn must_converge(&mut self, limit: u64, what: &str) {
        let has_replaced = |world: &Self| world.plan.reuses_ids && world.has_removed_server();
        while !self.agree() {
            self.run_while(limit, what, |world| !world.agree() && !has_replaced(world));
            if has_replaced(self) {
                self.must_settle_members();
            }
        }
    }

    /// Checks that keys with a TTL are deleted in time even though no client sends requests.
    fn must_expire(&mut self) {
        let limit = self.now + 60 * self.plan.election() + TTL_MAX;
        self.run_while(limit, "a key outlived its TTL", |world| {
            let views = world.servers.iter().filter_map(|server| server.process.as_ref());
            views.map(|process| process.replica.view()).any(|view| view.expiring() > 0)
        });
    }

    /// Returns whether no client is waiting, and all servers that are not lost have applied the
    /// same log to its end.
    fn agree(&self) -> bool {
        let mut processes = self.servers.iter().filter_map(|server| server.process.as_ref());
        let blocked = processes.any(Process::has_blocked);
        let waiting = blocked || self.clients.iter().any(Client::is_waiting);
        let statuses: Vec<_> = self
            .servers
            .iter()
            .filter(|server| !server.is_lost())
            .map(|server| server.process.as_ref().map(|process| process.replica.status()))
            .collect();
        let Some(Some(first)) = statuses.first() else { return false };
        let same = |status: &Option<raftkv_raft::Status>| {
            status
                .as_ref()
                .filter(|status| !status.recovering)
                .is_some_and(|status| status.applied == first.applied && status.last == first.last)
        };
        !waiting && first.applied == first.last.index && statuses.iter().all(same)
    }

    fn finish(mut self) -> Summary {
        for process in self.servers.iter().filter_map(|server| server.process.as_ref()) {
            self.leases.add(process.replica.lease_reads());
        }
        let undecided = match self.history.check() {
            Ok(_) => None,
            Err(raftkv_test_support::linearizability::Failure::Violation(violation)) => {
                panic!("linearizability: {violation}")
            }
            Err(undecided) => Some(undecided.to_string()),
        };
        let mut work = workers::Tally::default();
        self.clients.iter().filter_map(|client| client.worker.as_ref()).for_each(|worker| {
            work.add(worker.tally());
        });
        let asked: usize = self.clients.iter().map(|client| client.asked).sum();
        Summary {
            digest: self.trace.digest(),
            simulated: self.now,
            operations: self.history.len() + asked,
            done: self.clients.iter().map(|client| client.done).sum(),
            faults: self.faults,
            partial_failure: None,
            undecided,
            cases: self.cases,
            leases: self.leases,
            work,
            coverage: self.coverage,
        }
    }

    /// Describes each server's Raft state and the configuration, for the report of a liveness
    /// failure.
    pub(crate) fn describe(&self) -> String {
        let server = |(at, server): (usize, &Server)| match &server.process {
            None if server.is_lost() => format!("{}: lost", self.names[at]),
            None => format!("{}: down", self.names[at]),
            Some(process) => {
                let status = process.replica.status();
                format!(
                    "{}: {:?} term {} leader {:?} commit {} last {}{}",
                    self.names[at],
                    status.role,
                    status.term,
                    status.leader,
                    status.commit,
                    status.last,
                    if status.recovering { " recovering" } else { "" }
                )
            }
        };
        let servers: Vec<_> = self.servers.iter().enumerate().map(server).collect();
        format!("{}; {:?}", servers.join("; "), self.configuration())
    }
}
