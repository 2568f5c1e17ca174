//! Simulated server process: an event loop around a `Replica`, with the same order of steps as the
//! real node. A *turn* is one iteration of that loop.

mod admission;
pub(crate) mod departures;
mod disk;
mod forwarding;
mod host;
mod idle;
mod merging;
mod probe;
mod reports;
mod scripts;
mod serving;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use raftkv_raft::{Envelope, Message, Role, Write};
use raftkv_replica::limits::Limits;
use raftkv_replica::persist::{Job, Queue, Writer};
use raftkv_replica::requests::{GroupCommit, Requests};
use raftkv_replica::router::Router;
use raftkv_replica::{Effects, Input, Replica, RequestId, ScriptWork};
use raftkv_storage::fs::Place;
use raftkv_storage::keyspace::defragment::{self, Cursor};
use raftkv_storage::keyspace::memory::WorkingMemory;
use raftkv_storage::keyspace::pubsub::Messages;
use raftkv_storage::members::Incarnation;
use raftkv_storage::outcome::Error;
use raftkv_storage::snapshot::Received;
use raftkv_storage::types::{ClusterId, Index, NodeId, SnapshotMeta, Term};
use raftkv_storage::wal::Reader;

use crate::archive::Uploader;
use crate::check::states::States;
use crate::check::watchers::NodeFeed;
use crate::leases::check_lease_reads;
use crate::mechanisms::Case;
use crate::membership::PendingChange;
use crate::network::is_dialed;
use crate::plan::{MS, SECOND};
use crate::workers::pubsub::{Everything, Subscriber};
use crate::world::{Event, ServerEvent, World};
use forwarding::Forwarding;
use host::{Caller, Effect, Sockets};
pub(crate) use probe::Probe;
pub(crate) use scripts::FinishedJob;
use serving::Submitted;

/// A disk whose write takes longer than this is hung.
pub(crate) const HUNG: u64 = 3 * SECOND;

/// A running process.
pub(crate) struct Process {
    pub(crate) replica: Replica,
    reports: reports::Reports,
    requests: Requests<Caller>,
    /// The output of `requests` that has not been performed.
    effects: VecDeque<Effect>,
    sockets: Rc<Sockets>,
    forwarding: Option<Forwarding>,
    idle: Option<idle::Idle>,
    merging: merging::Merging,
    departures: departures::Departures,
    throttle: Option<admission::Throttle>,
    subscriber: Option<Subscriber>,
    feed: NodeFeed,
    writer: Writer,
    pub(crate) reader: Reader,
    pub(crate) uploader: Uploader,
    pub(crate) queue: Queue,
    /// Jobs that came while the disk was busy.
    pub(crate) jobs: Vec<Job>,
    /// Whether one of those jobs writes to the log. Only such jobs are delayed by slow syncs.
    needs_sync: bool,
    is_writing: bool,
    writing_since: u64,
    writes: u64,
    /// Whether a `Turn` event is already scheduled.
    is_gathering: bool,
    /// The newest snapshot.
    pub(crate) snapshot: Option<(Place, SnapshotMeta)>,
    pub(crate) is_taking_snapshot: bool,
    /// Every node defragments all the time, one step per tick.
    defragmented: Cursor,
    pub(crate) incoming: Option<Received>,
    pub(crate) sending: BTreeSet<usize>,
    /// The batches and the blocking commands that the replica has.
    waiting: BTreeMap<RequestId, Submitted>,
    blocked: BTreeMap<RequestId, Submitted>,
    pub(crate) changes: BTreeMap<RequestId, PendingChange>,
    is_full: bool,
    identity: Option<ClusterId>,
    /// The state that was last passed to the checkers.
    shown: Option<Stand>,
}

/// A server's state: its term if it is the leader, its term, its commit index and its applied
/// index.
type Stand = (Option<Term>, Term, Index, Index);

impl Process {
    pub(crate) fn new(
        replica: Replica,
        feed: NodeFeed,
        writer: Writer,
        reader: Reader,
        snapshot: Option<(Place, SnapshotMeta)>,
    ) -> Self {
        Self {
            // `World::begin` replaces it.
            requests: new_requests(
                Router::new(0, &replica, Limits::default()),
                false,
                Duration::ZERO,
            ),
            effects: VecDeque::new(),
            sockets: Rc::default(),
            replica,
            reports: reports::Reports::default(),
            forwarding: None,
            idle: None,
            merging: merging::Merging::default(),
            departures: departures::Departures::default(),
            throttle: None,
            subscriber: None,
            feed,
            writer,
            reader,
            uploader: Uploader::default(),
            queue: Queue::default(),
            jobs: Vec::new(),
            needs_sync: false,
            is_writing: false,
            writing_since: 0,
            writes: 0,
            is_gathering: false,
            snapshot,
            is_taking_snapshot: false,
            defragmented: Cursor::default(),
            incoming: None,
            sending: BTreeSet::new(),
            waiting: BTreeMap::new(),
            blocked: BTreeMap::new(),
            changes: BTreeMap::new(),
            is_full: false,
            identity: None,
            shown: None,
        }
    }

    /// Returns whether the disk has a write whose completion it has not reported yet.
    pub(crate) fn is_writing(&self) -> bool {
        self.queue.is_waiting()
    }

    fn is_hung(&self, now: u64) -> bool {
        self.is_writing && !self.is_full && now - self.writing_since > HUNG
    }
}

/// Returns a request path whose requests never wait for working memory.
fn new_requests(router: Router, forwards: bool, now: Duration) -> Requests<Caller> {
    Requests::new(router, forwards, Arc::new(WorkingMemory::new(1 << 40)), now)
}

impl World {
    /// Sets up a process that has just started, starts its timers, and runs its first turn.
    pub(crate) fn begin(&mut self, at: usize) {
        let (mechanisms, uptime, limits) = (self.plan.mechanisms, self.uptime(at), self.limits());
        if let Some(process) = &mut self.servers[at].process {
            process.idle = mechanisms.idle_mode.then(|| idle::Idle::new(self.now));
            process.throttle =
                mechanisms.backlog_bytes.map(|bytes| admission::Throttle::new(bytes, uptime));
            process.merging.group_commit =
                mechanisms.group_commit.then(|| GroupCommit::new(uptime));
            process.requests =
                new_requests(Router::new(0, &process.replica, limits), false, uptime);
        }
        if let Some(applications) = self.plan.applications
            && let Some(process) = &mut self.servers[at].process
        {
            let (session, is_listening) = (self.random.next(), self.random.one_in(2));
            if applications.forwards {
                let mut router = Router::new(session, &process.replica, limits);
                router.set_listening(is_listening);
                if mechanisms.clients_leave {
                    // Every other process has a Sentinel port.
                    router.hold_after_leading(session % 2 * 500);
                }
                process.requests = new_requests(router, true, uptime);
                process.forwarding = Some(Forwarding::default());
            }
            process.replica.set_script_thread_idle(true);
            if is_listening {
                process.replica.set_audience(Arc::new(Everything));
                process.subscriber = Some(Subscriber::new(&process.replica.view()));
            }
        }
        let delay = self.random.below_u64(self.plan.tick);
        self.notify(at, delay, ServerEvent::Tick);
        self.notify(at, self.plan.quiet, ServerEvent::Mark(0));
        self.turn(at);
    }

    /// Schedules an event for the server's current process.
    pub(crate) fn notify(&mut self, at: usize, delay: u64, event: ServerEvent) {
        let life = self.servers[at].life;
        self.after(delay, Event::Server(at, life, event));
    }

    pub(crate) fn server_event(&mut self, at: usize, life: u32, event: ServerEvent) {
        let server = &mut self.servers[at];
        if server.life != life || server.process.is_none() {
            return self.lost_event(at, event);
        }
        // The events of a paused or busy process are deferred until it resumes.
        let ready = server.paused_until.max(server.busy_until);
        if self.now < ready {
            // Order the deferred events so that a pending turn includes those that arrived during
            // the pause. Polls, reports and, with `reads_peers_late`, Raft messages come after it.
            let behind = match event {
                ServerEvent::Turn => 1,
                ServerEvent::Message(..) if server.reads_peers_late => 2,
                ServerEvent::Poll { .. } | ServerEvent::Report { .. } => 2,
                _ => 0,
            };
            return self.at(ready + behind, Event::Server(at, life, event));
        }
        let is_step = matches!(event, ServerEvent::Message(..) | ServerEvent::Write);
        if is_step && self.crash_in_bootstrap(at) {
            return;
        }
        self.enter_server(at);
        if self.plan.mechanisms.idle_mode {
            self.handle_event_in_idle_mode(at, event);
        } else {
            self.handle_event(at, event);
        }
    }

    fn handle_event(&mut self, at: usize, event: ServerEvent) {
        let server = &mut self.servers[at];
        server.busy_until = self.now + server.event_cost;
        server.probe.busy_us += server.event_cost;
        let wall_ms = server.clock.now_ms(self.now);
        let Some(process) = &mut server.process else { return };
        // Reads that join a pending turn use the time at its start, as in the real loop.
        if !process.is_gathering || event.needs_time() || process.requests.has_waiting() {
            process.replica.handle(Input::Clocks(wall_ms, server.clock.monotonic_us(self.now)));
        }
        match self.route_event(at, event) {
            Some(event) => self.dispatch_event(at, event),
            None => self.turn_soon(at),
        }
    }

    fn dispatch_event(&mut self, at: usize, event: ServerEvent) {
        let server = &mut self.servers[at];
        let Some(process) = &mut server.process else { return };
        match event {
            ServerEvent::Tick => self.tick(at),
            ServerEvent::Message(envelope, sender) => self.receive(at, envelope, sender),
            ServerEvent::Snapshot { from, term, meta, bytes } => {
                let was_halted = process.replica.halted_at().is_some();
                if self.receive_snapshot(at, from, term, meta, &bytes) {
                    self.turn(at);
                    self.note_snapshot(at, was_halted);
                }
                return;
            }
            ServerEvent::SnapshotSent { to, delivered } => {
                process.sending.remove(&to);
                process.replica.handle(Input::SnapshotSent(self.names[to], delivered));
            }
            ServerEvent::Unreachable(peer) => {
                process.replica.handle(Input::Unreachable(self.names[peer]))
            }
            ServerEvent::StreamEnded(peer) => {
                process.replica.handle(Input::StreamEnded(self.names[peer]));
            }
            ServerEvent::Poll { from, sent_us, incarnations } => {
                return self.answer_poll(at, from, sent_us, incarnations);
            }
            ServerEvent::Report { from, sent_us, report } => {
                self.end_poll(at, from, sent_us, report.map(|report| *report));
            }
            ServerEvent::HandOver => drop(process.replica.transfer_leadership()),
            ServerEvent::ChangeMembers(change) => self.submit_change(at, *change),
            ServerEvent::Write => {
                if !self.write(at) {
                    return;
                }
            }
            ServerEvent::LogRead(read) => return self.read_log(at, read),
            ServerEvent::Mark(writes) => {
                if process.writes == writes && !process.is_writing {
                    let marked = process.writer.mark();
                    if let Err(error) = marked {
                        return self.disk_failed(at, &error.to_string());
                    }
                }
            }
            ServerEvent::Turn => {
                process.is_gathering = false;
                return self.turn(at);
            }
            ServerEvent::TakeSnapshot(taken) => {
                let (meta, view) = *taken;
                if !self.take_snapshot(at, &meta, view) {
                    return;
                }
            }
            ServerEvent::Work(work) => process.replica.handle(Input::Applied(Box::new(work.run()))),
            ServerEvent::Reload(job) => {
                if !self.reload(at, *job) {
                    return;
                }
            }
            ServerEvent::Request { client, id, request } => self.request(at, client, id, &request),
            ServerEvent::BatchesDue => self.submit_queued_batches(at),
            ServerEvent::StopWaiting(request) => self.stop_waiting(at, request),
            ServerEvent::Leave { client, id } => self.unblock(at, (client, id)),
            ServerEvent::Scripts(job) => self.finish_scripts(at, *job),
            ServerEvent::ToLeader(..) | ServerEvent::ToFollower(..) | ServerEvent::Wake => {}
        }
        self.turn_soon(at);
    }

    fn receive(&mut self, at: usize, envelope: Envelope, sender: Incarnation) {
        let server = &mut self.servers[at];
        let Some(process) = &mut server.process else { return };
        // Only runs that reuse ids filter messages by incarnation. The others show that Raft is
        // safe without the filter.
        if self.plan.reuses_ids && !process.replica.admits(&envelope, sender) {
            return;
        }
        self.trace.note(self.now, &[4, at as u64, envelope.term], || show(&envelope));
        if let Some(backup) = &mut server.backup {
            backup.observe(&envelope);
        }
        process.replica.handle(Input::Message(envelope));
    }

    /// Runs a turn now, or schedules one for the end of the group commit window.
    pub(crate) fn turn_soon(&mut self, at: usize) {
        self.drain_router(at);
        if self.plan.gather == 0 {
            return self.turn(at);
        }
        let Some(process) = &mut self.servers[at].process else { return };
        if !std::mem::replace(&mut process.is_gathering, true) {
            self.notify(at, self.plan.gather, ServerEvent::Turn);
            self.may_stand_still(at);
        }
    }

    /// Handles an event whose process has ended. A client sees that its connection is refused.
    fn lost_event(&mut self, at: usize, event: ServerEvent) {
        if let ServerEvent::Request { client, id, .. } = event {
            self.reply(at, client, id, Some(Err(Error::NoLeader)));
        } else if let ServerEvent::Poll { from, sent_us, .. } = event {
            self.transmit(at, from, ServerEvent::Report { from: at, sent_us, report: None });
        } else if let ServerEvent::ToLeader(from, _) = event {
            self.transmit(at, from, ServerEvent::Unreachable(at));
        }
    }

    fn tick_period(&self, at: usize) -> u64 {
        self.plan.tick * 1000 / self.servers[at].clock.rate.max(50)
    }

    fn tick(&mut self, at: usize) {
        self.notify(at, self.tick_period(at), ServerEvent::Tick);
        self.tick_replica(at, true);
        self.tick_background(at);
    }

    fn tick_replica(&mut self, at: usize, with_housekeeping: bool) {
        self.tick_requests(at);
        let Some(process) = &mut self.servers[at].process else { return };
        if with_housekeeping {
            process.replica.handle(Input::Tick(process.is_hung(self.now)));
        } else {
            process.replica.handle(Input::SteadyTick);
            self.count(Case::SteadyTick);
        }
    }

    /// Runs the periodic work outside the replica.
    fn tick_background(&mut self, at: usize) {
        self.add_sessions(at, false);
        self.flood_proxy_sessions(at, None);
        let limit = if self.servers[at].eager_snapshots { 1 } else { self.plan.snapshot_bytes };
        let Some(process) = &mut self.servers[at].process else { return };
        let progress = process.replica.defragment(&mut process.defragmented, 1);
        if progress == defragment::Progress::Finished {
            process.defragmented = Cursor::default();
        }
        let raft = process.replica.raft();
        let due = raft.bytes_since_snapshot() >= limit || process.replica.wants_snapshot();
        let due = due && process.replica.can_snapshot();
        let snapshot = (due && !process.is_taking_snapshot).then(|| {
            process.is_taking_snapshot = true;
            Box::new(process.replica.snapshot())
        });
        self.tick_archive(at);
        self.compact_stored_log(at);
        self.tick_reports(at);
        self.tick_probe(at);
        self.perform_requests(at);
        if let Some(snapshot) = snapshot {
            self.compare(at);
            let delay = self.random.within(&self.plan.sync.clone()) * 4;
            self.notify(at, delay, ServerEvent::TakeSnapshot(snapshot));
        }
        self.tend_halted_leader(at);
    }

    /// Runs one event-loop iteration of the replica, and performs its effects.
    pub(crate) fn turn(&mut self, at: usize) {
        self.enter_server(at);
        self.retry_postponed(at);
        let read_us = self.time_after_reads(at);
        let Some(process) = &mut self.servers[at].process else { return };
        let applied = process.replica.applied();
        let lease_reads = process.replica.lease_reads().answered;
        let effects = process.replica.iterate(|| read_us);
        check_lease_reads(&process.replica, lease_reads, read_us);
        self.checks.highest_applied = self.checks.highest_applied.max(process.replica.applied());
        let Effects { messages, write, messages_after_sync, published, script_job, .. } = effects;
        if self.plan.panics.is_some() {
            self.checks.dropped_effects.observe(&write.entries);
        }
        if let Some(view) = effects.digest_job {
            process.reports.digest = Some(view);
        }
        self.watchers.end_turn(&mut process.feed, &mut process.replica, &mut self.coverage);
        self.check_turn(at, &write);
        let has_sent_heartbeat =
            messages.iter().any(|it| matches!(it.message, Message::Heartbeat { .. }));
        let Some(process) = &mut self.servers[at].process else { return };
        let installs = write.snapshot.is_some();
        let received = process.incoming.take().filter(|_| installs);
        process.needs_sync |= !write.is_empty();
        if self.plan.stored_log.is_some() {
            process.queue.set_committed(applied);
        }
        let (job, free) = process.queue.write(write, received, messages_after_sync);
        process.jobs.extend(job);
        let mut ended = effects.outcomes;
        for it in effects.offloaded_reads {
            ended.push((it.request, Ok(it.view.read(&it.reads, it.clock_ms))));
        }
        if let Some(work) = effects.offloaded_entry {
            let delay = self.work_random.within(&self.plan.work.clone());
            self.notify(at, delay, ServerEvent::Work(work));
        }
        effects.reload_job.into_iter().for_each(|job| self.start_reload(at, job));
        self.start_log_reads(at, effects.log_reads);
        self.servers[at].note_recovery();
        if installs {
            self.compare(at);
        }
        for envelope in messages {
            // A vote or acknowledgement that is wrongly sent before the sync is checked too.
            self.checks.votes.promises(&envelope);
            self.send(at, envelope);
        }
        self.release(at, free);
        self.run_requests(at, |requests, _| {
            effects.positions.iter().for_each(|(id, position)| requests.place(*id, *position));
        });
        for (request, outcome) in ended {
            self.answer(at, request, outcome);
        }
        self.look_at_waiting(at, &effects.blocked);
        self.note_cluster(at);
        self.write_soon(at);
        if self.plan.applications.is_some() {
            self.end_application_turn(at, published, script_job);
        }
        self.plan_sleep(at, has_sent_heartbeat);
    }

    /// Shows the checkers the log write of a turn, and the state after it.
    fn check_turn(&mut self, at: usize, write: &Write) {
        let (name, Some(process)) = (self.names[at], &self.servers[at].process) else { return };
        let raft = process.replica.raft();
        let leads = (raft.role() == Role::Leader).then(|| raft.term());
        if leads.is_some()
            && !write.is_empty()
            && self.names.len() > 1
            && !process.reports.is_clock_confirmed
        {
            self.history.allow_early_expiry();
        }
        if !write.is_empty() {
            self.checks.logs.writes(name, write, leads);
            self.resharding.iter_mut().for_each(|it| it.note_entries(&write.entries));
        }
        for entry in write.entries.iter().filter(|entry| leads == Some(entry.id.term)) {
            self.check_proposal(name, entry);
            self.note_serving_pipeline(entry);
            self.note_session(entry);
            if let Some(replica) = self.servers[at].replica() {
                self.checks.ttls.proposes(replica, entry, self.now);
            }
        }
        // Votes and acknowledgements were counted before this turn appended any configuration.
        self.observe(at);
        if !write.is_empty() {
            self.check_members(at, write);
        }
    }

    /// Delivers pub/sub messages, and drives the script thread and the router.
    fn end_application_turn(
        &mut self,
        at: usize,
        messages: Messages,
        job: Option<Box<ScriptWork>>,
    ) {
        let Some(Process { replica, subscriber, .. }) = &mut self.servers[at].process else {
            return;
        };
        if let Some(subscriber) = subscriber {
            self.coverage.messages += messages.list.len() as u64;
            subscriber.receive(messages, replica);
        }
        if let Some(job) = job {
            self.start_scripts(at, *job);
        }
        self.advance_router(at);
    }

    /// Passes a server's role, term, commit index and applied index to the checkers, if they
    /// changed.
    fn observe(&mut self, at: usize) {
        let name = self.names[at];
        let Some(process) = &mut self.servers[at].process else { return };
        let raft = process.replica.raft();
        let (role, term, commit, applied) =
            (raft.role(), raft.term(), raft.committed(), process.replica.applied());
        let leads = (role == Role::Leader).then_some(term);
        if process.shown.replace((leads, term, commit, applied))
            == Some((leads, term, commit, applied))
        {
            return;
        }
        let known = self.checks.logs.commit(name);
        let configuration = self.checks.members.in_force(name);
        let (changed, _) = self.checks.members.committed(&self.checks.logs);
        if commit > self.checks.logs.committed() {
            let servers = self.names.iter().zip(&self.servers);
            let durable: Vec<_> = servers.map(|(name, at)| (*name, at.durable())).collect();
            self.checks.logs.is_on_disks(name, commit, &durable, configuration);
        }
        self.checks.logs.commits(name, commit, leads);
        if let Some(term) = leads {
            self.checks.elections.leads(name, term, &self.checks.votes, configuration);
            self.check_leases(at, term);
            self.release_held_messages(name, term);
        }
        if changed != self.checks.members.committed(&self.checks.logs).0 {
            self.aim_fault(at);
        }
        self.checks.logs.leads(name, leads);
        self.checks.progress.is_at(name, term, commit, applied);
        self.compare_with_tip(at);
        if known != commit {
            self.trace.note(self.now, &[5, at as u64, commit], || {
                format!("{name} {role:?} {term} commits {commit}")
            });
            if States::looks_at(applied) {
                self.compare(at);
            }
        }
    }

    /// Compares a server's state with that of others at the same index.
    pub(crate) fn compare(&mut self, at: usize) {
        let process = self.servers[at].process.as_ref();
        let Some(process) = process.filter(|it| it.replica.can_snapshot()) else { return };
        let (meta, view) = process.replica.snapshot();
        let digest = view.digest();
        self.checks.states.has(self.names[at], meta.last.index, digest);
        let members = (&meta.configuration, &*process.replica.keyspace().cluster().roster);
        self.checks.members.check_applied(
            self.names[at],
            meta.last.index,
            members,
            &self.checks.logs,
        );
        self.trace.note(self.now, &[11, at as u64, digest as u64], || {
            format!("{} has the digest {digest:x} at {}", self.names[at], meta.last)
        });
    }

    /// Sends the messages that were waiting for a sync. A message to the server itself is its own
    /// vote.
    fn release(&mut self, at: usize, promises: Vec<Envelope>) {
        for envelope in promises {
            self.checks.votes.promises(&envelope);
            if envelope.to == self.names[at] {
                if let Some(process) = &mut self.servers[at].process {
                    process.replica.handle(Input::Message(envelope));
                }
            } else {
                self.send(at, envelope);
            }
        }
    }

    fn send(&mut self, at: usize, envelope: Envelope) {
        let to = self.position(envelope.to);
        if self.intercept_switch(at, to, &envelope.message) {
            return;
        }
        if let Message::InstallSnapshot { .. } = envelope.message {
            return self.send_snapshot(at, to, envelope.term);
        }
        if let Message::HeartbeatResponse { pledge_us: grant_us @ 1.., .. } = envelope.message {
            self.servers[at].granted_until = self.now + grant_us;
        }
        if is_dialed(&envelope.message) && self.network.no_dial.contains(&(at, to)) {
            return;
        }
        let sender = self.servers[at].node.incarnation;
        if let Some((to, old, sender)) = self.network.replay(to, &envelope, sender) {
            self.notify(to, MS, ServerEvent::Message(old, sender));
        }
        if self.hold_message(&envelope, sender) {
            return;
        }
        self.copy_to_remnant(at, &envelope, sender);
        for time in self.network.route(self.now, (at, to)) {
            let life = self.servers[to].life;
            let event = ServerEvent::Message(envelope.clone(), sender);
            self.at(time, Event::Server(to, life, event));
        }
    }

    pub(crate) fn position(&self, name: NodeId) -> usize {
        self.names.iter().position(|known| *known == name).expect("a member")
    }
}

fn show(envelope: &Envelope) -> String {
    let Envelope { from, to, term, message } = envelope;
    match message {
        Message::AppendEntries { prev, entries, commit } => {
            let count = entries.len();
            format!("{from}→{to} @{term} AppendEntries prev={prev} +{count} commit={commit}")
        }
        message => format!("{from}→{to} @{term} {message:?}"),
    }
}
