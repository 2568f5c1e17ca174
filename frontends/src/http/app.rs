//! Application state that all HTTP handlers share.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use axum::http::{StatusCode, Uri};
use raftkv_storage::keyspace::acl::{NO_AUTH, User};
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::panics::{NOT_EXECUTED, TRANSACTION_NOT_EXECUTED};
use raftkv_storage::keyspace::{DbIndex, Reply};
use raftkv_storage::outcome::{Error, Unavailable};
use tokio::sync::{Semaphore, SemaphorePermit, watch};

use super::access::auth::{Requester, authorize_command};
use super::message::body::{self, Budget, Received};
use super::message::error::Failure;
use super::options::Options;
use super::shards;
use crate::backend::topology::Topology;
use crate::backend::{Backend, Services, SessionCalls, Slot};
use crate::services::access::Access;
use crate::services::metrics::Metrics;
use crate::services::metrics::activity::{KeyUse, Source};
use crate::services::metrics::commands::CallStatus;
use crate::services::metrics::slowlog::Words;

const TUNNELS_MAX: usize = 64;

/// The store and the limits, shared by all handlers.
pub(crate) struct App {
    pub(super) backend: Backend,
    pub(super) access: Arc<Access>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) options: Options,
    /// Limits the memory of request bodies.
    pub(super) budget: Budget,
    /// Limits the console's Redis connections.
    pub(super) tunnels: Arc<Semaphore>,
    /// Limits concurrent requests for data.
    in_flight: Semaphore,
    /// Limits the requests that hold an ordinary connection for long: blocking commands, and
    /// watchers without a reserved one. They do not count as in flight.
    pub(super) waiting: Arc<Semaphore>,
    /// Changes when the server stops.
    stopped: watch::Receiver<()>,
}

impl App {
    pub(super) fn new(backend: Backend, options: &Options, stopped: watch::Receiver<()>) -> Self {
        let budget = Budget::new(options.max_buffered_bytes.max(options.max_body_bytes()));
        let Services { access, metrics, .. } = backend.services.clone();
        Self {
            access,
            metrics,
            backend,
            options: options.clone(),
            budget,
            tunnels: Arc::new(Semaphore::new(TUNNELS_MAX)),
            in_flight: Semaphore::new(options.max_in_flight.min(Semaphore::MAX_PERMITS)),
            waiting: Semaphore::new(options.max_waiting().min(Semaphore::MAX_PERMITS)).into(),
            stopped,
        }
    }

    /// Counts a request for data until the permit is dropped.
    pub(super) fn begin_request(&self) -> Result<SemaphorePermit<'_>, Failure> {
        let busy = |_| Failure::Busy("too many requests in flight; retry later");
        self.in_flight.try_acquire().map_err(busy)
    }

    /// As [`App::begin_request`], for a request that may block for as long as its client wants.
    pub(super) fn begin_waiting_request(&self) -> Result<SemaphorePermit<'_>, Failure> {
        let busy = |_| Failure::Busy("too many blocking commands are waiting; retry later");
        self.waiting.try_acquire().map_err(busy)
    }

    /// Returns the command dispatcher. Fails until the RESP server has started.
    pub(super) fn dispatcher(&self) -> Result<Arc<dyn SessionCalls>, Failure> {
        let loading = Failure::Store(Error::Unavailable(Unavailable::Loading));
        self.backend.services.dispatcher.current().ok_or(loading)
    }

    /// Executes a batch of one command in database `db`, if the user may.
    pub(super) async fn execute(
        &self,
        requester: &Requester,
        db: DbIndex,
        mut batch: Batch,
        uri: &Uri,
    ) -> Result<Vec<Reply>, Failure> {
        shards::check_serving(&self.backend.services)?;
        let caller = requester.caller()?;
        let check = |user: &User, batch: &Batch| match db {
            DbIndex::ZERO => user.authorize_batch(batch),
            _ => authorize_command(user, "select", &[db.to_string().as_bytes()])
                .and_then(|()| user.authorize_batch(batch)),
        };
        if check(caller.user(), &batch).is_err() {
            // The permission may be newer than this node's replica.
            let latest = Box::pin(requester.synced(&self.access, &self.backend)).await;
            latest.authorize(&self.access, |user| check(user, &batch))?;
            latest.login.attach_caller(&mut batch);
        }
        requester.login.attach_caller(&mut batch);
        let failure = |error| self.failure(error, uri);
        self.check_database(db)?;
        let replies = self.submit(requester, db, batch, uri).await.map_err(failure)?;
        match &replies[..] {
            [reply] if *reply == NO_AUTH => Err(Failure::Unauthorized),
            [reply @ Reply::Error(text)]
                if *reply == NOT_EXECUTED || *reply == TRANSACTION_NOT_EXECUTED =>
            {
                let message = String::from_utf8_lossy(text).into_owned();
                Err(Failure::Command(StatusCode::INTERNAL_SERVER_ERROR, "internal", message))
            }
            [Reply::Error(text)] if let Some(reason) = text.strip_prefix(b"NOPERM ") => {
                Err(Failure::Forbidden(String::from_utf8_lossy(reason).into_owned()))
            }
            _ => Ok(replies),
        }
    }

    /// Runs a batch and records its duration. SLOWLOG and MONITOR show it as its internal command,
    /// such as `http.put`, and the request's target.
    async fn submit(
        &self,
        requester: &Requester,
        db: DbIndex,
        batch: Batch,
        uri: &Uri,
    ) -> Result<Vec<Reply>, Error> {
        let (metrics, spec, has_writes) = (&self.metrics, batch.first_spec(), batch.has_writes());
        self.wait_for_pause(has_writes).await?;
        let started = Instant::now();
        let (store, slot, mut batch) =
            (&self.backend.store, Slot::default(), batch.in_database(db));
        let result = match store.try_start(&mut batch, &slot, started) {
            true => poll_fn(|context| slot.poll(context)).await.0,
            false => store.execute(batch).await,
        };
        let duration = started.elapsed();
        let has_run = result.as_ref().err().map(CallStatus::of_error) != Some(CallStatus::Rejected);
        let Some(spec) = spec.filter(|_| has_run) else { return result };
        metrics.record_commands(duration, 1, !has_writes);
        let is_slow = metrics.slowlog.select(duration, [spec]).is_some();
        if is_slow || metrics.monitors.is_on() || metrics.activity.is_on() {
            let target = uri.path_and_query().map_or("", |target| target.as_str());
            let words = Words { spec, name: spec.name.as_bytes(), args: &[target.as_bytes()] };
            let peer = requester.login.peer().map(|peer| peer.to_string()).unwrap_or_default();
            metrics.monitors.show(db, &peer, words);
            if metrics.activity.is_on() {
                let user = requester.login.caller().map_or(&[][..], |caller| caller.name());
                let source = Source { address: &peer, user, ..Source::default() };
                metrics.activity.record_command(source, spec.name, duration);
            }
            if is_slow {
                metrics.slowlog.add(words, 2, duration, &peer, "");
            }
        }
        result
    }

    /// Returns the start time for [`App::record_keys`], if the activity is being recorded.
    #[inline]
    pub(super) fn start_recording(&self) -> Option<Instant> {
        self.metrics.activity.is_on().then(Instant::now)
    }

    /// Passes the keys of a request that has run to the activity recorder.
    #[inline]
    pub(super) fn record_keys<'a>(
        &self,
        started: Option<Instant>,
        db: DbIndex,
        keys: impl IntoIterator<Item = KeyUse<'a>>,
    ) {
        if let Some(started) = started {
            self.metrics.activity.record_keys(db, keys, started.elapsed());
        }
    }

    /// Waits for the end of CLIENT PAUSE. A stopping server does not wait for it.
    pub(super) async fn wait_for_pause(&self, is_write: bool) -> Result<(), Error> {
        let held = self.backend.services.dispatcher.current().and_then(|it| it.hold(is_write));
        let Some(held) = held else { return Ok(()) };
        tokio::select! {
            biased;
            () = held => Ok(()),
            () = Box::pin(self.stopping()) => Err(Error::Unavailable(Unavailable::Stopping)),
        }
    }

    /// Fails unless the user may select the database, and the cluster has it.
    pub(super) fn open_database(&self, requester: &Requester, db: DbIndex) -> Result<(), Failure> {
        if db != DbIndex::ZERO {
            let select =
                |user: &User| authorize_command(user, "select", &[db.to_string().as_bytes()]);
            requester.authorize(&self.access, select)?;
        }
        self.check_database(db)
    }

    /// Fails if strict slots rule out the database.
    pub(super) fn check_database(&self, db: DbIndex) -> Result<(), Failure> {
        if db != DbIndex::ZERO && self.backend.services.has_strict_slots {
            let message = "db must be 0 with --shards or --strict-slots";
            return Err(Failure::Invalid("invalid_query", message.to_owned()));
        }
        Ok(())
    }

    /// Converts a store error. A redirect repeats `uri` at the leader.
    pub(super) fn failure(&self, error: Error, uri: &Uri) -> Failure {
        let may_move = error != Error::Unknown && !uri.path().starts_with("/cluster/");
        if let Some(moved) = shards::moved(&self.backend.services, 0, uri).filter(|_| may_move) {
            return moved;
        } else if let Some(reason) = self.backend.services.successor.explain(&error) {
            return Failure::Busy(reason);
        }
        let cluster = self.backend.cluster();
        if error == Error::NoLeader
            && let Some(own) =
                Topology::new(&self.backend.services, &cluster).own_with_reported_leader()
            && let Some(leader) = own.cluster.leader
        {
            return Failure::from_store(Error::NotLeader { leader }, &own.cluster, uri);
        }
        Failure::from_store(error, &cluster, uri)
    }

    /// Reads a request body of at most `limit` bytes. A stopping server does not wait for it.
    pub(super) async fn receive(&self, content: Body, limit: usize) -> Result<Received, Failure> {
        let time = self.options.body_timeout;
        tokio::select! {
            biased;
            received = body::receive(content, limit, &self.budget, time) => received,
            () = self.stopping() => Err(Failure::Store(Error::Unavailable(Unavailable::Stopping))),
        }
    }

    /// Waits until the server stops.
    pub(super) async fn stopping(&self) {
        // No value is ever sent: dropping the sender is the signal.
        let _ = self.stopped.clone().changed().await;
    }
}
