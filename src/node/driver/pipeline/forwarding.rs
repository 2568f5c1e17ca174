//! The router's I/O: its clients' reply channels, its jobs, and the streams to its peers.

use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::resp::sentinel::HOLD_AFTER_LEADING_MS;
use raftkv_frontends::{Followers, Routing};
use raftkv_replica::router::{Frame, JobId, Output, Router, Withdrawal};
use raftkv_replica::{Outcome, Replica, RequestId};
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::memory::Reservation;
use raftkv_storage::types::NodeId;
use raftkv_transport::forward::{Downstream, Event, Offer, Streams};
use rustc_hash::FxHashMap;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::Instant;

use super::blocked::BlockedClients;
use super::followers::RelayedProgress;
use super::offers::{Grant, Offers, Waiting};
use super::pending::Submission;
use super::replies::Replies;
use crate::requests::group_commit::BatchId;
use crate::requests::request::{BlockedClient, BlockingRequest, Request, Ticket};
use crate::requests::responder::Responder;
use crate::shared::NodeShared;

/// A batch of a local client, while the router has it.
#[derive(Debug)]
struct RoutedBatch {
    reply: Responder,
    batch_id: BatchId,
    _permit: Option<OwnedSemaphorePermit>,
    /// The request's working memory. The connection shares it until the replies are sent.
    reservation: Option<Reservation>,
    since: Instant,
}

/// The router, and everything that waits for its output.
#[derive(Debug)]
pub(crate) struct Forwarding {
    pub(super) router: Router,
    streams: Streams,
    shared: Arc<NodeShared>,
    last_id: u64,
    batches: FxHashMap<RequestId, RoutedBatch>,
    blocked: BlockedClients,
    progress: RelayedProgress,
    offers: Offers,
    /// A channel, because jobs also end on worker threads. The router bounds the number of jobs.
    finished: mpsc::UnboundedSender<(JobId, Outcome)>,
    outcomes: mpsc::UnboundedReceiver<(JobId, Outcome)>,
}

/// Requests of local clients.
impl Forwarding {
    pub(crate) fn new(mut router: Router, streams: Streams, shared: Arc<NodeShared>) -> Self {
        if shared.routing == Routing::Forward {
            router.keep_link_open();
        }
        // In redirect mode too, a follower with a Sentinel port forwards scripts that write.
        if shared.has_sentinel {
            router.hold_after_leading(HOLD_AFTER_LEADING_MS);
        }
        let (finished, outcomes) = mpsc::unbounded_channel();
        Self {
            router,
            streams,
            shared,
            last_id: 0,
            batches: FxHashMap::default(),
            blocked: BlockedClients::default(),
            progress: RelayedProgress::default(),
            offers: Offers::default(),
            finished,
            outcomes,
        }
    }

    /// Returns whether the node is in forward mode.
    pub(super) fn routes_all(&self) -> bool {
        self.shared.routing == Routing::Forward
    }

    /// In forward mode, returns the time since a leader last answered the router.
    pub(super) fn leader_silence_ms(&self) -> Option<u64> {
        self.routes_all().then(|| self.router.leader_silence_ms())
    }

    /// Returns whether a client's batch goes through the router.
    pub(super) fn routes(&self, batch: &Batch) -> bool {
        if batch.is_local() || !self.routes_all() && !batch.is_forwardable() {
            return false;
        }
        // Any replica refuses a larger write by itself.
        !batch.has_writes() || batch.size() <= self.shared.limits.entry_bytes()
    }

    pub(super) fn submit(
        &mut self,
        Submission { mut batch, reply, permit, batch_id }: Submission,
        replica: &mut Replica,
        now: Instant,
    ) {
        let id = self.next_id();
        let is_whole = !replica.keyspace().shorten_for_routing(&mut batch);
        let reservation = batch.reservation().cloned();
        self.router.submit(id, batch, replica);
        if let Some(position) = self.router.position(id).filter(|_| is_whole) {
            batch_id.place(&reply, position);
        }
        let batch = RoutedBatch { reply, batch_id, _permit: permit, reservation, since: now };
        self.batches.insert(id, batch);
    }

    /// Returns whether a batch has been waiting since before `time`.
    pub(super) fn has_older(&self, time: Instant) -> bool {
        self.batches.values().any(|batch| batch.since < time)
    }

    /// Withdraws the commands of clients that have left, unless they have started.
    pub(super) fn withdraw(&mut self) {
        // A connection withdraws its newest batch first. If a pass has removed its command from a
        // merged batch, the next pass is sure to find the batches that must not run without it.
        let mut is_complete = false;
        while !std::mem::replace(&mut is_complete, true) {
            for (id, RoutedBatch { reply, .. }) in &mut self.batches {
                if let Some(withdrawal) = reply.take_withdrawal(&self.router) {
                    is_complete &= withdrawal == Withdrawal::Whole;
                    self.router.withdraw(*id, &withdrawal);
                }
            }
        }
    }

    pub(super) fn block(&mut self, request: BlockingRequest, replica: &mut Replica) {
        let BlockingRequest { call, origin, client, .. } = request;
        let id = self.next_id();
        self.blocked.insert(id, client);
        self.router.block(id, call, origin, replica);
    }

    /// Cancels a blocking command, if the router has it.
    pub(super) fn unblock(&mut self, ticket: Ticket) {
        match self.blocked.request(ticket) {
            Some(id) if self.blocked.has_disconnected(id) => self.router.abandon(id),
            Some(id) => self.router.cancel(id),
            None => {}
        }
    }

    pub(super) fn watch_followers(
        &mut self,
        reply: oneshot::Sender<Followers>,
        replica: &mut Replica,
    ) {
        self.progress.subscribe(reply);
        self.router.watch_progress(replica);
    }

    fn next_id(&mut self) -> RequestId {
        self.last_id += 1;
        RequestId(self.last_id)
    }
}

/// Events for the router.
impl Forwarding {
    pub(super) fn handle_event(&mut self, peer: NodeId, event: Event, replica: &mut Replica) {
        if !self.streams.observe(peer, &event) {
            return;
        }
        match event {
            Event::Requests(frames) => {
                for frame in frames {
                    self.router.handle_from_follower(peer, frame, replica);
                }
            }
            Event::Responses(frames) => {
                for Frame { link, sequence, message } in frames {
                    match message {
                        Downstream::Message(message) => {
                            self.router.handle_from_leader(peer, Frame { link, sequence, message });
                        }
                        Downstream::Offer(message) => {
                            self.handle_offer(peer, Frame { link, sequence, message });
                        }
                    }
                }
            }
            Event::Fetched(fetched) => {
                let (Offer { tag, applied, .. }, outcome, _reservation) = *fetched;
                self.router.handle_fetched(peer, tag, applied, outcome);
            }
            Event::Opened(_, reply_bytes_max) => {
                self.router.report_stream_ended(peer, replica);
                self.router.limit_replies(peer, reply_bytes_max);
            }
            Event::Ended => self.router.report_stream_ended(peer, replica),
            Event::Unreachable => self.router.report_unreachable(peer),
        }
    }

    fn handle_offer(&mut self, leader: NodeId, offer: Frame<Offer>) {
        let Frame { link, sequence, message: Offer { tag, .. } } = offer;
        self.router.handle_offer(leader, &Frame { link, sequence, message: tag });
        let own = self.batches.get(&tag.request).and_then(|batch| batch.reservation.clone());
        let reservation = own.unwrap_or_else(|| Reservation::new(&self.shared.working_memory));
        // Release the reserved estimate: waiting for memory while holding it could deadlock.
        if self.router.awaits(leader, tag) {
            reservation.hold(&[]);
        }
        self.decide(Waiting { leader, offer, reservation, since: None }, Duration::MAX);
    }

    /// Fetches offered replies, discards them, or lets them wait.
    fn decide(&mut self, mut waiting: Waiting, timeout: Duration) {
        let (leader, tag) = (waiting.leader, waiting.offer.message.tag);
        if !self.router.awaits(leader, tag) {
            return self.streams.decide(leader, waiting.offer, None);
        }
        let grant = match self.batches.get(&tag.request).map(|batch| &batch.reply) {
            Some(reply) if reply.is_closed() => Grant::Never,
            Some(reply) if !reply.is_awaited() => Grant::Later,
            _ => self.offers.reserve(&mut waiting, &self.shared.working_memory, timeout),
        };
        match grant {
            Grant::Now => self.streams.decide(leader, waiting.offer, Some(waiting.reservation)),
            Grant::Later => self.offers.push(waiting),
            Grant::Never => {
                self.router.decline_offer(tag.request);
                self.streams.decide(leader, waiting.offer, None);
            }
        }
    }

    /// Returns whether replies from the leader wait for working memory.
    pub(super) fn lacks_memory(&self) -> bool {
        self.offers.lacks_memory
    }

    pub(super) fn tick(&mut self, replica: &mut Replica, request_timeout: Duration) {
        for waiting in self.offers.take_all() {
            self.decide(waiting, request_timeout);
        }
        if !self.progress.has_subscribers() {
            self.router.unwatch_progress();
        }
        self.router.set_timeout_ms(request_timeout.as_millis().try_into().unwrap_or(u64::MAX));
        self.router.tick(replica);
    }

    /// Reports that a job has blocked. `request` is its ID on the replica.
    pub(super) fn notify_blocked(&mut self, job: JobId, request: RequestId, replica: &Replica) {
        if let Some(call) = replica.blocked_call(request) {
            self.router.blocked(job, call);
        }
    }

    /// Waits for a job to end on a worker thread, and reports its outcome. Cancel-safe.
    pub(super) async fn job_finished(&mut self, replica: &Replica) {
        if let Some((job, outcome)) = self.outcomes.recv().await {
            self.router.complete(job, outcome, replica);
        }
    }

    /// Reports the outcomes of jobs and the replica's new state, after a turn.
    pub(super) fn advance(&mut self, replica: &mut Replica, is_listening: bool) {
        self.router.set_listening(is_listening);
        while let Ok((job, outcome)) = self.outcomes.try_recv() {
            self.router.complete(job, outcome, replica);
        }
        self.router.advance(replica);
    }

    pub(super) fn early_replies(&self) -> impl Iterator<Item = u64> {
        self.router.early_replies()
    }

    /// Answers all local clients, at shutdown.
    pub(super) fn stop(&mut self, replies: &mut Replies, now: Instant) {
        self.router.stop();
        while self.next_local_job(replies, now).is_some() {}
    }
}

/// The router's output.
impl Forwarding {
    /// Returns whether a retry is backing off, or offered replies are waiting to be fetched.
    pub(super) fn needs_ticks(&self) -> bool {
        self.router.is_backing_off() || !self.offers.is_empty()
    }

    pub(super) fn has_output(&self) -> bool {
        self.router.has_output()
    }

    /// Performs output up to the next job of a local client, and returns that job. Its request has
    /// already passed group commit, which the jobs of peers enter here.
    pub(super) fn next_local_job(
        &mut self,
        replies: &mut Replies,
        now: Instant,
    ) -> Option<Request> {
        while let Some(output) = self.router.next_output() {
            match self.perform(output, replies) {
                Some((job, request)) if job.peer().is_none() => return Some(request),
                Some((_, request)) => self.shared.group_commit.push(request, now),
                None => {}
            }
        }
        None
    }

    /// Sends the frames of this iteration.
    pub(super) fn flush(&mut self) {
        self.streams.flush(self.shared.limits, &self.shared.working_memory);
    }

    /// Performs an effect, or converts a job to a request.
    fn perform(&mut self, output: Output, replies: &mut Replies) -> Option<(JobId, Request)> {
        let responder = |job| Responder::Job(Box::new(job), self.finished.clone());
        match output {
            Output::Reply(id, outcome) => self.reply(id, outcome, replies),
            Output::Blocked(id) => self.blocked.notify_blocked(id),
            Output::Progress(progress) => self.progress.publish(&progress),
            Output::ToLeader(peer, frame) => self.streams.queue_request(peer, frame),
            Output::ToFollower(peer, frame) => self.streams.queue_response(peer, frame),
            Output::Execute { job, batch } => {
                let reply = responder(job);
                return Some((job, Request::Execute { batch, reply, permit: None }));
            }
            Output::Block { job, call, origin } => {
                let reply = responder(job);
                let client = BlockedClient {
                    ticket: Ticket::Job(job),
                    blocked: None,
                    reply,
                    reservation: None,
                };
                let request = BlockingRequest { call, origin, is_routed: false, client };
                return Some((job, Request::Block(Box::new(request))));
            }
            Output::Unblock(job) => return Some((job, Request::Unblock(Ticket::Job(job)))),
        }
        None
    }

    fn reply(&mut self, id: RequestId, outcome: Outcome, replies: &mut Replies) {
        if let Some(RoutedBatch { reply, batch_id, .. }) = self.batches.remove(&id) {
            replies.send(reply, outcome, batch_id);
        } else if let Some(reply) = self.blocked.remove(id) {
            reply.send(outcome);
        }
    }
}
