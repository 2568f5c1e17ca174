//! What the frontends hold of a node: a queue into its loop, and what is known of the cluster.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use raftkv_frontends::{
    AdminAction, Cluster, Error, Followers, Health, Kv, Observer, Pending, Role, Status,
    Unavailable,
};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::waits::Call;
use raftkv_storage::types::NodeId;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::transport::Endpoint;

use super::clock;
use super::driver::{REQUEST_DEADLINE, Spread};
use super::settings::forward_maxmemory;
use crate::limits::Limits;
use crate::raft::Ready;
use crate::replica::{Outcome, Replica, Turn};

/// Requests that wait for the loop's next turn. A connection has one under way at a time, and waits
/// when the queue is full.
const REQUESTS_MAX: usize = 16 << 10;

/// Returns what is answered when an outcome takes longer than [`REQUEST_DEADLINE`]. A read waits no
/// longer for a node that leads than it does so: this one is behind.
pub(super) fn late(is_write: bool, leads: bool) -> Error {
    match (is_write, leads) {
        (true, _) => Error::Unknown,
        (false, true) => Error::Unavailable(Unavailable::Busy),
        (false, false) => Error::NoLeader,
    }
}

/// What a frontend asks of the loop.
#[derive(Debug)]
pub(crate) enum Request {
    /// Carry out a batch.
    Execute {
        batch: Batch,
        /// The task that asks; see [`caller`].
        caller: u64,
        reply: oneshot::Sender<Outcome>,
        /// The batch's share of the bytes under way, held until it is answered.
        share: OwnedSemaphorePermit,
    },
    /// Carry out a command that waits.
    Wait {
        ticket: Ticket,
        call: Call,
        caller: u64,
        origin: u64,
        /// Told when there is nothing, and the command begins to wait.
        begun: oneshot::Sender<()>,
        reply: oneshot::Sender<Outcome>,
    },
    /// A client no longer waits for more than what is under way.
    Leave { ticket: Ticket },
    /// Return the figures of this moment.
    Status { digest: bool, reply: oneshot::Sender<Status> },
    /// Return the node's health.
    Health { reply: oneshot::Sender<Option<Health>> },
    /// Carry out an operator's request.
    Administer { action: AdminAction, reply: oneshot::Sender<Outcome> },
    /// Hand leadership over, and say when that has come to an end.
    HandOver { done: oneshot::Sender<()> },
    /// Tell from now on how far the followers are.
    Follow { reply: oneshot::Sender<Followers> },
}

/// Returns which task this is: the one that serves a client's connection, whatever its protocol.
/// Zero outside of a task. After it has ended another may have its number.
fn caller() -> u64 {
    tokio::task::try_id().map_or(0, |id| BuildHasherDefault::<Spread>::default().hash_one(id))
}

/// Names a command that waits; never given twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

/// Says that a client waits no longer, once it is dropped, if it waits.
struct Leaving<'a> {
    waiting: Option<Ticket>,
    requests: &'a mpsc::Sender<Request>,
}

impl Leaving<'_> {
    fn leave(&mut self) {
        let Some(ticket) = self.waiting.take() else { return };
        // Behind the request itself. A loop that has ended has nobody waiting.
        if let Err(TrySendError::Full(leave)) = self.requests.try_send(Request::Leave { ticket }) {
            let requests = self.requests.clone();
            tokio::spawn(async move { requests.send(leave).await });
        }
    }
}

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        self.leave();
    }
}

/// A node, as the frontends see it.
#[derive(Clone, Debug)]
pub(crate) struct Handle {
    requests: mpsc::Sender<Request>,
    last_ticket: Arc<AtomicU64>,
    cluster: watch::Receiver<Arc<Cluster>>,
    /// The bytes of all batches under way that write. A connection whose batch does not fit waits,
    /// and does not read on meanwhile.
    writes: Arc<Semaphore>,
    /// Those of the others, which do not wait for writes that wait for the disk.
    reads: Arc<Semaphore>,
    limits: Limits,
    observed: Observed,
    /// The peers to which a change of settings may be forwarded.
    peers: Arc<BTreeMap<NodeId, Endpoint>>,
}

/// Who is told of changes, once a frontend has said so.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observed(Arc<OnceLock<Arc<dyn Observer>>>);

impl Observed {
    /// Has the replica take a turn, and tells which keys that has changed, if anybody wants to
    /// know: who has asked to know before a read was submitted is asked before it is done. `leave`
    /// takes what is to be sent and written before anything is applied.
    pub(crate) fn turn(&self, replica: &mut Replica, leave: impl FnOnce(&mut Ready)) -> Turn {
        let observer = self.0.get().filter(|observer| observer.is_watching());
        replica.want_changes(observer.is_some());
        let mut ready = replica.begin_turn();
        leave(&mut ready);
        let turn = replica.end_turn(ready, clock::now_us);
        if let Some(observer) = observer.filter(|_| !turn.changes.is_empty()) {
            observer.changed(&turn.changes);
        }
        turn
    }
}

impl Handle {
    /// Creates a handle, and the end of its queue that the loop reads.
    pub(crate) fn new(
        cluster: watch::Receiver<Arc<Cluster>>,
        limits: Limits,
    ) -> (Self, mpsc::Receiver<Request>) {
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let handle = Self {
            requests,
            last_ticket: Arc::default(),
            cluster,
            writes: Arc::new(Semaphore::new(limits.waiting_bytes())),
            reads: Arc::new(Semaphore::new(limits.waiting_bytes())),
            limits,
            observed: Observed::default(),
            peers: Arc::default(),
        };
        (handle, receiver)
    }

    /// Returns a handle that forwards changes of settings to the leader.
    pub(crate) fn forwarding_to(&self, peers: BTreeMap<NodeId, Endpoint>) -> Self {
        Self { peers: Arc::new(peers), ..self.clone() }
    }

    /// Returns where the loop finds who is told of changes.
    pub(crate) fn observed(&self) -> Observed {
        self.observed.clone()
    }

    fn check_loaded(&self) -> Result<(), Error> {
        if self.cluster.borrow().loading {
            return Err(Error::Unavailable(Unavailable::Loading));
        }
        Ok(())
    }

    /// Has another node lead, if this one does and there is one. Returns when that is decided,
    /// whether this node has led and another one leads now.
    pub(crate) async fn hand_over(&self) -> bool {
        let has_led = self.cluster.borrow().role == Role::Leader;
        // What cannot be asked for, or is not answered, is over as well.
        let _ = self.ask(|done| Request::HandOver { done }).await;
        let cluster = self.cluster.borrow();
        has_led && cluster.leader.is_some_and(|leader| leader != cluster.node)
    }

    /// Asks the loop something that changes nothing.
    async fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> Request,
    ) -> Result<T, Error> {
        self.check_loaded()?;
        let stopping = Error::Unavailable(Unavailable::Stopping);
        let (reply, answer) = oneshot::channel();
        self.requests.send(request(reply)).await.map_err(|_| stopping.clone())?;
        answer.await.map_err(|_| stopping)
    }

    async fn carry_out(&self, batch: Batch) -> Result<Vec<Reply>, Error> {
        self.check_loaded()?;
        let share = self.share_for(&batch).await?;
        let stopping = Error::Unavailable(Unavailable::Stopping);
        // Once the loop has a write it may append it: a loop that ends before it answers leaves the
        // outcome open.
        let lost = if batch.has_writes() { Error::Unknown } else { stopping.clone() };
        let (reply, outcome) = oneshot::channel();
        let request = Request::Execute { batch, caller: caller(), reply, share };
        self.requests.send(request).await.map_err(|_| stopping)?;
        outcome.await.unwrap_or(Err(lost))
    }

    /// Waits until the batch may be under way with the others.
    async fn share_for(&self, batch: &Batch) -> Result<OwnedSemaphorePermit, Error> {
        let size = batch.size().clamp(1, self.limits.waiting_bytes());
        let size = u32::try_from(size).expect("the bytes under way are limited to fewer");
        let all = if batch.has_writes() { &self.writes } else { &self.reads };
        let share = Arc::clone(all).acquire_many_owned(size).await;
        share.map_err(|_| Error::Unavailable(Unavailable::Stopping))
    }

    async fn wait_for(
        &self,
        call: Call,
        origin: u64,
        begun: oneshot::Sender<()>,
        mut stop: oneshot::Receiver<()>,
    ) -> Result<Reply, Error> {
        self.check_loaded()?;
        let stopping = Error::Unavailable(Unavailable::Stopping);
        let is_write = call.spec.is_write();
        let lost = if is_write { Error::Unknown } else { stopping.clone() };
        let late = late(is_write, self.cluster.borrow().role == Role::Leader);
        let ticket = Ticket(self.last_ticket.fetch_add(1, Ordering::Relaxed));
        let (reply, mut outcome) = oneshot::channel();
        let (found_nothing, mut nothing) = oneshot::channel();
        let caller = caller();
        let request = Request::Wait { ticket, call, caller, origin, begun: found_nothing, reply };
        self.requests.send(request).await.map_err(|_| stopping)?;
        let mut leaving = Leaving { waiting: Some(ticket), requests: &self.requests };
        let mut begun = Some(begun);
        // What is under way, at first and at the end, is waited for as long as for any request.
        let mut deadline = Some(Instant::now() + REQUEST_DEADLINE);
        let outcome = loop {
            tokio::select! {
                biased;
                outcome = &mut outcome => {
                    leaving.waiting = None;
                    break outcome;
                }
                told = &mut nothing, if begun.is_some() => {
                    let begun = begun.take().filter(|_| told.is_ok());
                    // A client that has gone does not hear of it.
                    let _ = begun.map(|begun| begun.send(()));
                    deadline = deadline.filter(|_| leaving.waiting.is_none());
                }
                _ = &mut stop, if leaving.waiting.is_some() => {
                    leaving.leave();
                    deadline = Some(Instant::now() + REQUEST_DEADLINE);
                }
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    return Err(late);
                }
            }
        };
        let mut replies = outcome.unwrap_or(Err(lost))?.into_iter();
        Ok(replies.next().unwrap_or(Reply::Null))
    }
}

impl Kv for Handle {
    fn execute(&self, batch: Batch) -> Pending<'_, Vec<Reply>> {
        let Some(AdminEntry::SetMaxmemory(bytes)) = AdminEntry::of_batch(&batch) else {
            return Box::pin(self.carry_out(batch));
        };
        Box::pin(async move {
            match self.carry_out(batch).await {
                Err(Error::NotLeader { leader }) => {
                    forward_maxmemory(self, &self.peers, leader, bytes).await
                }
                outcome => outcome,
            }
        })
    }

    fn wait(
        &self,
        call: Call,
        origin: u64,
        begun: oneshot::Sender<()>,
        stop: oneshot::Receiver<()>,
    ) -> Pending<'_, Reply> {
        Box::pin(self.wait_for(call, origin, begun, stop))
    }

    fn cluster(&self) -> watch::Receiver<Arc<Cluster>> {
        self.cluster.clone()
    }

    fn status(&self, digest: bool) -> Pending<'_, Status> {
        Box::pin(self.ask(move |reply| Request::Status { digest, reply }))
    }

    fn followers(&self) -> Pending<'_, Followers> {
        Box::pin(self.ask(|reply| Request::Follow { reply }))
    }

    fn health(&self) -> Pending<'_, Option<Health>> {
        Box::pin(self.ask(|reply| Request::Health { reply }))
    }

    fn administer(&self, action: AdminAction) -> Pending<'_, Reply> {
        Box::pin(async move {
            self.check_loaded()?;
            let asked = self.ask(|reply| Request::Administer { action, reply });
            let Ok(Ok(outcome)) = timeout(REQUEST_DEADLINE, asked).await else {
                return Err(Error::Unknown);
            };
            Ok(outcome?.pop().unwrap_or(Reply::Null))
        })
    }

    fn observe(&self, observer: Arc<dyn Observer>) {
        let is_first = self.observed.0.set(observer).is_ok();
        assert!(is_first, "one frontend is told of changes");
    }
}
