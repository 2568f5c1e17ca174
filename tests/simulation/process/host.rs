//! A simulated process as the host of the node's request path, and the clients of that path.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use raftkv_raft::Role;
use raftkv_replica::requests::{
    Arrival, BatchId, Capacity, Client, Event, Host, Request, Requests,
};
use raftkv_replica::router::Output;
use raftkv_replica::{Outcome, Replica, RequestId};
use raftkv_storage::keyspace::command::Position;
use raftkv_storage::outcome::Unavailable;

use super::departures::ALL_REQUESTS;
use super::forwarding::Routed;
use super::serving::Submitted;
use crate::mechanisms::Case;
use crate::world::World;

/// A client, and its number for a request.
pub(super) type CallerId = (usize, u64);

/// What the connections of a process share with the request path.
#[derive(Debug, Default)]
pub(super) struct Sockets {
    /// The clients that the process knows to have left.
    pub(super) left: RefCell<BTreeSet<CallerId>>,
    placed: RefCell<Vec<(CallerId, Position)>>,
}

/// The client of one request.
#[derive(Debug)]
pub(super) struct Caller {
    pub(super) id: CallerId,
    /// The number that the request got on arrival, which is also the ticket of a blocking command.
    pub(super) key: RequestId,
    pub(super) is_batched_write: bool,
    /// Whether the client of a blocking command has disconnected.
    pub(super) is_closed: Cell<bool>,
    pub(super) routed: Option<Routed>,
    pub(super) sockets: Rc<Sockets>,
}

impl Client for Caller {
    type Time = Duration;

    fn is_withdrawn(&self) -> bool {
        let left = self.sockets.left.borrow();
        self.is_batched_write
            && (left.contains(&self.id) || left.contains(&(self.id.0, ALL_REQUESTS)))
    }

    fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    fn place(&self, position: Position, _: Duration) {
        self.sockets.placed.borrow_mut().push((self.id, position));
    }

    fn notify_blocked(&mut self) {}
}

/// An output of the request path, which the world performs once the path has returned.
pub(super) enum Effect {
    Reply(Box<Request<Caller>>, Outcome),
    Release(BatchId),
    Enqueue(Arrival<Caller>),
    Send(Output),
    Submitted(RequestId, Submitted),
    Postponed,
    Refused(Unavailable),
}

pub(super) struct ProcessHost<'a> {
    replica: &'a mut Replica,
    now: Duration,
    disk: Capacity,
    /// Without a limit on the backlog, no write waits for the disk.
    has_backlog_limit: bool,
    effects: &'a mut VecDeque<Effect>,
}

impl Host<Caller> for ProcessHost<'_> {
    fn now(&self) -> Duration {
        self.now
    }

    fn replica(&mut self) -> &mut Replica {
        self.replica
    }

    fn disk_capacity(&self) -> Capacity {
        self.disk
    }

    fn capacity(&self) -> Capacity {
        match self.replica.raft().role() {
            Role::Leader if !self.has_backlog_limit => self.disk,
            _ => Capacity::of(self.replica, || self.disk),
        }
    }

    fn is_snapshot_overdue(&self) -> bool {
        false
    }

    fn reply(&mut self, request: Box<Request<Caller>>, outcome: Outcome) {
        self.release(request.batch);
        self.effects.push_back(Effect::Reply(request, outcome));
    }

    fn release(&mut self, batch: Option<BatchId>) {
        self.effects.extend(batch.map(Effect::Release));
    }

    fn enqueue(&mut self, arrival: Arrival<Caller>) {
        self.effects.push_back(Effect::Enqueue(arrival));
    }

    fn send(&mut self, output: Output) {
        self.effects.push_back(Effect::Send(output));
    }

    fn observe(&mut self, event: Event<'_, Caller>) {
        self.effects.push_back(match event {
            Event::Submitted(id, request) => Effect::Submitted(id, Submitted::of(request)),
            Event::Postponed(_) => Effect::Postponed,
            Event::Refused(reason) => Effect::Refused(reason),
            Event::FollowUp | Event::AwaitsMemory | Event::LongPause(_) => return,
        });
    }
}

impl World {
    pub(super) fn uptime(&self, at: usize) -> Duration {
        Duration::from_micros(self.servers[at].clock.monotonic_us(self.now))
    }

    /// Calls the request path of a process, and performs its output.
    pub(super) fn run_requests(
        &mut self,
        at: usize,
        call: impl FnOnce(&mut Requests<Caller>, &mut ProcessHost<'_>),
    ) {
        self.call_requests(at, call);
        self.perform_requests(at);
    }

    /// Calls the request path of a process. [`World::perform_requests`] must follow.
    pub(super) fn call_requests(
        &mut self,
        at: usize,
        call: impl FnOnce(&mut Requests<Caller>, &mut ProcessHost<'_>),
    ) {
        let now = self.uptime(at);
        let Some(process) = &mut self.servers[at].process else { return };
        let (disk, has_backlog_limit) = (process.disk_capacity(), process.throttle.is_some());
        let (replica, effects) = (&mut process.replica, &mut process.effects);
        let mut host = ProcessHost { replica, now, disk, has_backlog_limit, effects };
        call(&mut process.requests, &mut host);
        for (caller, position) in process.sockets.placed.take() {
            self.connections.place(caller, Some(position));
        }
    }

    pub(super) fn perform_requests(&mut self, at: usize) {
        while let Some(process) = &mut self.servers[at].process
            && let Some(effect) = process.effects.pop_front()
        {
            match effect {
                Effect::Reply(request, outcome) => self.answer_clients(at, request, outcome),
                Effect::Release(batch) => self.release_batch(at, batch),
                Effect::Enqueue(arrival) => self.enqueue(at, arrival),
                Effect::Send(output) => self.send_frame(at, output),
                Effect::Submitted(id, submitted) => {
                    process.note_work();
                    self.note_submitted(at, id, submitted);
                }
                Effect::Postponed => self.count(Case::PostponedWrite),
                Effect::Refused(reason) => {
                    process.note_work();
                    self.check_refusal(at, reason);
                }
            }
        }
    }
}
