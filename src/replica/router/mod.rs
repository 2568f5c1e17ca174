//! Request routing: lets any node serve any client, through a failover (thesis §6.2, §6.3).
//!
//! Like the [`Replica`], a [`Router`] is deterministic: events go in, and [`Output`] comes out. It
//! runs each request as a series of *attempts*. An attempt becomes a *job* for the replica of this
//! node or of the leader. The caller submits the job, so group commit and admission control apply.
//!
//! ```text
//!   client ──► Router ── frames ──► Router ── job ──► Replica of the leader
//!                └────── job ──► local Replica (a retry, once this node leads)
//! ```
//!
//! A first attempt that runs on this node, as on the leader or for a follower read, is not queued:
//! [`Router::submit`] returns it, and it continues on the [request path](crate::requests).
//!
//! A request is retried when the leader changes, its link breaks, or it is refused. A write carries
//! a [`DedupId`], so it takes effect at most once. The router chooses that ID, unless a proxy has.
//!
//! The transport may replace a response with large replies by an *offer*, and deliver the replies
//! later. Responses to other clients overtake them, but not those to the same client.
//!
//! # Invariants
//!
//! - Only the response to the latest attempt counts. A retried write is logged, which fences the
//!   earlier attempts.
//! - A write is *in doubt* once an attempt has ended without a definite answer. It then ends with
//!   its replies or as unknown, never as not done.
//! - A retry is not executed if the record of an earlier attempt may have been dropped. It ends as
//!   unknown. Both routers check that, and every replica checks it at apply.
//! - A first attempt is not logged after its own retry, however long it was delayed or queued.
//! - No attempt is made for a client that has left, and the leader drops an attempt that it has
//!   not started.
//!
//! | Module | Subject |
//! |---|---|
//! | `sender`, `request` | the requests of this node's clients, and the retry rules |
//! | `receiver`, `waiters` | the requests of a follower, on the leader |
//! | `upstream`, `link` | the route to the leader, and loss detection |
//! | `order` | several requests of one client in flight |
//! | `holds`, `withdrawal` | clients that may have left, and clients that have |
//! | `slots` | deduplication IDs |
//! | `held`, `watch` | replies that wait for the local apply; progress for WAIT |
//! | `message`, `output` | the protocol and the effects |

mod held;
mod holds;
mod link;
mod message;
mod order;
mod output;
mod receiver;
mod request;
mod sender;
mod slots;
mod upstream;
mod waiters;
mod watch;
mod withdrawal;

use std::collections::VecDeque;
use std::sync::Arc;

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::command::Position;
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::waits::BlockedCall;
use raftkv_storage::types::{Index, NodeId};
use raftkv_types::small_map::SmallMap;

use crate::limits::Limits;
use crate::state_machine::{Input, Outcome, Replica, RequestId};
use receiver::{JOB_OVERHEAD_BYTES, Receiver};
use request::{Command, Destination, Request};
use sender::Sender;
use upstream::Route;
use watch::ProgressWatch;

pub use holds::LONG_PAUSE_MS;
pub use message::{FollowerProgress, Frame, Progress, Tag, ToFollower, ToLeader};
pub use output::{JobId, Output, Work};
pub use receiver::reply_bytes_max;
pub use withdrawal::{WITHDRAWN, Withdrawal};

const DEFAULT_TIMEOUT_MS: u64 = 10_000;
/// An idle link is pinged once per this many heartbeat intervals.
const IDLE_PING_HEARTBEATS: u32 = 5;

/// Both sides of request forwarding on one node.
#[derive(Debug)]
pub struct Router {
    sender: Sender,
    receivers: SmallMap<NodeId, Receiver>,
    watch: ProgressWatch,
    /// The output of all parts but the sender.
    output: VecDeque<Output>,
    limits: Limits,
    /// The limit on the bytes of one follower's jobs.
    job_bytes_share: usize,
    timeout_ms: u64,
    tick_us: u64,
    ticks: u64,
    /// Whether the link to the leader is kept open without requests.
    keeps_link: bool,
    /// When a leader was last known to accept this node's requests.
    leader_answered_ms: Option<u64>,
}

/// The event loop.
impl Router {
    /// Creates a router. `session` must be random, and new for each run of the process.
    #[must_use]
    pub fn new(session: u64, replica: &Replica, limits: Limits) -> Self {
        Self {
            sender: Sender::new(DedupId::node_session(session), limits.forwarding_entries()),
            receivers: SmallMap::new(),
            watch: ProgressWatch::default(),
            output: VecDeque::new(),
            limits,
            job_bytes_share: (4 * limits.waiting_bytes())
                .min(limits.forwarding_entries().saturating_mul(JOB_OVERHEAD_BYTES)),
            timeout_ms: DEFAULT_TIMEOUT_MS,
            tick_us: replica.raft().options().tick_us,
            ticks: 0,
            keeps_link: false,
            leader_answered_ms: None,
        }
    }

    /// Sets the request timeout, 10 seconds by default. A request gets 2 more seconds per MiB.
    pub fn set_timeout_ms(&mut self, timeout_ms: u64) {
        self.timeout_ms = timeout_ms;
    }

    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Pings the leader also without requests, so that a link that cannot be opened is noticed
    /// before a client needs it.
    pub fn keep_link_open(&mut self) {
        self.keeps_link = true;
    }

    /// Returns the time since a leader was last known to accept this node's requests.
    pub fn leader_silence_ms(&self) -> u64 {
        self.leader_answered_ms.map_or(u64::MAX, |at_ms| self.now_ms() - at_ms)
    }

    pub fn is_backing_off(&self) -> bool {
        !self.sender.backing_off.is_empty()
    }

    /// Reports that the process was paused. Writes then wait for a moment, so that the connections
    /// can first report the clients that have left meanwhile.
    pub fn note_pause(&mut self, paused_ms: u64) {
        let now_ms = self.now_ms();
        self.sender.holds.note_pause(paused_ms, now_ms);
        self.receivers.values_mut().for_each(|receiver| receiver.note_pause(paused_ms));
    }

    /// Returns how many forwarded writes this leader has sent back since the last call, because
    /// they may have been delayed until their clients had left.
    pub fn take_repeats(&mut self) -> u32 {
        self.receivers.values_mut().map(|receiver| std::mem::take(&mut receiver.repeats)).sum()
    }

    /// Makes new writes wait for this long whenever another node has succeeded this one as the
    /// leader. Sentinel clients leave meanwhile.
    pub fn hold_after_leading(&mut self, hold_ms: u64) {
        self.sender.holds.after_leading_ms = hold_ms;
    }

    /// Returns whether writes wait for the connections to report the clients that have left.
    pub fn is_holding_writes(&self) -> bool {
        self.now_ms() < self.sender.holds.end_ms()
    }

    /// Returns whether writes are held, or wait for a leader that takes them. A client that closes
    /// its input meanwhile has probably given up.
    pub fn is_disrupted(&self) -> bool {
        let Sender { holds, upstream, .. } = &self.sender;
        upstream.leader().is_none() || self.now_ms() < holds.end_ms().max(holds.refused_until_ms)
    }

    /// Advances time by one Raft tick.
    pub fn tick(&mut self, replica: &mut Replica) {
        self.ticks += 1;
        let now_ms = self.now_ms();
        self.sender.tick(now_ms, self.timeout_ms);
        if self.sender.upstream.route() == Route::Ready(Destination::Local) {
            self.leader_answered_ms = Some(now_ms);
        }
        self.output.extend(self.watch.expire(now_ms));
        for receiver in self.receivers.values_mut() {
            receiver.tick(replica, &mut self.output);
        }
    }

    /// Reacts to the replica's new state. Call it after every event-loop iteration, once its
    /// outcomes, changes and pub/sub messages are delivered.
    pub fn advance(&mut self, replica: &mut Replica) {
        let Self { sender, watch, output, .. } = self;
        let (term, fence) = (replica.raft().term(), replica.attempt_fence());
        if fence.needs_rebuild(term) {
            // Another leader may have executed retries of the jobs that still wait on this node.
            let forwarded = self.receivers.values().flat_map(Receiver::unfinished_writes);
            fence.rebuild(term, sender.slots.retired(), forwarded.chain([sender.slots.latest()]));
        }
        sender.advance(replica);
        let (is_eager, wants_progress) = (sender.is_listening, watch.is_active());
        let undialable = sender.upstream.undialable_leader();
        replica.set_undialable_leader(undialable);
        let needs_link = self.keeps_link || sender.has_requests() || undialable.is_some();
        if is_eager || wants_progress || needs_link {
            let ping = ToLeader::Ping { is_eager, wants_progress };
            let is_idle = !(is_eager || wants_progress || sender.has_requests())
                && matches!(sender.upstream.route(), Route::Ready(..));
            let interval_ticks = replica.raft().options().heartbeat_ticks
                * if is_idle { IDLE_PING_HEARTBEATS } else { 1 };
            sender.upstream.ping_if_due(ping, interval_ticks, &mut sender.output);
        }
        if wants_progress && sender.upstream.leader() == Some(Destination::Local) {
            output.extend(watch.update(Progress::of(replica.raft())));
        }
        while let Some((peer, request)) = replica.wakeups().next_unsent() {
            self.receivers.get_mut(&peer).into_iter().for_each(|it| it.wake(request, output));
        }
        for receiver in self.receivers.values_mut() {
            receiver.advance(replica, output);
        }
    }

    /// Returns the origins of the requests that the last [`Router::advance`] has answered although
    /// this node lacks entries that their replies may show. Invalidate those clients' caches first.
    pub fn early_replies(&self) -> impl Iterator<Item = u64> {
        self.sender.held.early.iter().copied()
    }

    /// Takes the next effect.
    pub fn next_output(&mut self) -> Option<Output> {
        self.output.pop_front().or_else(|| self.sender.output.pop_front())
    }

    /// Returns the next effect, and leaves it in place.
    #[must_use]
    pub fn peek_output(&self) -> Option<&Output> {
        self.output.front().or_else(|| self.sender.output.front())
    }

    /// Returns whether an effect is waiting.
    #[must_use]
    pub fn has_output(&self) -> bool {
        !self.output.is_empty() || !self.sender.output.is_empty()
    }

    /// Ends all requests of this node's clients, at shutdown.
    pub fn stop(&mut self) {
        self.sender.stop();
    }

    fn now_ms(&self) -> u64 {
        self.ticks * self.tick_us / 1_000
    }
}

/// The clients of this node. A request's ID must exceed that of its client's previous request.
impl Router {
    /// Routes a request. Returns its first attempt, if the caller must run that on this node now.
    /// No deadline runs while a command is blocked on a leader. The caller limits the bytes of
    /// unanswered requests.
    #[must_use]
    pub fn submit(
        &mut self,
        id: RequestId,
        work: Work,
        replica: &mut Replica,
    ) -> Option<(JobId, Work)> {
        let (origin, command) = match work {
            Work::Batch(batch) => (batch.origin(), Command::Batch(Arc::new(batch))),
            Work::Blocking(call, origin) => (origin, Command::Blocking(*call)),
        };
        self.sender.submit(id, Request::new(command, origin), replica)
    }

    /// Returns the position of a batch that was just submitted, if another may follow it.
    #[must_use]
    pub fn position(&self, id: RequestId) -> Option<Position> {
        self.sender.position(id)
    }

    /// Cancels a blocking command. Its reply is nil, or the element that it has taken.
    pub fn cancel(&mut self, id: RequestId) {
        self.sender.cancel(id);
    }

    /// Cancels a request whose client has disconnected, and makes no further attempt. An attempt
    /// that waits on the leader does not start.
    pub fn abandon(&mut self, id: RequestId) {
        self.sender.abandon(id);
    }

    /// As [`Router::abandon`], for some or all clients of a batch.
    pub fn withdraw(&mut self, id: RequestId, withdrawal: &Withdrawal) {
        match withdrawal {
            Withdrawal::Whole => self.sender.abandon(id),
            Withdrawal::Commands(positions) => self.sender.remove_merged(id, positions),
        }
    }

    /// Sets whether this node has subscribers or tracking clients. If so, it asks for eager
    /// replication, and holds the leader's replies until it has applied their entries.
    pub fn set_listening(&mut self, is_listening: bool) {
        if std::mem::replace(&mut self.sender.is_listening, is_listening) != is_listening {
            self.sender.upstream.ping_now();
        }
    }

    /// Asks for one [`Output::Progress`], and another after each change. The first is empty if no
    /// leader answers within 2 seconds.
    pub fn watch_progress(&mut self, replica: &mut Replica) {
        self.watch.start(self.now_ms());
        self.sender.upstream.ping_now();
        replica.handle(Input::ReplicateToAll);
    }

    /// Ends [`Router::watch_progress`].
    pub fn unwatch_progress(&mut self) {
        self.watch.stop();
    }
}

/// Jobs.
impl Router {
    /// Submits a job with [`Work::Blocking`] to the replica as `request`. Unlike
    /// [`Replica::block`], this pops nothing for a follower that has stopped.
    pub fn start_blocking(
        &mut self,
        job: JobId,
        request: RequestId,
        call: BlockedCall,
        origin: u64,
        replica: &mut Replica,
    ) {
        if let Some(receiver) = job.peer().and_then(|peer| self.receivers.get_mut(&peer)) {
            receiver.waiters.note_submitted(job, request);
        }
        replica.block(request, call, origin, job.peer());
    }

    /// Returns whether the batch of an [`Output::Job`] must no longer be submitted. The caller
    /// then completes the job with [`WITHDRAWN`].
    pub fn is_withdrawn(&self, job: JobId) -> bool {
        match job.peer() {
            Some(peer) => self.receivers.get(&peer).is_none_or(|it| it.is_withdrawn(job)),
            None => self.sender.is_withdrawn(job.tag),
        }
    }

    /// Takes the outcome of a job. Every job must get exactly one.
    pub fn complete(&mut self, job: JobId, outcome: Outcome, replica: &Replica) {
        let applied = replica.applied();
        if let Some(receiver) = job.peer().and_then(|peer| self.receivers.get_mut(&peer)) {
            receiver.complete(job, applied, outcome, &mut self.output);
        } else {
            self.watch.note_answered(applied);
            self.sender.handle_response(Destination::Local, job.tag, applied, outcome);
        }
    }

    /// Reports that a job has blocked, with its [`Replica::blocked_call`].
    pub fn blocked(&mut self, job: JobId, BlockedCall { call, .. }: &BlockedCall) {
        let pinned = (!call.spec.is_write()).then(|| call.clone());
        if let Some(receiver) = job.peer().and_then(|peer| self.receivers.get_mut(&peer)) {
            receiver.respond(job, ToFollower::Blocked { tag: job.tag, pinned }, &mut self.output);
        } else {
            self.sender.handle_blocked(Destination::Local, job.tag, pinned);
        }
    }
}

/// Network events. The caller ensures that each peer is a member of the cluster.
impl Router {
    /// Handles a frame from a peer's stream.
    pub fn handle_from_follower(
        &mut self,
        from: NodeId,
        frame: Frame<ToLeader>,
        replica: &mut Replica,
    ) {
        if replica.refuses(from) {
            return;
        }
        // Limit the bytes of forwarded jobs. One follower's share covers all the reads and writes
        // that it may have in flight, and one retry of each. All followers together get two shares.
        let share = self.job_bytes_share;
        let all: usize = self.receivers.values().map(|receiver| receiver.job_bytes).sum();
        let receiver = self.receivers.get_or_insert_with(from, || Receiver::new(from, self.limits));
        receiver.job_bytes_max = share.min((2 * share).saturating_sub(all - receiver.job_bytes));
        receiver.handle_frame(frame, replica, &mut self.output);
    }

    /// Sets a follower's size limit for replies.
    pub fn limit_replies(&mut self, to: NodeId, bytes: usize) {
        let receiver = self.receivers.get_or_insert_with(to, || Receiver::new(to, self.limits));
        receiver.reply_bytes_max = reply_bytes_max(self.limits).min(bytes);
    }

    /// Handles an offer in place of a [`ToFollower::Response`]. The request has no deadline until
    /// [`Router::handle_fetched`] or [`Router::decline_offer`] is called.
    pub fn handle_offer(&mut self, from: NodeId, frame: &Frame<Tag>) {
        let Some(link) = self.sender.upstream.link(from, frame.link) else { return };
        if link.receive(frame.sequence) {
            self.sender.handle_offer(Destination::Peer(from), frame.message);
        } else {
            self.sender.handle_broken_link(from);
        }
    }

    /// Returns whether the response to an attempt is still needed.
    pub fn awaits(&mut self, from: NodeId, tag: Tag) -> bool {
        self.sender.awaiting(Destination::Peer(from), tag).is_some()
    }

    /// Takes the response that was offered. If the leader has dropped it, the outcome is unknown.
    pub fn handle_fetched(&mut self, from: NodeId, tag: Tag, applied: Index, outcome: Outcome) {
        self.watch.note_answered(applied);
        self.sender.handle_response(Destination::Peer(from), tag, applied, outcome);
    }

    /// Ends a request whose offered replies will not be fetched. A write ends as unknown.
    pub fn decline_offer(&mut self, id: RequestId) {
        self.sender.decline_offer(id);
    }

    /// Handles a frame from this node's stream to a peer.
    pub fn handle_from_leader(&mut self, from: NodeId, frame: Frame<ToFollower>) {
        let (sender, peer) = (&mut self.sender, Destination::Peer(from));
        let Some(link) = sender.upstream.link(from, frame.link) else { return };
        if !link.receive(frame.sequence) {
            return sender.handle_broken_link(from);
        }
        match frame.message {
            // A leader of the previous release also serves at an older level.
            ToFollower::Status { level, .. } if level < FeatureLevel::PREVIOUS => {}
            ToFollower::Status { progress, .. } => {
                if sender.upstream.set_route(from, Route::Ready(peer)) {
                    self.leader_answered_ms = Some(self.now_ms());
                    self.output.extend(progress.and_then(|progress| self.watch.update(progress)));
                }
            }
            ToFollower::Blocked { tag, pinned } => sender.handle_blocked(peer, tag, pinned),
            ToFollower::Response { tag, applied, outcome } => {
                self.handle_fetched(from, tag, applied, outcome);
            }
            ToFollower::Reset => sender.handle_broken_link(from),
        }
    }

    /// Reports that this node's stream to a peer broke, or could not be opened.
    pub fn report_unreachable(&mut self, peer: NodeId) {
        self.sender.handle_broken_link(peer);
    }

    /// Reports that a peer's stream to this node has ended.
    pub fn report_stream_ended(&mut self, peer: NodeId, replica: &mut Replica) {
        if let Some(receiver) = self.receivers.get_mut(&peer) {
            receiver.close(replica, &mut self.output);
        }
    }
}
