//! The node handle: implements [`Store`] and [`Admin`] by queueing requests to the event loop.

mod admin;
mod blocking;
mod clients;
mod inspect;
mod members;
mod promotion;
mod queries;
mod reshard;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use raftkv_frontends::access::Access;
use raftkv_frontends::backend::{
    Admin, Backend, Download, FlushList, NodeStatus, PeerOutcome, SessionCalls, SiteState, Slot,
    Store,
};
use raftkv_frontends::console::NodeState;
use raftkv_frontends::{
    AdminAction, Cluster, Error, Followers, Observer, Pending, Role, Routing, Unavailable,
};
use raftkv_replica::requests::{Permit, Ticket, timeout_error};
use raftkv_storage::health::{NotReady, SaveStatus};
use raftkv_storage::keyspace::acl::{Caller, Change, Users};
use raftkv_storage::keyspace::command::{Batch, Merger};
use raftkv_storage::keyspace::profile::{Cursor, Slice};
use raftkv_storage::keyspace::rdb_file::ExportOptions;
use raftkv_storage::keyspace::waits::BlockedCall;
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_storage::members::{ClusterStatus, MemberRequest};
use raftkv_storage::reshard::Request as ReshardRequest;
use raftkv_storage::types::NodeId;
use raftkv_support::task;
use tokio::sync::{Mutex, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use crate::backup::archive::Source;
use crate::backup::{Content, Frozen};
use crate::requests::client::{Arrival, Client, Request};
use crate::requests::control::Control;
use crate::shared::{NodeShared, StopRequest};
use crate::spanning;
use blocking::QueuedCommand;
use inspect::Inspector;
use queries::Queries;

/// The capacity of the queue for control requests. Commands go straight to group commit.
const CONTROLS_MAX: usize = 16 << 10;
/// How long the leader may take to describe the members, before this node's view is used.
const LEADER_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// A node, as the frontends see it.
#[derive(Clone, Debug)]
pub(crate) struct Handle {
    controls: mpsc::Sender<Control>,
    last_ticket: Arc<AtomicU64>,
    cluster: watch::Receiver<Arc<Cluster>>,
    /// Limits the bytes of in-flight write batches. A connection whose batch does not fit stops
    /// reading until it does.
    writes: Arc<Semaphore>,
    /// The same limit for reads, separate so that a slow disk does not block them.
    reads: Arc<Semaphore>,
    shared: Arc<NodeShared>,
    inspector: Arc<Inspector>,
    queries: Arc<Queries>,
    consent: Arc<promotion::Consent>,
    encoder: Arc<Mutex<Option<reshard::Encoder>>>,
    /// Whether operator requests are passed to the leader.
    forwards: bool,
}

impl Handle {
    /// Creates a handle, and the end of its queue that the loop reads.
    pub(crate) fn new(
        cluster: watch::Receiver<Arc<Cluster>>,
        shared: Arc<NodeShared>,
    ) -> (Self, mpsc::Receiver<Control>) {
        let (controls, receiver) = mpsc::channel(CONTROLS_MAX);
        let inspector = Arc::<Inspector>::default();
        let handle = Self {
            controls,
            last_ticket: Arc::default(),
            cluster,
            writes: Arc::new(Semaphore::new(shared.limits.waiting_bytes())),
            reads: Arc::new(Semaphore::new(shared.limits.waiting_bytes())),
            shared,
            queries: Arc::new(Queries::new(Arc::clone(&inspector))),
            inspector,
            consent: Arc::default(),
            encoder: Arc::default(),
            forwards: true,
        };
        (handle, receiver)
    }

    /// Returns the gRPC service that executes the operator requests of followers.
    pub(crate) fn admin_service(&self) -> admin::Server {
        let backend = Self { forwards: false, ..self.clone() }.into();
        admin::Server::new(admin::AdminService(backend, Arc::clone(&self.shared)))
    }

    /// Returns the links for calling other shards; `None` on an unsharded node.
    pub(crate) fn shard_links(&self) -> Option<spanning::Links> {
        spanning::Links::new(Arc::new(self.clone()), Arc::clone(&self.shared))
    }

    pub(crate) fn access(&self) -> Arc<Access> {
        Arc::clone(&self.shared.access)
    }

    /// Returns the command dispatcher, once the RESP server has started.
    pub(crate) fn session_calls(&self) -> Option<Arc<dyn SessionCalls>> {
        self.shared.session_calls.get().cloned()
    }

    fn stream(&self, content: Content) -> Pending<'_, Download> {
        Box::pin(self.shared.backup_streams.start(self, content, self.freeze()))
    }

    fn check_loaded(&self) -> Result<(), Error> {
        if self.cluster.borrow().loading {
            return Err(Error::Unavailable(Unavailable::Loading));
        }
        Ok(())
    }

    /// Tries to transfer leadership. Returns whether this node was the leader and another is now.
    pub(crate) async fn transfer_leadership(&self) -> bool {
        let was_leader = self.cluster.borrow().role == Role::Leader;
        // The end of the attempt is signalled by dropping the sender, so an error is expected.
        let _ = self.query(|done| Control::TransferLeadership { done }).await;
        let cluster = self.cluster.borrow();
        was_leader && cluster.leader.is_some_and(|leader| leader != cluster.node)
    }

    /// See [`Replica::logged_users`](raftkv_replica::Replica::logged_users).
    pub(crate) async fn logged_users(&self) -> Result<Option<Users>, Error> {
        self.query(|reply| Control::LoggedUsers { reply }).await
    }

    /// Waits until the event loop has ended.
    pub(crate) async fn closed(&self) {
        self.controls.closed().await;
    }

    /// Sends a control request that has no reply.
    pub(crate) async fn notify(&self, control: Control) {
        let _ = self.controls.send(control).await;
    }

    /// Sends a control request to the event loop and waits for the reply.
    async fn query<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> Control,
    ) -> Result<T, Error> {
        self.check_loaded()?;
        let stopping = Error::Unavailable(Unavailable::Stopping);
        let (reply, answer) = oneshot::channel();
        self.controls.send(request(reply)).await.map_err(|_| stopping.clone())?;
        answer.await.map_err(|_| stopping)
    }

    async fn submit(&self, mut batch: Batch, slot: &Slot) -> Result<Vec<Reply>, Error> {
        self.check_loaded()?;
        let stopping = Error::Unavailable(Unavailable::Stopping);
        let permit = match self.byte_limit(&batch) {
            Some((limit, bytes)) => {
                let permit = limit.acquire_many_owned(bytes).await;
                Some(Box::new(permit.map_err(|_| stopping.clone())?) as Permit)
            }
            None => None,
        };
        if self.is_copied_for_retries(&batch) {
            let prepared = task::spawn_blocking(move || {
                batch.prepare_duplicate();
                batch
            });
            batch = prepared.await.map_err(|_| stopping)?;
        }
        self.shared.queue.push_batch(&mut batch, slot, permit, false, Instant::now());
        poll_fn(|context| slot.poll(context)).await.0
    }

    /// Returns whether the router will keep a large write for retries, and propose a copy here.
    fn is_copied_for_retries(&self, batch: &Batch) -> bool {
        (self.shared.routing == Routing::Forward || batch.is_forwardable())
            && batch.size() >= Batch::LARGE_BYTES
            && batch.has_writes()
            && self.cluster.borrow().role == Role::Leader
    }

    /// Returns the limit on in-flight bytes, and the batch's share of it. The limits on connections
    /// bound the memory of small batches.
    fn byte_limit(&self, batch: &Batch) -> Option<(Arc<Semaphore>, u32)> {
        let size = Some(batch.size()).filter(|size| *size > Merger::BYTES_MAX)?;
        let size = size.min(self.shared.limits.waiting_bytes());
        let size = u32::try_from(size).expect("the limit on in-flight bytes fits in u32");
        Some((Arc::clone(if batch.has_writes() { &self.writes } else { &self.reads }), size))
    }

    async fn submit_admin(&self, action: AdminAction) -> Result<Reply, Error> {
        self.check_loaded()?;
        let outcome = self.query(|reply| Control::Administer { action, reply }).await;
        if let Ok(Err(Error::NotLeader { leader })) = outcome
            && self.routing() == Routing::Forward
            && self.forwards
        {
            return self.connect(leader).await?.administer(action).await;
        }
        Ok(outcome.unwrap_or(Err(Error::Unknown))?.pop().unwrap_or(Reply::Null))
    }

    async fn connect(&self, leader: NodeId) -> Result<admin::Leader, Error> {
        let endpoint = self.shared.contacts.borrow().endpoints().remove(&leader);
        admin::Leader::connect(self, leader, endpoint.ok_or(Error::NoLeader)?, &self.shared).await
    }

    /// Makes one attempt at a membership request, here or on the leader.
    async fn submit_change(&self, request: MemberRequest) -> Result<Reply, Error> {
        self.check_loaded()?;
        let node = self.cluster.borrow().node;
        if request == MemberRequest::Remove(node) && self.shared.is_removed() {
            return Ok(Reply::Integer(0));
        }
        if let MemberRequest::Join { id, .. } = request
            && let Some(shard) = self.shared.shards.as_ref().and_then(|it| it.other_shard_of(id))
        {
            let rule = "node ids must differ across all shards";
            return Ok(Reply::error(format!("ERR node {id} belongs to {shard}; {rule}")));
        }
        let local = |reply| Control::ChangeMembers { request: Box::new(request.clone()), reply };
        match self.query(local).await.unwrap_or(Err(Error::Unknown)) {
            Err(Error::NotLeader { leader }) if self.forwards => {
                self.connect(leader).await?.change_members(request).await
            }
            outcome => outcome?.pop().ok_or(Error::Unknown),
        }
    }

    /// Returns the view of the leader, if that is another node and answers promptly.
    async fn leader_status(&self) -> Option<ClusterStatus> {
        let leader = self.cluster.borrow().leader.filter(|_| self.forwards)?;
        let status = async { self.connect(leader).await.ok()?.status(false).await };
        timeout(LEADER_STATUS_TIMEOUT, status).await.ok()?
    }

    async fn submit_blocking(
        &self,
        call: BlockedCall,
        origin: u64,
        is_routed: bool,
        blocked: oneshot::Sender<()>,
        stop: oneshot::Receiver<()>,
    ) -> Result<Reply, Error> {
        self.check_loaded()?;
        let is_write = call.call.spec.is_write();
        let lost =
            if is_write { Error::Unknown } else { Error::Unavailable(Unavailable::Stopping) };
        let timeout_error = timeout_error(is_write, self.cluster.borrow().role == Role::Leader);
        let number = self.last_ticket.fetch_add(1, Ordering::Relaxed);
        let ((reply, outcome), (on_blocked, has_blocked)) =
            (oneshot::channel(), oneshot::channel());
        let client = Client::Channel(reply, Some(on_blocked));
        let request = Request::of_blocking((call, origin), number, is_routed, client);
        let (queue, ticket) = (&self.shared.queue, Some(Ticket::Client(number)));
        queue.push(Arrival::Request(request), Instant::now());
        // The router enforces the deadline itself.
        let timeout = || (!is_routed).then(|| self.shared.request_timeout());
        let command = QueuedCommand { ticket, queue, has_blocked, outcome };
        let outcome = command.wait(blocked, stop, timeout).await.ok_or(timeout_error)?;
        let mut replies = outcome.unwrap_or(Err(lost))?.into_iter();
        Ok(replies.next().unwrap_or(Reply::Null))
    }
}

impl From<Handle> for Backend {
    fn from(handle: Handle) -> Self {
        let services = handle.shared.services();
        Self::new(handle, services)
    }
}

impl Source for Handle {
    fn freeze(&self) -> impl Future<Output = Result<Frozen, Error>> + Send {
        self.query(|reply| Control::Freeze { reply })
    }
}

impl Store for Handle {
    fn execute(&self, batch: Batch) -> Pending<'_, Vec<Reply>> {
        Box::pin(async { self.submit(batch, &Slot::default()).await })
    }

    fn execute_in<'a>(&'a self, batch: Batch, slot: &'a Slot) -> Pending<'a, Vec<Reply>> {
        Box::pin(self.submit(batch, slot))
    }

    fn try_start(&self, batch: &mut Batch, slot: &Slot, now: std::time::Instant) -> bool {
        if self.cluster.borrow().loading || self.is_copied_for_retries(batch) {
            return false;
        }
        let permit = self.byte_limit(batch).map(|(limit, size)| limit.try_acquire_many_owned(size));
        let Ok(permit) = permit.transpose() else { return false };
        let permit = permit.map(|permit| Box::new(permit) as Permit);
        // Do not merge reads that may be forwarded: they would share one limit on reply size.
        let is_routed_read =
            self.shared.routing == Routing::Forward && !batch.has_writes() && !batch.is_local();
        let may_merge = permit.is_none() && !is_routed_read;
        self.shared.queue.push_batch(batch, slot, permit, may_merge, now.into());
        true
    }

    fn block(
        &self,
        call: BlockedCall,
        origin: u64,
        is_forwardable: bool,
        blocked: oneshot::Sender<()>,
        stop: oneshot::Receiver<()>,
    ) -> Pending<'_, Reply> {
        let is_routed = is_forwardable || self.routing() == Routing::Forward;
        Box::pin(self.submit_blocking(call, origin, is_routed, blocked, stop))
    }

    fn observe(&self, observer: Arc<dyn Observer>) {
        let is_first = self.shared.observer.set(observer).is_ok();
        assert!(is_first, "only one observer can be registered");
    }

    fn cluster(&self) -> watch::Receiver<Arc<Cluster>> {
        self.cluster.clone()
    }

    fn followers(&self) -> Pending<'_, Followers> {
        Box::pin(self.query(|reply| Control::WatchFollowers { reply }))
    }

    fn routing(&self) -> Routing {
        self.shared.routing
    }

    fn feature_level(&self) -> FeatureLevel {
        self.shared.feature_level().max(FeatureLevel::PREVIOUS)
    }

    fn is_delayed_by_script(&self) -> bool {
        self.shared.script_delay_ms() > 0
    }

    fn connection_runtime(&self) -> Option<tokio::runtime::Handle> {
        self.shared.io_threads.next_runtime()
    }
}

impl Admin for Handle {
    fn status(&self, digest: bool) -> Pending<'_, NodeStatus> {
        Box::pin(self.query(move |reply| Control::Status { digest, reply }))
    }

    fn save_status(&self) -> SaveStatus {
        self.shared.saves.status()
    }

    fn inspect(&self, member: NodeId) -> Pending<'_, Option<NodeState>> {
        Box::pin(async move {
            if member != self.cluster.borrow().node {
                return Ok(self.inspector.call(self, &self.shared, member).await);
            }
            self.query(|reply| Control::Inspect { reply }).await.map(Some)
        })
    }

    fn profile_slice(&self, cursor: Cursor) -> Pending<'_, Slice> {
        Box::pin(self.query(|reply| Control::ProfileSlice { cursor, reply }))
    }

    fn control_peer_clients(&self, words: Vec<Bytes>, needs_all: bool) -> Pending<'_, PeerOutcome> {
        Box::pin(async move { Ok(clients::control(self, words, needs_all).await) })
    }

    fn query_member(&self, member: NodeId, words: Vec<Bytes>) -> Pending<'_, Option<Reply>> {
        Box::pin(async move { Ok(self.queries.call(self, &self.shared, member, &words).await) })
    }

    fn query_peers(&self, words: Vec<Bytes>) -> Pending<'_, Vec<(NodeId, Option<Reply>)>> {
        Box::pin(async move {
            let peers = clients::other_members(self);
            let calls = peers.iter().map(|id| self.queries.call(self, &self.shared, *id, &words));
            let replies = join_all(calls).await;
            Ok(peers.into_iter().zip(replies).collect())
        })
    }

    fn cluster_status(&self) -> Pending<'_, ClusterStatus> {
        Box::pin(async {
            match self.leader_status().await {
                Some(status) => Ok(status),
                None => self.query(|reply| Control::ClusterStatus { reply }).await,
            }
        })
    }

    fn site_state(&self) -> Pending<'_, SiteState> {
        Box::pin(async {
            let state = self.query(|reply| Control::SiteState { reply }).await?;
            Ok(SiteState { candidate: self.consent.candidate().map(|id| id.to_string()), ..state })
        })
    }

    fn promote_site(&self, cluster: String, candidate: NodeId) -> Pending<'_, Reply> {
        Box::pin(async move {
            if let Err(reason) = self.consent.give(&self.site_state().await?, &cluster, candidate) {
                return Ok(Reply::error(format!("ERR {reason}")));
            }
            let is_chosen = candidate == self.cluster.borrow().node;
            if is_chosen {
                self.shared.request_stop(StopRequest::Promote);
            }
            Ok(Reply::Integer(is_chosen.into()))
        })
    }

    fn give_up_promotion(&self, cluster: String) -> Pending<'_, Reply> {
        Box::pin(async move {
            let state = self.site_state().await?;
            Ok(match state.check_give_up() {
                _ if state.view.cluster != Some(cluster) => Reply::Integer(0),
                Ok(ids) => {
                    self.shared.request_stop(StopRequest::GiveUp(ids));
                    Reply::Integer(1)
                }
                Err(reason) => Reply::error(format!("ERR {reason}")),
            })
        })
    }

    fn leader_users_revision(&self) -> Pending<'_, Option<u64>> {
        let status = async {
            let leader = self.cluster.borrow().leader?;
            self.connect(leader).await.ok()?.status(true).await
        };
        let status = timeout(self.shared.request_timeout(), status);
        Box::pin(async { Ok(status.await.ok().flatten().and_then(|it| it.users_revision)) })
    }

    fn playground_url(&self) -> Option<String> {
        self.shared.host.playground_url.get().cloned()
    }

    fn may_found(&self) -> Option<bool> {
        *self.shared.founding.offer.borrow()
    }

    fn start_up_wait(&self) -> Option<NotReady> {
        self.shared.founding.start_up_wait()
    }

    fn administer(&self, action: AdminAction) -> Pending<'_, Reply> {
        let outcome = timeout(self.shared.request_timeout(), self.submit_admin(action));
        Box::pin(async { outcome.await.unwrap_or(Err(Error::Unknown)) })
    }

    fn change_members(&self, request: MemberRequest) -> Pending<'_, Reply> {
        Box::pin(async move {
            let attempt = || self.submit_change(request.clone());
            if self.forwards { members::retry(&request, attempt).await } else { attempt().await }
        })
    }

    fn change_sharded_users(&self, change: Change, caller: Caller) -> Pending<'_, Reply> {
        Box::pin(async move {
            match self.shard_links() {
                Some(links) => spanning::change_users(&links, &change, caller).await,
                None => Ok(Reply::error("ERR this cluster has no shards")),
            }
        })
    }

    fn reshard<'a>(&'a self, request: ReshardRequest, chunk: &'a [u8]) -> Pending<'a, Vec<Reply>> {
        Box::pin(reshard::run(self, request, chunk))
    }

    fn backup(&self, allows_stale: bool) -> Pending<'_, Download> {
        self.stream(Content::Backup { allows_stale })
    }

    fn flushes(&self) -> Pending<'_, Result<FlushList, String>> {
        let NodeShared { backup_schedule, backup_streams, .. } = &*self.shared;
        Box::pin(async { Ok(backup_schedule.flushes.list(backup_streams).await) })
    }

    fn backup_before_flush(&self, index: u64, db: Option<u8>) -> Pending<'_, Option<Download>> {
        let NodeShared { backup_schedule, backup_streams, .. } = &*self.shared;
        Box::pin(
            async move { Ok(backup_schedule.flushes.download(backup_streams, index, db).await) },
        )
    }

    fn export(&self, options: ExportOptions, with_length: bool) -> Pending<'_, Download> {
        let content = if with_length { Content::ExportWithLength } else { Content::Export };
        self.stream(content(options))
    }

    fn save(&self) -> Pending<'_, Reply> {
        Box::pin(self.shared.saves.save(self))
    }

    fn save_in_background(&self) -> Pending<'_, Reply> {
        Box::pin(self.shared.saves.save_in_background(self))
    }

    fn shut_down(&self) -> bool {
        self.shared.request_stop(StopRequest::Shutdown);
        true
    }
}
