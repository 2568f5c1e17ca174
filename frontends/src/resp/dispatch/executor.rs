//! Batch executor: submits a connection's batches to the store, and waits out leader elections.
//!
//! An election, and the start-up of most nodes, takes a fraction of a second. Only some client
//! libraries retry after CLUSTERDOWN or LOADING, but all cluster clients follow MOVED. So a command
//! that arrives while there is no leader waits briefly for one. If that wait times out, later
//! commands in the same term fail immediately. In forward mode the store waits for elections
//! itself, and only start-up is awaited here.
//!
//! Every refusal passes [`Executor::note_refusal`]. The rest of the pipeline then gets the same
//! error, so that nothing overtakes the refused command before the client resends it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use raftkv_proxy::protocol::Greeting;
use raftkv_storage::keyspace::command::{Batch, Flags, ReadReport, Spec, is_overdue_refusal};
use raftkv_storage::keyspace::memory::Reservation;
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::Term;
use tokio::sync::watch;
use tokio::time::timeout;

use super::context::ClientContext;
use super::departure::{self, Doubts};
use super::direct_request::{DirectRequest, HALTED};
use super::proxied::ProxiedRequest;
use super::recorder::Submitted;
use super::sink::Sink;
use crate::backend::Slot;
use crate::backend::command_request::Halt;
use crate::cluster::{Cluster, Role};
use crate::resp::commands::classify;
use crate::resp::errors::{self, Failure};
use crate::resp::shared::tracking::TrackedRequest;
use crate::resp::shared::{barrier, rediscovery};

/// The reasons for which a request to the store cannot start at once, in the order of its waits.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Obstacle {
    /// An earlier command of the pipeline was refused.
    Refusal,
    /// A write must not overtake a subscription.
    Subscriptions,
    /// Subscribers are behind with their messages.
    Congestion,
    /// An outage, CLIENT PAUSE, or a client that may have left.
    Pause,
}

/// One connection's access to the store.
pub(super) struct Executor<'a> {
    context: ClientContext<'a>,
    /// Whether the store routes this client's batches, as in forward mode.
    is_standalone: bool,
    submitted: Submitted,
    cluster_updates: watch::Receiver<Arc<Cluster>>,
    /// The last value of `cluster_updates`, cached so that commands take no lock.
    cluster: Arc<Cluster>,
    /// The term in which a wait for a leader timed out.
    timed_out_term: Option<Term>,
    /// The result of a read barrier that still covers the requests being dispatched.
    barrier: Option<Result<(), Error>>,
    /// Whether [`Executor::poll_other_threads`] has run for the requests being dispatched.
    has_polled: bool,
    /// The first refusal of the current pipeline.
    failure: Option<Error>,
    /// Whether a read of this pipeline was refused for an overdue key. Later reads still run.
    has_refused_read: bool,
    /// Whether the last request has had an unknown outcome, which no WAIT has reported yet.
    is_outcome_unknown: bool,
    doubts: Doubts,
    direct: Option<Box<DirectRequest>>,
    proxied: Option<Box<ProxiedRequest>>,
    /// The commands of the next batch, if the client has tracking on.
    tracked: Option<Box<TrackedRequest>>,
}

impl<'a> Executor<'a> {
    pub(super) fn new(context: ClientContext<'a>, is_standalone: bool) -> Self {
        let cluster_updates = context.shared.backend.store.cluster();
        let cluster = Arc::clone(&cluster_updates.borrow());
        let submitted = Submitted::default();
        Self {
            context,
            is_standalone: is_standalone || context.shared.is_standalone(),
            submitted,
            cluster_updates,
            cluster,
            timed_out_term: None,
            barrier: None,
            has_polled: false,
            failure: None,
            has_refused_read: false,
            is_outcome_unknown: false,
            doubts: Doubts::new(context),
            direct: None,
            proxied: None,
            tracked: None,
        }
    }

    pub(super) fn set_direct(&mut self, request: DirectRequest) {
        self.direct = Some(Box::new(request));
    }

    pub(super) fn set_proxied(&mut self, greeting: Greeting) {
        (self.is_standalone, self.proxied) = (true, Some(ProxiedRequest::new(greeting).into()));
    }

    /// Returns the current request, if the connection is a proxy's.
    pub(super) fn proxied(&mut self) -> Option<&mut ProxiedRequest> {
        self.proxied.as_deref_mut()
    }

    /// Returns whether a read that fails here is repeated by a proxy, and will hardly fail.
    #[inline]
    pub(super) fn leaves_retries_to_proxy(&self) -> bool {
        self.proxied.is_some() && self.cluster.role == Role::Leader
    }

    /// Makes the next [`Executor::submit`] track the keys that its batch reads.
    pub(super) fn track_next(&mut self, request: TrackedRequest) {
        self.context.shared.tracking.begin(self.context.client.id, &request);
        self.tracked = Some(Box::new(request));
    }

    /// In forward mode, lets the store run only a batch's prefix; the caller resubmits the rest.
    #[inline]
    pub(super) fn allow_prefix(&self, batch: &mut Batch) {
        if self.is_standalone {
            batch.allow_prefix();
        }
    }

    pub(super) fn is_direct(&self) -> bool {
        self.direct.is_some()
    }

    /// Prepares for the requests of one read.
    pub(super) fn begin_requests(&mut self) {
        self.refresh_cluster();
        self.expire_barrier();
    }

    /// Lets commands run again after a refusal.
    pub(super) fn end_pipeline(&mut self) {
        (self.failure, self.has_refused_read) = (None, false);
    }

    /// Returns whether the cluster has refused a command of the current pipeline.
    pub(super) fn is_refusing(&self) -> bool {
        self.failure.is_some() || self.has_refused_read
    }

    /// Takes note of the store's answer to a request, and of how long it has taken.
    #[inline]
    pub(super) fn note_answer(
        &mut self,
        result: &Result<Vec<Reply>, Error>,
        duration: Duration,
        has_scripts: bool,
    ) {
        self.has_refused_read |= result.iter().flatten().any(is_overdue_refusal);
        self.is_outcome_unknown = matches!(result, Err(Error::Unknown));
        self.doubts.note_wait(self.context, duration, has_scripts);
    }

    /// Takes note of the time that a request has just spent outside the store.
    pub(super) fn note_wait(&mut self, length: Duration) {
        self.doubts.note_wait(self.context, length, true);
    }

    pub(super) fn doubts(&mut self) -> &mut Doubts {
        &mut self.doubts
    }

    /// Returns the first obstacle to a request after the last one that it has `passed`. Every
    /// request to the store is checked by this list.
    #[inline(always)]
    fn obstacle(
        &self,
        passed: Option<Obstacle>,
        is_write: bool,
        is_blocking: bool,
    ) -> Option<Obstacle> {
        let (shared, is_due) = (self.context.shared, |obstacle| passed < Some(obstacle));
        if is_due(Obstacle::Refusal) && self.is_refused(is_write) {
            Some(Obstacle::Refusal)
        } else if is_due(Obstacle::Subscriptions)
            && is_write
            && !shared.subscription_changes.is_empty()
        {
            Some(Obstacle::Subscriptions)
        } else if is_due(Obstacle::Congestion)
            && is_write
            && !is_blocking
            && shared.broker.is_congested()
        {
            Some(Obstacle::Congestion)
        } else {
            let has_doubts = is_write && self.doubts.has_any(self.context, is_blocking);
            let must_wait = shared.pause.is_active() || has_doubts || self.is_down();
            (is_due(Obstacle::Pause) && must_wait).then_some(Obstacle::Pause)
        }
    }

    /// Waits once for each obstacle to a request. `may_write` also covers a script that is not yet
    /// known to write.
    pub(super) async fn admit(
        &mut self,
        sink: &mut impl Sink,
        (is_write, may_write): (bool, impl Fn() -> bool),
        is_blocking: bool,
    ) -> Result<(), Error> {
        let (shared, mut passed) = (self.context.shared, None);
        while let Some(obstacle) = self.obstacle(passed, is_write, is_blocking) {
            match obstacle {
                Obstacle::Refusal => return self.failure_for(is_write).map_or(Ok(()), Err),
                Obstacle::Subscriptions => {
                    Box::pin(shared.subscription_changes.settle(&shared.runtimes)).await;
                }
                Obstacle::Congestion => Box::pin(shared.broker.throttle()).await,
                Obstacle::Pause => {
                    Box::pin(self.wait_to_start(sink, may_write(), is_blocking)).await?
                }
            }
            passed = Some(obstacle);
        }
        Ok(())
    }

    /// Returns whether a client in forward mode is about to be disconnected for an outage.
    #[inline]
    fn is_down(&self) -> bool {
        let ClientContext { shared, client } = self.context;
        self.cluster.leader.is_none() && rediscovery::is_down_for(client, &shared.backend)
    }

    /// Waits briefly for the end of an outage, and then for the end of CLIENT PAUSE. Fails if the
    /// client has left by then.
    async fn wait_to_start(
        &mut self,
        sink: &mut impl Sink,
        is_write: bool,
        is_blocking: bool,
    ) -> Result<(), Error> {
        let ClientContext { shared, client } = self.context;
        if self.is_down() {
            // This wait also limits the rate at which clients reconnect.
            let elected = self.cluster_updates.wait_for(|cluster| cluster.leader.is_some());
            let elected = async { elected.await.is_ok() };
            tokio::select! {
                biased;
                () = sink.wait_for_eof() => {}
                _ = timeout(shared.options.leader_patience, elected) => {}
                () = client.asked_to_stop() => {}
            }
            self.cluster.clone_from(&self.cluster_updates.borrow_and_update());
            if self.cluster.leader.is_none() || sink.is_at_eof() {
                return Err(Error::NoLeader);
            }
        }
        self.doubts.settle(self.context, sink, is_write, is_blocking).await
    }

    /// Returns whether the next command is refused because an earlier one was. A write must not
    /// overtake a refused read, which its client may resend.
    #[inline]
    fn is_refused(&self, is_write: bool) -> bool {
        self.failure.is_some() || is_write && self.has_refused_read
    }

    /// Returns the error of a command that [is refused](Executor::is_refused).
    pub(super) fn failure_for(&self, is_write: bool) -> Option<Error> {
        let busy = Error::Unavailable(Unavailable::Busy);
        self.is_refused(is_write).then(|| self.failure().unwrap_or(busy))
    }

    /// Stops the pipeline, if the client may resend a command that has got this error. All earlier
    /// commands must have been executed.
    pub(super) fn note_refusal(&mut self, error: &Error) {
        if !matches!(error, Error::Unknown | Error::Unavailable(Unavailable::TooLarge)) {
            self.failure.get_or_insert_with(|| error.clone());
        }
    }

    /// Returns whether there is no [`Executor::known_refusal`].
    #[inline]
    pub(super) fn is_open(&self) -> bool {
        let takes_writes = self.is_standalone || self.cluster.role == Role::Leader;
        takes_writes && !self.cluster.loading && self.failure.is_none()
    }

    /// Returns the error of a command that only the leader can run, if it is known without a wait.
    pub(super) fn known_refusal(&self) -> Option<Error> {
        self.failure().or_else(|| refusal(&self.cluster, self.is_standalone))
    }

    /// Returns whether this node serves the commands of a [`follower`](super::follower) now. With
    /// an idempotency key, a follower redirects every command.
    pub(super) fn is_serving_follower(&self) -> bool {
        matches!(refusal(&self.cluster, self.is_standalone), Some(Error::NotLeader { .. }))
            && self.failure.is_none()
            && !self.has_key()
    }

    /// Lets a follower route a batch as in forward mode, if it serves all of its commands.
    pub(super) async fn route_on_follower(
        &mut self,
        sink: &mut impl Sink,
        batch: &mut Batch,
        is_served: impl FnOnce() -> bool,
    ) {
        self.leadership_error(sink).await;
        if self.is_serving_follower() && is_served() {
            batch.set_forwardable();
        }
    }

    /// Returns the refusal of an earlier command of this pipeline.
    pub(super) fn failure(&self) -> Option<Error> {
        self.failure.clone()
    }

    /// Returns whether this node takes joined batches now. A request with an idempotency key has
    /// none, because its repeat may reach a node that does not. Nor has a proxy's request that
    /// restores a session, whose commands must each have run before the next one begins.
    pub(super) fn can_join(&self) -> bool {
        !self.has_key()
            && self.proxied.as_ref().is_none_or(|request| !request.is_restore)
            && refusal(&self.cluster, self.is_standalone).is_none()
    }

    /// Returns whether the batches have an idempotency key. A repeat must then form the same
    /// batches, whatever the node's role and the timing.
    pub(super) fn has_key(&self) -> bool {
        self.direct.as_ref().is_some_and(|request| request.key.is_some())
    }

    /// Returns the error that has ended a direct request.
    pub(super) fn halt(&self) -> Option<&Halt> {
        self.direct.as_ref()?.halt.as_ref()
    }

    /// Takes the timing of the last [`Executor::submit`]. It excludes CLIENT PAUSE.
    pub(super) fn take_submitted(&mut self) -> Submitted {
        std::mem::take(&mut self.submitted)
    }

    /// Waits until this node has applied all earlier writes and delivered their messages.
    pub(super) async fn barrier(&mut self) -> Result<(), Error> {
        if let Some(result) = &self.barrier {
            return result.clone();
        }
        let ClientContext { shared, client } = self.context;
        let result = Box::pin(async {
            barrier::pass(&shared.backend, client, barrier::DEADLINE).await?;
            let delivered = timeout(barrier::DEADLINE, shared.broker.caught_up()).await;
            delivered.map_err(|_| Error::Unavailable(Unavailable::Busy))
        });
        self.barrier.insert(result.await).clone()
    }

    /// Makes the next [`Executor::barrier`] wait again. Needed after new input or a store call.
    pub(super) fn expire_barrier(&mut self) {
        (self.barrier, self.has_polled) = (None, false);
    }

    /// Lets the other I/O threads handle the input that arrived before a command, if it could
    /// change the result: a SUBSCRIBE before a PUBLISH, or a blocked client's disconnect before a
    /// push, which would lose the element.
    pub(super) async fn poll_other_threads(&mut self) {
        self.has_polled = true;
        self.context.shared.runtimes.poll_others().await;
    }

    #[inline]
    pub(super) fn must_poll(&self, spec: &Spec) -> bool {
        let shared = self.context.shared;
        let is_needed = spec.flags.contains(Flags::PUBSUB) && !spec.is_session()
            || shared.metrics.blocked_clients.get() > 0 && classify::may_unblock(spec);
        is_needed && !self.has_polled && shared.runtimes.has_others()
    }

    /// Returns the refusal for a feature that the cluster is known to lack. This node may not have
    /// applied an upgrade yet, so that takes a read barrier. If that fails, the store decides.
    pub(super) async fn level_error(&mut self, required: FeatureLevel) -> Option<Reply> {
        let backend = &self.context.shared.backend;
        if backend.store.feature_level() >= required {
            return None;
        }
        self.barrier().await.ok()?;
        self.refresh_cluster();
        backend.store.feature_level().require(required).err()
    }

    /// Sets a batch's origin and routing. Returns its reservation, if it needs one.
    #[inline]
    pub(super) fn prepare(&self, batch: &mut Batch) -> Option<Reservation> {
        batch.set_origin(self.context.client.id);
        if self.is_standalone {
            batch.set_forwardable();
        }
        if batch.needs_client() {
            self.name_client(batch);
        }
        // Replies from another node are copies of the stored values, so any may need much memory.
        let is_remote = batch.is_forwardable() && self.cluster.role != Role::Leader;
        let needs_reservation = is_remote || batch.may_need_reservation();
        let reservation = needs_reservation.then(|| self.context.new_reservation())??;
        batch.set_reservation(reservation.clone());
        Some(reservation)
    }

    #[inline(never)]
    fn name_client(&self, batch: &mut Batch) {
        batch.set_client(self.context.client.description());
    }

    /// Passes a prepared batch to the store, unless [`Executor::submit`] would wait or fail first.
    #[inline]
    pub(super) fn try_start(&mut self, batch: &mut Batch, slot: &Slot, now: Instant) -> bool {
        let shared = self.context.shared;
        let has_started = self.obstacle(None, batch.has_writes(), false).is_none()
            && (self.is_open() || self.is_serving_follower())
            && self.proxied.as_ref().is_none_or(|request| request.try_prepare(batch))
            && shared.backend.store.try_start(batch, slot, now);
        if has_started {
            self.proxied.iter_mut().for_each(|request| _ = request.submit(false));
            self.timed_out_term = None;
            self.expire_barrier();
            shared.stats.batches.add(1);
        }
        has_started
    }

    /// Executes a non-empty batch.
    pub(super) async fn submit(
        &mut self,
        sink: &mut impl Sink,
        mut batch: Batch,
    ) -> Result<Vec<Reply>, Error> {
        let ClientContext { shared, client } = self.context;
        let tracked = self.tracked.take().inspect(|_| batch.ask_for_read_report());
        // Waiting for working memory while holding some could deadlock.
        sink.release_replies().await;
        self.failure_for(batch.has_writes()).map_or(Ok(()), Err)?;
        if let Some(request) = &mut self.proxied
            && let Some(recorded) = request.prepare(&mut batch)?
        {
            return Ok(recorded);
        }
        let reservation = self.prepare(&mut batch);
        // Only the wait for an election matters here: the store decides whether to take the batch.
        self.refresh_cluster();
        self.leadership_error(sink).await;
        self.expire_barrier();
        self.admit(sink, (batch.has_writes(), || classify::may_write(&batch)), false).await?;
        shared.stats.batches.add(1);
        let (started, has_writes) = (Instant::now(), batch.has_writes());
        if let Some(request) = &self.direct {
            request.prepare(&mut batch);
        }
        let long_read = reservation.as_ref().filter(|_| batch.is_interruptible());
        let has_scripts = batch.is_speculative();
        let may_withdraw = has_writes || has_scripts;
        let (store, context) = (&shared.backend.store, self.context);
        let result = if may_withdraw || long_read.is_some() || tracked.is_some() {
            let slot = Slot::default();
            let (outcome, slot) = (store.execute_in(batch, &slot), may_withdraw.then_some(&slot));
            Box::pin(departure::watch(context, sink, outcome, slot, long_read, tracked.is_some()))
                .await
        } else {
            store.execute(batch).await
        };
        let (duration, is_read) = (started.elapsed(), !has_writes && result.is_ok());
        self.note_answer(&result, duration, has_scripts);
        self.submitted = Submitted { duration, is_read, ..Submitted::default() };
        let mut replies = self.redirect_after_election(sink, result).await?;
        if let Some(request) = tracked {
            let report = ReadReport::take_from(&mut replies);
            Box::pin(shared.tracking.answer(client.id, *request, replies.len(), report)).await;
        }
        let replies = match &mut self.direct {
            Some(request) => request.accept(replies)?,
            None => replies,
        };
        sink.hold_replies(reservation.inspect(|it| it.hold(&replies)).filter(|it| !it.is_empty()));
        Ok(replies)
    }

    /// Returns the error that WAIT gets in place of a count, because an earlier command has failed.
    pub(super) fn take_error_for_wait(&mut self) -> Option<Error> {
        std::mem::take(&mut self.is_outcome_unknown).then_some(Error::Unknown).or(self.failure())
    }

    /// Returns whether the client gets MOVED for this error.
    pub(super) fn redirects(&self, error: &Error) -> bool {
        matches!(error, Error::NotLeader { .. }) && !self.is_standalone && !self.is_direct()
    }

    /// Executes a read that is exempt from the refusal of its pipeline, on whichever node can.
    pub(super) async fn read_despite_refusal(
        &mut self,
        sink: &mut impl Sink,
        mut batch: Batch,
    ) -> Result<Vec<Reply>, Error> {
        batch.allow_follower_read();
        batch.set_forwardable();
        let failure = self.failure.take();
        let result = self.submit(sink, batch).await;
        self.failure = failure;
        result
    }

    /// Returns the reply for a store error. `slot` is that of the command's first key. A node
    /// with a Sentinel port may disconnect the client instead. A direct request ends.
    pub(super) fn error_reply(&mut self, error: &Error, slot: u16) -> Reply {
        self.fail(error, slot).into_reply(&self.cluster)
    }

    /// As [`Executor::error_reply`], but leaves the encoding to the caller.
    pub(super) fn fail(&mut self, error: &Error, slot: u16) -> Failure {
        self.note_refusal(error);
        if let Some(request) = &mut self.direct {
            request.halt.get_or_insert_with(|| Halt::Store(error.clone()));
            return HALTED.into();
        }
        if let Some(rediscovery) = &self.context.shared.rediscovery {
            rediscovery.handle_error(self.context.client, error);
        }
        self.context.shared.locate(Failure::Store(error.clone(), slot), &self.cluster)
    }

    pub(super) fn refresh_cluster(&mut self) {
        // An error means that the sender is gone: the node is stopping.
        if self.cluster_updates.has_changed().unwrap_or(false) {
            self.cluster = Arc::clone(&self.cluster_updates.borrow_and_update());
        }
    }

    /// Returns whether [`Executor::leadership_error`] will wait. If so, the caller should reply to
    /// earlier commands first.
    pub(super) fn will_wait_for_leader(&self) -> bool {
        let shared = self.context.shared;
        // A start-up that has already outlasted the timeout may take much longer still.
        let is_slow_start =
            self.cluster.loading && shared.started.elapsed() > shared.options.leader_patience;
        is_transient(refusal(&self.cluster, self.is_standalone).as_ref())
            && self.timed_out_term != Some(self.cluster.term)
            && self.failure.is_none()
            && !is_slow_start
    }

    /// As [`Executor::known_refusal`]. If no leader is known, first waits up to
    /// `Options::leader_patience` for one.
    pub(super) async fn leadership_error(&mut self, sink: &mut impl Sink) -> Option<Error> {
        if self.failure.is_some() {
            return self.failure();
        }
        if self.will_wait_for_leader() {
            self.wait_for_leader(sink).await;
        }
        let error = refusal(&self.cluster, self.is_standalone);
        self.timed_out_term = is_transient(error.as_ref()).then_some(self.cluster.term);
        error
    }

    /// Refreshes the cluster state after a call to the store, and turns [`Error::NoLeader`] into a
    /// redirect if a leader is elected in time. A client of a standalone node, or of a proxy, does
    /// not follow redirects.
    pub(super) async fn redirect_after_election<T>(
        &mut self,
        sink: &mut impl Sink,
        result: Result<T, Error>,
    ) -> Result<T, Error> {
        self.refresh_cluster();
        match result {
            Err(Error::NoLeader) if !self.is_standalone => {
                // If this node wins, a redirect to itself makes the client retry.
                let leader = self.cluster.node;
                Err(self.leadership_error(sink).await.unwrap_or(Error::NotLeader { leader }))
            }
            Err(Error::NotLeader { .. }) if self.proxied.is_some() => Err(Error::NoLeader),
            result => result,
        }
    }

    /// Waits for a leader or the timeout. Keeps reading to notice a disconnect, because the
    /// commands of a client that has given up should not run later.
    async fn wait_for_leader(&mut self, sink: &mut impl Sink) {
        let ClientContext { shared, client } = self.context;
        // A write error recurs at the next write.
        let _ = sink.flush().await;
        let mut updates = self.cluster_updates.clone();
        let is_standalone = self.is_standalone;
        let is_known =
            |cluster: &Arc<Cluster>| !is_transient(refusal(cluster, is_standalone).as_ref());
        let known = async { updates.wait_for(is_known).await.is_ok() };
        let elected = timeout(shared.options.leader_patience, known);
        tokio::pin!(elected);
        while !sink.is_at_eof() {
            tokio::select! {
                biased;
                _ = &mut elected => break,
                () = client.asked_to_stop() => break,
                read = sink.watch_input(false) => {
                    if read.is_err() {
                        break;
                    }
                }
            }
        }
        self.cluster.clone_from(&self.cluster_updates.borrow_and_update());
    }
}

/// Returns why this node would not take a write. A standalone node takes them once it has loaded.
fn refusal(cluster: &Cluster, is_standalone: bool) -> Option<Error> {
    errors::refusal(cluster).filter(|_| cluster.loading || !is_standalone)
}

/// Returns whether an error usually clears within a moment.
fn is_transient(error: Option<&Error>) -> bool {
    matches!(error, Some(Error::NoLeader | Error::Unavailable(Unavailable::Loading)))
}
