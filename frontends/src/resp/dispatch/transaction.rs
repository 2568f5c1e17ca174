//! WATCH and EXEC: the two transaction commands that need the store.

use std::io;
use std::time::Instant;

use raftkv_storage::keyspace::acl::TRANSACTION_DENIED;
use raftkv_storage::keyspace::command::{Batch, Pieces, WATCHED_KEY_CHANGED, is_discarded};
use raftkv_storage::keyspace::memory::TRANSACTION_OUT_OF_MEMORY;
use raftkv_storage::keyspace::{DbIndex, Reply, watch};
use raftkv_support::task::out_of_line;

use super::context::ClientContext;
use super::executor::Executor;
use super::follower;
use super::recorder::{Recorder, Submitted};
use super::request::first_slot;
use super::sink::{REQUEST_COST_BYTES, Sink};
use super::subscription::{Tentative, Verb};
use crate::large;
use crate::large::Replies;
use crate::resp::commands::classify::Command;
use crate::resp::commands::outcome::Outcome;
use crate::resp::commands::{self, classify};
use crate::resp::errors::{self, Failure};
use crate::resp::session::Session;
use crate::resp::session::call_kind::CallKind;
use crate::resp::session::command_queue::{CommandQueue, Queued};
use crate::resp::session::transaction::Watched;
use crate::resp::shared::tracking::TrackedRequest;
use crate::services::metrics::commands::{CallStatus, Timing};
use crate::services::metrics::slowlog::{Selection, Words};

/// The queued commands of a transaction with the replies of the data commands among them. If it has
/// aborted or failed, EXEC's whole reply.
type Committed<Q> = Result<(Q, Replies), (Reply, CallStatus)>;

/// WATCH: records the current version of each key, with a linearizable read.
pub(super) async fn watch(
    context: ClientContext<'_>,
    session: &mut Session,
    executor: &mut Executor<'_>,
    sink: &mut impl Sink,
    keys: &[&[u8]],
) -> Result<Reply, Failure> {
    let (mut batch, slot) = watch_batch(context, session, keys)?;
    executor.route_on_follower(sink, &mut batch, || follower::serves_watch(context, session)).await;
    let mut replies = executor.submit(sink, batch).await.map_err(|it| executor.fail(&it, slot))?;
    Ok(keep_versions(context, session, sink, keys, replies.pop()).await)
}

/// Checks a WATCH. Returns the batch that reads its versions, and the slot of its first key.
pub(super) fn watch_batch(
    context: ClientContext<'_>,
    Session { transaction, db, login, .. }: &mut Session,
    keys: &[&[u8]],
) -> Result<(Batch, u16), Reply> {
    if transaction.queued().is_some() {
        return Err(Reply::error("ERR WATCH inside MULTI is not allowed"));
    }
    transaction.check_watch(keys, context.shared.options.max_request_bytes)?;
    let mut batch = watch::start(keys).in_database(*db);
    login.attach_caller(&mut batch);
    Ok((batch, keys.first().map_or(errors::NO_KEY_SLOT, |key| errors::slot(key))))
}

/// Watches keys with the versions that the store has returned. Returns WATCH's reply.
pub(super) async fn keep_versions(
    context: ClientContext<'_>,
    Session { transaction, db, .. }: &mut Session,
    sink: &mut impl Sink,
    keys: &[&[u8]],
    versions: Option<Reply>,
) -> Reply {
    let versions = match versions {
        Some(Reply::Array(versions)) => versions,
        Some(error @ Reply::Error(_)) => return error,
        _ => return Reply::error("ERR WATCH could not read the versions of the keys"),
    };
    // Deferred WATCH commands may have added keys since this one was checked.
    if let Err(error) = transaction.check_watch(keys, context.shared.options.max_request_bytes) {
        return error;
    }
    for (key, version) in keys.iter().zip(versions) {
        if let Reply::Bulk(version) = version {
            transaction.watch(*db, key, version);
        }
        sink.maybe_yield(key.len() + REQUEST_COST_BYTES).await;
    }
    Reply::Ok
}

/// EXEC: commits the data commands, then replies.
///
/// The pipeline must be empty. Returns whether the connection stays open.
pub(super) async fn exec(
    context: ClientContext<'_>,
    session: &mut Session,
    executor: &mut Executor<'_>,
    sink: &mut impl Sink,
    exec: Words<'_>,
    is_silent: bool,
) -> io::Result<bool> {
    let (mut subscriptions, queue) = (Tentative::default(), &mut CommandQueue::default());
    let committed = commit(context, session, executor, sink, &mut subscriptions).await;
    sink.send_invalidations(session.protocol);
    let committed = match committed {
        Ok((commands, replies)) => {
            *queue = commands;
            Ok((&*queue, replies))
        }
        Err(failure) => {
            subscriptions.cancel(context).await;
            sink.release_replies().await;
            Err(failure)
        }
    };
    let outcome = (committed, executor.take_submitted());
    let stays_open = reply(context, session, sink, exec, outcome, is_silent).await?;
    session.caching.end_transaction();
    sink.release_replies().await;
    Ok(stays_open)
}

/// Replies to each queued command in order. Session commands run when their reply is due, so a
/// HELLO affects only the later replies. Returns whether the connection stays open.
pub(super) async fn reply(
    context: ClientContext<'_>,
    session: &mut Session,
    sink: &mut impl Sink,
    exec: Words<'_>,
    (committed, submitted): (Committed<&CommandQueue>, Submitted),
    is_silent: bool,
) -> io::Result<bool> {
    let (ClientContext { shared, client }, recorder) = (context, Recorder(context));
    let (queue, mut replies) = match committed {
        Ok(committed) => committed,
        Err((reply, status)) => {
            recorder.record_shared(session.db, exec, status, submitted);
            if status != CallStatus::Rejected {
                recorder.show(session.db, exec);
            }
            shared.stats.note_reply(&reply);
            return sink.send(reply, session.protocol, is_silent).await.map(|()| true);
        }
    };
    recorder.record_shared(session.db, exec, CallStatus::Done, submitted);
    let mut batch = BatchRecorder::new(context, submitted, queue, replies.len());
    if !is_silent {
        sink.begin_array(queue.len());
    }
    let (mut stays_open, mut has_confirmations) = (true, false);
    session.in_exec = Some(queue.len());
    for queued in queue.iter() {
        sink.maybe_yield(REQUEST_COST_BYTES).await;
        let (spec, args) = (queued.spec, &queued.args[..]);
        let command = Command::new(spec, args);
        let is_local = command.kind != CallKind::Data;
        let started = is_local.then(Instant::now);
        let reply = if let Some(verb) = Verb::of(command) {
            has_confirmations = true;
            out_of_line(|| confirm(context, session, sink, verb, args)).await?
        } else if is_local {
            let outcome = out_of_line(|| commands::run(session, shared, client, spec, args)).await;
            stays_open &= !matches!(outcome, Outcome::Close(_));
            let reply = outcome.into_element(shared);
            sink.maybe_yield(reply.bytes()).await;
            Some(reply)
        } else {
            Some(replies.next().unwrap_or(Reply::Null))
        };
        let status = reply.as_ref().map_or(CallStatus::Done, CallStatus::of);
        batch.record(&queued, status, started, session.db);
        let Some(reply) = reply else { continue };
        shared.stats.note_reply(&reply);
        sink.send(reply, session.protocol, is_silent).await?;
    }
    recorder.show(session.db, exec);
    session.in_exec = None;
    if has_confirmations {
        out_of_line(|| shared.directory.synced()).await;
    }
    Ok(stays_open)
}

/// Records the commands of a committed transaction, as their replies become due.
struct BatchRecorder<'a> {
    context: ClientContext<'a>,
    timing: Timing,
    slow: Option<Selection>,
}

impl<'a> BatchRecorder<'a> {
    /// `count` is the number of data commands, which share the duration of the batch.
    fn new(
        context: ClientContext<'a>,
        submitted: Submitted,
        queue: &CommandQueue,
        count: usize,
    ) -> Self {
        let (metrics, Submitted { duration, is_read, .. }) = (&context.shared.metrics, submitted);
        metrics.record_commands(duration, count as u64, is_read);
        let slow = metrics.slowlog.select(duration, queue.specs().filter(|it| !it.is_session()));
        Self {
            context,
            timing: submitted.timing(count),
            slow: slow.filter(|_| !submitted.is_repeat),
        }
    }

    /// `started` is set for a session command, which has a duration of its own.
    fn record(
        &mut self,
        queued: &Queued<'_>,
        status: CallStatus,
        started: Option<Instant>,
        db: DbIndex,
    ) {
        let (metrics, recorder) = (&self.context.shared.metrics, Recorder(self.context));
        let (args, duration) = (&queued.args[..], self.timing.duration);
        let spec = classify::resolve(queued.spec, args).unwrap_or(queued.spec);
        if started.is_none() {
            metrics.commands.record(spec, status, 1, self.timing);
        }
        let is_slow =
            started.is_none() && self.slow.as_mut().is_some_and(|it| it.takes(queued.spec));
        let is_watched = started.is_none() && metrics.activity.is_on();
        if started.is_none() && !is_slow && !is_watched && !metrics.monitors.is_on() {
            return;
        }
        let words = Words { spec, name: &queued.spelling.apply(queued.spec), args };
        recorder.show(db, words);
        if is_watched {
            recorder.record_activity(db, words, self.timing);
        }
        if let Some(started) = started {
            recorder.record(db, words, status, started.elapsed());
        } else if is_slow {
            recorder.log_slow(words, args.len() + 1, duration);
        }
    }
}

/// Runs a queued subscription command and returns its error, if any. As in Redis, each name is
/// confirmed, although EXEC's array counts one element for the command.
async fn confirm(
    context: ClientContext<'_>,
    session: &mut Session,
    sink: &mut impl Sink,
    verb: Verb,
    args: &[&[u8]],
) -> io::Result<Option<Reply>> {
    if let Err(error) = verb.check_queued(args) {
        return Ok(Some(error));
    }
    for name in verb.names(context, args) {
        match verb.apply(context, session, name) {
            Ok(confirmation) => sink.send_encoded(&confirmation).await?,
            Err(error) => return Ok(Some(error)),
        }
        sink.maybe_yield(REQUEST_COST_BYTES).await;
    }
    Ok(None)
}

/// Ends a transaction and executes its data commands as one batch, and so as one log entry.
async fn commit(
    context: ClientContext<'_>,
    session: &mut Session,
    executor: &mut Executor<'_>,
    sink: &mut impl Sink,
    subscriptions: &mut Tentative,
) -> Committed<CommandQueue> {
    let is_kept = follower::keeps_transaction(context, session);
    let ended = session.transaction.end();
    sink.set_transaction_bytes(session.transaction.bytes());
    let (queue, watched) = ended.map_err(|error| (error, CallStatus::Failed))?;
    let started = subscriptions.start(context, executor, sink, &queue).await;
    started.map_err(|failure| (context.shared.encode(failure), CallStatus::Rejected))?;
    let (mut batch, slot) = build_batch(session, &queue, &watched).await;
    let mut replies = Vec::new();
    let uses_store = |Queued { spec, args, .. }| {
        matches!(
            Command::new(spec, &args).kind,
            CallKind::Data | CallKind::Wait | CallKind::UsesStore { .. }
        )
    };
    if let Some(error) = executor.failure().filter(|_| queue.iter().any(uses_store)) {
        return Err((executor.error_reply(&error, slot), CallStatus::of_error(&error)));
    }
    if !batch.is_empty() {
        let serves = |it: Queued<'_>| follower::serves(context, session, it.spec, &it.args);
        let is_served = || is_kept || watched.is_empty() && data_commands(&queue).all(serves);
        executor.route_on_follower(sink, &mut batch, is_served).await;
        if session.caching.is_on() {
            executor.track_next(Box::pin(tracked_request(&batch, &queue, watched.len())).await);
        }
        let result = executor.submit(sink, batch).await;
        replies = result
            .map_err(|error| (executor.error_reply(&error, slot), CallStatus::of_error(&error)))?;
    }
    session.login.note_replies(&replies);
    check_replies(replies, watched.len()).map(|replies| (queue, replies))
}

/// Returns the commands of a transaction, for client-side caching. Its batch begins with `guards`.
async fn tracked_request(batch: &Batch, queue: &CommandQueue, guards: usize) -> TrackedRequest {
    let mut flags = vec![false; guards];
    flags.extend(data_commands(queue).map(|queued| queued.is_tracked));
    let mut request = TrackedRequest::default();
    request.add_batch(batch, &mut flags.into_iter()).await;
    request
}

/// Returns the replies of a transaction without those of its `guards`, or else EXEC's whole reply.
pub(super) fn check_replies(
    mut replies: Vec<Reply>,
    guards: usize,
) -> Result<Replies, (Reply, CallStatus)> {
    if replies.last() == Some(&WATCHED_KEY_CHANGED) {
        return Err((Reply::NullArray, CallStatus::Done));
    }
    let is_discarded = is_discarded(&replies);
    let is_refusal = |reply: &mut Reply| {
        is_discarded || [TRANSACTION_OUT_OF_MEMORY, TRANSACTION_DENIED].contains(reply)
    };
    if let Some(refusal) = replies.pop_if(is_refusal) {
        return Err((refusal, CallStatus::Failed));
    }
    let mut replies = Replies::from(replies);
    for _ in 0..guards {
        match replies.next() {
            Some(Reply::Ok) => {}
            // A null would tell the client that nothing ran, which an error does not prove.
            Some(error @ Reply::Error(_)) => return Err((error, CallStatus::Failed)),
            _ => return Err((Reply::NullArray, CallStatus::Done)),
        }
    }
    Ok(replies)
}

/// Returns whether a transaction can be a step of a pipeline: its session commands may run late,
/// and none of its data commands needs a worker thread. It must end in the database in which it
/// begins, because later commands are batched before it is known to commit. It must have no WAIT,
/// which would report success although the store has refused an earlier write of the pipeline.
pub(super) fn is_deferrable(session: &Session, queue: &CommandQueue) -> bool {
    let mut db = session.db;
    let is_deferrable = |Queued { spec, args, .. }| {
        if let Some(selected) = classify::selected_database(spec, &args) {
            db = selected;
            true
        } else if classify::is_session_call(spec, &args) {
            match Command::new(spec, &args).kind {
                CallKind::Ping | CallKind::Stateless => true,
                CallKind::Wait => false,
                _ => classify::is_deferrable(session, spec, &args),
            }
        } else {
            !spec.is_heavy()
        }
    };
    queue.iter().all(is_deferrable) && db == session.db
}

/// Returns the queued commands that the store runs.
pub(super) fn data_commands(queue: &CommandQueue) -> impl Iterator<Item = Queued<'_>> {
    queue.iter().filter(|queued| !classify::is_session_call(queued.spec, &queued.args))
}

/// Returns the atomic batch of a transaction, and the slot of its first key.
pub(super) async fn build_batch(
    session: &Session,
    queue: &CommandQueue,
    watched: &Watched,
) -> (Batch, u16) {
    let mut batch = Batch::new();
    batch.set_atomic();
    let mut slot = watched.values().flatten().next().map(|(key, _)| errors::slot(key));
    for (db, keys) in watched {
        batch.select(*db);
        let expected: Vec<&[u8]> =
            keys.iter().flat_map(|(key, version)| [&key[..], &version[..]]).collect();
        watch::guard(&mut batch, &expected);
    }
    batch.select(session.db);
    let mut is_forwardable = watched.is_empty();
    let (mut copied, mut remaining) = (0, queue.bytes());
    for queued in queue.iter() {
        let args = queued.args;
        let bytes = CommandQueue::cost(&args);
        batch.reserve(remaining);
        remaining -= bytes;
        copied += bytes + REQUEST_COST_BYTES;
        if copied >= Pieces::BYTES {
            copied = 0;
            tokio::task::yield_now().await;
        }
        if classify::is_session_call(queued.spec, &args) {
            if let Some(db) = classify::selected_database(queued.spec, &args) {
                batch.select(db);
            }
            continue;
        }
        is_forwardable &= classify::is_forwardable(queued.spec);
        slot = slot.or_else(|| first_slot(queued.spec, &args));
        large::push(batch.push_in_pieces(queued.spec.in_effect(&args), &args)).await;
    }
    session.login.attach_caller(&mut batch);
    if is_forwardable {
        batch.set_forwardable();
    }
    (batch, slot.unwrap_or(errors::NO_KEY_SLOT))
}
