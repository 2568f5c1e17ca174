//! The node handle: implements [`Kv`] for the frontends by queueing requests to the event loop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raftkv_frontends::script_monitor::ScriptMonitor;
use raftkv_frontends::subscriptions::Directory;
use raftkv_frontends::{
    AdminAction, ClientId, Cluster, Error, Followers, Health, Kv, Observer, Pending, Role, Routing,
    SessionCalls, Status, Unavailable,
};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::waits::{BlockedCall, Call};
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_storage::types::NodeId;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::transport::Endpoint;

use super::request::{Request, Ticket, timeout_error};
use super::settings::forward_maxmemory;
use super::shared::Shared;

/// The capacity of the request queue. A connection has one request in flight at a time, and waits
/// when the queue is full.
const REQUESTS_MAX: usize = 16 << 10;

/// Cancels a blocking command when dropped, unless the command has completed.
struct UnblockGuard<'a> {
    waiting: Option<Ticket>,
    requests: &'a mpsc::Sender<Request>,
}

impl UnblockGuard<'_> {
    fn unblock(&mut self) {
        let Some(ticket) = self.waiting.take() else { return };
        // Queued after the command itself. If the event loop has ended, there is nothing to cancel.
        if let Err(TrySendError::Full(unblock)) =
            self.requests.try_send(Request::Unblock { ticket })
        {
            let requests = self.requests.clone();
            tokio::spawn(async move { requests.send(unblock).await });
        }
    }
}

impl Drop for UnblockGuard<'_> {
    fn drop(&mut self) {
        self.unblock();
    }
}

/// A node, as the frontends see it.
#[derive(Clone, Debug)]
pub(super) struct Handle {
    requests: mpsc::Sender<Request>,
    last_ticket: Arc<AtomicU64>,
    cluster: watch::Receiver<Arc<Cluster>>,
    /// Limits the bytes of in-flight write batches. A connection whose batch does not fit stops
    /// reading until it does.
    writes: Arc<Semaphore>,
    /// The same limit for reads, separate so that a slow disk does not block them.
    reads: Arc<Semaphore>,
    shared: Arc<Shared>,
    /// The peers to which a change of settings may be forwarded.
    peers: Arc<BTreeMap<NodeId, Endpoint>>,
}

impl Handle {
    /// Creates a handle, and the end of its queue that the loop reads.
    pub(super) fn new(
        cluster: watch::Receiver<Arc<Cluster>>,
        shared: Arc<Shared>,
    ) -> (Self, mpsc::Receiver<Request>) {
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let handle = Self {
            requests,
            last_ticket: Arc::default(),
            cluster,
            writes: Arc::new(Semaphore::new(shared.limits.waiting_bytes())),
            reads: Arc::new(Semaphore::new(shared.limits.waiting_bytes())),
            shared,
            peers: Arc::default(),
        };
        (handle, receiver)
    }

    /// Returns a handle that forwards changes of settings to the leader.
    pub(super) fn forwarding_to(&self, peers: BTreeMap<NodeId, Endpoint>) -> Self {
        Self { peers: Arc::new(peers), ..self.clone() }
    }

    fn check_loaded(&self) -> Result<(), Error> {
        if self.cluster.borrow().loading {
            return Err(Error::Unavailable(Unavailable::Loading));
        }
        Ok(())
    }

    /// Tries to transfer leadership. Returns whether this node was the leader and another is now.
    pub(super) async fn transfer_leadership(&self) -> bool {
        let was_leader = self.cluster.borrow().role == Role::Leader;
        // The end of the attempt is signalled by dropping the sender, so an error is expected.
        let _ = self.query(|done| Request::TransferLeadership { done }).await;
        let cluster = self.cluster.borrow();
        was_leader && cluster.leader.is_some_and(|leader| leader != cluster.node)
    }

    /// Sends a control request to the event loop and waits for the reply.
    async fn query<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> Request,
    ) -> Result<T, Error> {
        self.check_loaded()?;
        let stopping = Error::Unavailable(Unavailable::Stopping);
        let (reply, answer) = oneshot::channel();
        self.requests.send(request(reply)).await.map_err(|_| stopping.clone())?;
        answer.await.map_err(|_| stopping)
    }

    async fn submit(&self, client_id: ClientId, batch: Batch) -> Result<Vec<Reply>, Error> {
        self.check_loaded()?;
        let permit = self.reserve_bytes(&batch).await?;
        let stopping = Error::Unavailable(Unavailable::Stopping);
        // Once the loop has a write it may append it: a loop that ends before it answers leaves the
        // outcome open.
        let lost = if batch.has_writes() { Error::Unknown } else { stopping.clone() };
        let (reply, outcome) = oneshot::channel();
        let request = Request::Execute { batch, client_id, reply, permit };
        self.requests.send(request).await.map_err(|_| stopping)?;
        outcome.await.unwrap_or(Err(lost))
    }

    /// Waits until the batch fits within the limit on in-flight bytes.
    async fn reserve_bytes(&self, batch: &Batch) -> Result<OwnedSemaphorePermit, Error> {
        let size = batch.size().clamp(1, self.shared.limits.waiting_bytes());
        let size = u32::try_from(size).expect("the limit on in-flight bytes fits in u32");
        let all = if batch.has_writes() { &self.writes } else { &self.reads };
        let permit = Arc::clone(all).acquire_many_owned(size).await;
        permit.map_err(|_| Error::Unavailable(Unavailable::Stopping))
    }

    async fn submit_blocking(
        &self,
        client_id: ClientId,
        call: BlockedCall,
        origin: u64,
        blocked: oneshot::Sender<()>,
        mut stop: oneshot::Receiver<()>,
    ) -> Result<Reply, Error> {
        self.check_loaded()?;
        let stopping = Error::Unavailable(Unavailable::Stopping);
        let is_write = call.call.spec.is_write();
        let lost = if is_write { Error::Unknown } else { stopping.clone() };
        let timeout_error = timeout_error(is_write, self.cluster.borrow().role == Role::Leader);
        let ticket = Ticket(self.last_ticket.fetch_add(1, Ordering::Relaxed));
        let (reply, mut outcome) = oneshot::channel();
        let (on_blocked, mut has_blocked) = oneshot::channel();
        let request =
            Request::Block { ticket, call, client_id, origin, blocked: on_blocked, reply };
        self.requests.send(request).await.map_err(|_| stopping)?;
        let mut guard = UnblockGuard { waiting: Some(ticket), requests: &self.requests };
        let mut blocked = Some(blocked);
        // The timeout covers the first attempt and the cancellation, but not the time blocked.
        let mut deadline = Some(Instant::now() + self.shared.request_timeout());
        let outcome = loop {
            tokio::select! {
                biased;
                outcome = &mut outcome => {
                    guard.waiting = None;
                    break outcome;
                }
                signal = &mut has_blocked, if blocked.is_some() => {
                    let blocked = blocked.take().filter(|_| signal.is_ok());
                    // Fails only if the client has disconnected.
                    let _ = blocked.map(|blocked| blocked.send(()));
                    deadline = deadline.filter(|_| guard.waiting.is_none());
                }
                _ = &mut stop, if guard.waiting.is_some() => {
                    guard.unblock();
                    deadline = Some(Instant::now() + self.shared.request_timeout());
                }
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    return Err(timeout_error);
                }
            }
        };
        let mut replies = outcome.unwrap_or(Err(lost))?.into_iter();
        Ok(replies.next().unwrap_or(Reply::Null))
    }
}

impl Kv for Handle {
    fn execute(&self, batch: Batch) -> Pending<'_, Vec<Reply>> {
        self.execute_for(ClientId::unique(), batch)
    }

    fn execute_for(&self, client_id: ClientId, batch: Batch) -> Pending<'_, Vec<Reply>> {
        let Some(AdminEntry::SetMaxmemory(bytes)) = AdminEntry::of_batch(&batch) else {
            return Box::pin(self.submit(client_id, batch));
        };
        Box::pin(async move {
            match self.submit(client_id, batch).await {
                Err(Error::NotLeader { leader }) => {
                    forward_maxmemory(self, client_id, &self.peers, leader, bytes).await
                }
                outcome => outcome,
            }
        })
    }

    fn wait(
        &self,
        call: Call,
        origin: u64,
        blocked: oneshot::Sender<()>,
        stop: oneshot::Receiver<()>,
    ) -> Pending<'_, Reply> {
        self.wait_for(ClientId::unique(), call, origin, blocked, stop)
    }

    fn wait_for(
        &self,
        client_id: ClientId,
        call: Call,
        origin: u64,
        blocked: oneshot::Sender<()>,
        stop: oneshot::Receiver<()>,
    ) -> Pending<'_, Reply> {
        self.block(client_id, call.into(), origin, blocked, stop)
    }

    fn block(
        &self,
        client_id: ClientId,
        call: BlockedCall,
        origin: u64,
        blocked: oneshot::Sender<()>,
        stop: oneshot::Receiver<()>,
    ) -> Pending<'_, Reply> {
        Box::pin(self.submit_blocking(client_id, call, origin, blocked, stop))
    }

    fn routing(&self) -> Routing {
        self.shared.routing
    }

    fn feature_level(&self) -> FeatureLevel {
        self.shared.feature_level()
    }

    fn subscriptions(&self) -> Arc<Directory> {
        Arc::clone(&self.shared.subscriptions)
    }

    fn script_monitor(&self) -> Option<Arc<ScriptMonitor>> {
        Some(Arc::clone(&self.shared.script_monitor))
    }

    fn serve_script_calls(&self, calls: Arc<dyn SessionCalls>) {
        self.shared.session_calls.get_or_init(|| calls);
    }

    fn cluster(&self) -> watch::Receiver<Arc<Cluster>> {
        self.cluster.clone()
    }

    fn status(&self, digest: bool) -> Pending<'_, Status> {
        Box::pin(self.query(move |reply| Request::Status { digest, reply }))
    }

    fn followers(&self) -> Pending<'_, Followers> {
        Box::pin(self.query(|reply| Request::WatchFollowers { reply }))
    }

    fn health(&self) -> Pending<'_, Option<Health>> {
        Box::pin(self.query(|reply| Request::Health { reply }))
    }

    fn administer(&self, action: AdminAction) -> Pending<'_, Reply> {
        Box::pin(async move {
            self.check_loaded()?;
            let asked = self.query(|reply| Request::Administer { action, reply });
            let Ok(Ok(outcome)) = timeout(self.shared.request_timeout(), asked).await else {
                return Err(Error::Unknown);
            };
            Ok(outcome?.pop().unwrap_or(Reply::Null))
        })
    }

    fn observe(&self, observer: Arc<dyn Observer>) {
        let is_first = self.shared.observer.set(observer).is_ok();
        assert!(is_first, "only one observer can be registered");
    }
}
