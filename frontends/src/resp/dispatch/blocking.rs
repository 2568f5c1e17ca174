//! Blocking commands (BLPOP, XREAD BLOCK and others), from the first attempt to the reply.
//!
//! The socket is still read while the client is blocked. A disconnect cancels the wait, so that no
//! element is popped for a client that is gone. Other input is kept for later, up to the client
//! buffer limit.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use raftkv_proxy::protocol::{Notice, put_command};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::NO_AUTH;
use raftkv_storage::keyspace::command::{Batch, lookup};
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::keyspace::waits::{BlockedCall, Call, is_nothing};
use raftkv_storage::outcome::{Error, Unavailable};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::context::ClientContext;
use super::executor::Executor;
use super::follower;
use super::recorder::Recorder;
use super::sink::Sink;
use crate::resp::codec::encode::{Protocol, encode};
use crate::resp::session::Session;
use crate::resp::shared::blocked_keys::BlockedKeys;
use crate::resp::shared::in_flight::Due;
use crate::resp::shared::registry::{Client, Unblock};
use crate::resp::shared::tracking::TrackedRequest;
use crate::services::metrics::Occupant;
use crate::services::metrics::commands::CallStatus;
use crate::services::metrics::slowlog::Words;

/// A validated blocking command.
pub(super) struct BlockingCall<'a> {
    pub(super) words: Words<'a>,
    pub(super) call: Call,
    /// Zero means no timeout.
    pub(super) timeout_ms: u64,
    /// The slot of the first key.
    pub(super) slot: u16,
    /// Whether its keys are tracked for client-side caching.
    pub(super) is_tracked: bool,
}

/// The end of a wait.
struct Wakeup {
    result: Result<Reply, Error>,
    /// Set if CLIENT UNBLOCK interrupted the wait.
    unblocked: Option<Unblock>,
    /// The time of the first attempt, without the time that the client was blocked.
    duration: Duration,
    has_blocked: bool,
}

/// Marks a client as blocked in CLIENT LIST and in the metrics, until it is dropped.
struct BlockedGuard<'a> {
    client: &'a Client,
    since: Instant,
    _counted: Occupant<'a>,
}

impl<'a> BlockedGuard<'a> {
    fn new(ClientContext { shared, client }: ClientContext<'a>, keys: BlockedKeys) -> Self {
        client.set_blocked(Some(keys));
        Self { client, since: Instant::now(), _counted: shared.metrics.blocked_clients.enter() }
    }
}

impl Drop for BlockedGuard<'_> {
    fn drop(&mut self) {
        self.client.set_blocked(None);
    }
}

/// Runs a blocking command and returns its reply, or `None` if the connection must close. All
/// earlier replies must be in the sink.
pub(super) async fn run(
    context: ClientContext<'_>,
    session: &mut Session,
    executor: &mut Executor<'_>,
    sink: &mut impl Sink,
    BlockingCall { words, mut call, mut timeout_ms, slot, is_tracked }: BlockingCall<'_>,
) -> io::Result<Option<Reply>> {
    if let Some(request) = executor.proxied()
        && let Some(recorded) = request.take_recorded_reply()
    {
        return Ok(Some(recorded.unwrap_or_else(|error| executor.error_reply(&error, slot))));
    }
    let prepared = match executor.failure_for(call.spec.is_write()) {
        Some(error) => Err(error),
        None if executor.proxied().is_none() => Ok(None),
        None => {
            Box::pin(prepare_proxied(session, executor, sink, &mut call, &mut timeout_ms)).await
        }
    };
    let dedup_id = match prepared {
        Ok(dedup_id) => dedup_id,
        Err(error) => {
            let status = CallStatus::of_error(&error);
            Recorder(context).record(session.db, words, status, Duration::ZERO);
            return Ok(Some(executor.error_reply(&error, slot)));
        }
    };
    // Earlier replies must not be held back by the wait.
    sink.flush_all().await?;
    let is_write = call.spec.is_write();
    executor.refresh_cluster();
    if let Err(error) = executor.admit(sink, (is_write, || is_write), true).await {
        Recorder(context).record(session.db, words, CallStatus::of_error(&error), Duration::ZERO);
        return Ok((!sink.is_at_eof()).then(|| executor.error_reply(&error, slot)));
    }
    let call_bytes = call.memory_bytes();
    if !sink.try_reserve(call_bytes) {
        return Ok(Some(context.buffer_limit_error("blocked clients hold too much memory")));
    }
    executor.expire_barrier();
    session.publish(context.client);
    let begin = || Box::pin(begin_tracking(context, &call, is_tracked));
    let tracked = if session.caching.is_on() { Some(begin().await) } else { None };
    let shared = context.shared;
    let is_routed = session.is_standalone
        || !is_write && executor.is_serving_follower() && follower::reads_keys(context, session);
    let wakeup = wait(context, session, sink, (call, dedup_id), timeout_ms, is_routed).await?;
    let Some(Wakeup { result, unblocked, duration, has_blocked }) = wakeup else { return Ok(None) };
    sink.release(call_bytes);
    if let Some(request) = tracked.filter(|_| result.is_ok()) {
        Box::pin(shared.tracking.answer(context.client.id, *request, 1, None)).await;
    }
    session.refresh_login(context.shared, context.client);
    let is_empty = result.as_ref().is_ok_and(|reply| is_nothing(reply) || *reply == NO_AUTH);
    if session.login.is_deleted() && is_empty {
        return Ok(None);
    }
    if sink.has_overflowed() && result.as_ref().is_ok_and(is_nothing) {
        return Ok(None);
    }
    let result = executor.redirect_after_election(sink, result).await;
    let status = result.as_ref().err().map(CallStatus::of_error);
    let reply = final_reply(context, sink, result, unblocked)
        .unwrap_or_else(|error| executor.error_reply(&error, slot));
    if status.is_none() {
        session.login.note_replies(std::slice::from_ref(&reply));
    }
    let status = status.unwrap_or_else(|| CallStatus::of(&reply));
    Recorder(context).record(session.db, words, status, duration);
    if has_blocked {
        Box::pin(shared.runtimes.pace()).await;
    }
    Ok(Some(reply))
}

/// Returns the reply for the result of a wait, and reserves its memory.
fn final_reply(
    context: ClientContext<'_>,
    sink: &mut impl Sink,
    result: Result<Reply, Error>,
    unblocked: Option<Unblock>,
) -> Result<Reply, Error> {
    let reply = result?;
    if !is_nothing(&reply) {
        let held = context.new_reservation().inspect(|it| it.hold(std::slice::from_ref(&reply)));
        sink.hold_replies(held.filter(|it| !it.is_empty()));
        Ok(reply)
    } else if unblocked == Some(Unblock::Error) {
        Ok(Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK"))
    } else if context.client.is_stopping() {
        Err(Error::Unavailable(Unavailable::Stopping))
    } else {
        // Redis' timeout reply, even for commands that return a plain null inside a transaction.
        Ok(Reply::NullArray)
    }
}

/// Prepares a proxy's call to continue on another node, and returns its ID. There it must wait only
/// for the rest of its timeout, and XREAD's `$` must mean the same entry as here.
async fn prepare_proxied(
    session: &Session,
    executor: &mut Executor<'_>,
    sink: &mut impl Sink,
    call: &mut Call,
    timeout_ms: &mut u64,
) -> Result<Option<DedupId>, Error> {
    let streams = if call.spec.name == "xread" { call.waited_keys().len() } else { 0 };
    let ids = call.args.len() - streams..call.args.len();
    let unpinned = Vec::from_iter(ids.filter(|at| call.args[*at] == b"$"));
    let range = lookup(b"xrevrange").expect("the table has XREVRANGE");
    let mut batch = Batch::new();
    batch.select(session.db);
    batch.set_atomic();
    for at in &unpinned {
        batch.push(range, &[&call.args[at - streams], b"+", b"-", b"COUNT", b"1"]);
    }
    if !unpinned.is_empty() {
        for (at, last) in unpinned.into_iter().zip(executor.submit(sink, batch).await?) {
            // The call itself reports a wrong type.
            let Reply::Array(entries) = last else { continue };
            call.args[at] =
                entries.first().map_or(Some(b"0-0".into()), entry_id).ok_or(Error::NoLeader)?;
        }
        let mut command = BytesMut::new();
        put_command(&mut command, &[&[call.spec.name.as_bytes()], &call.args()[..]].concat());
        sink.put_notice(&Notice::Pinned(command.into()));
    }
    let Some(request) = executor.proxied() else { return Ok(None) };
    if *timeout_ms > 0 {
        *timeout_ms = timeout_ms.saturating_sub(request.waited_ms).max(1);
    }
    request.submit(call.spec.is_write())
}

/// Returns the ID of a stream entry, in any of the forms that a reply can have.
fn entry_id(entry: &Reply) -> Option<Vec<u8>> {
    let mut encoded = BytesMut::new();
    encode(entry.clone(), Protocol::Resp2, &mut encoded);
    // The lines are the length of the entry, the length of its ID, and the ID.
    Some(encoded[..].split(|byte| *byte == b'\n').nth(2)?.trim_ascii().to_vec())
}

async fn begin_tracking(
    ClientContext { shared, client }: ClientContext<'_>,
    call: &Call,
    is_tracked: bool,
) -> Box<TrackedRequest> {
    let (args, mut request) = (call.args(), Box::<TrackedRequest>::default());
    request.add(call.spec, &args, is_tracked).await;
    // Only a move names a key on which it does not wait.
    let destination = call.spec.keys(&args).nth(call.waited_keys().len());
    request.destination = destination.and_then(|at| args.get(at)).map(|key| key.to_vec().into());
    shared.tracking.begin(client.id, &request);
    request
}

/// Waits for the store's result, or returns `None` if the client disconnects while blocked.
///
/// A timeout or interruption drops `cancel` and still awaits the result, because an element may
/// have been popped already.
async fn wait(
    context @ ClientContext { shared, client }: ClientContext<'_>,
    session: &Session,
    sink: &mut impl Sink,
    (call, dedup_id): (Call, Option<DedupId>),
    timeout_ms: u64,
    is_routed: bool,
) -> io::Result<Option<Wakeup>> {
    let timeout = Duration::from_millis(timeout_ms);
    let deadline = Instant::now().checked_add(timeout).filter(|_| timeout_ms > 0);
    let (on_blocked, mut blocked) = oneshot::channel::<()>();
    let (mut may_block, mut guard) = (true, None::<BlockedGuard<'_>>);
    let (cancel, cancelled) = oneshot::channel::<()>();
    // A shutdown that has already been signalled is not signalled again.
    let mut cancel = (!client.is_stopping()).then_some(cancel);
    let keys = BlockedKeys::of(&call, session.db, deadline.is_some());
    let result = async {
        let caller = session.login.caller().cloned();
        let call = BlockedCall { call, db: session.db, dedup_id, caller };
        let started = Instant::now();
        let store = &shared.backend.store;
        let result = store.block(call, client.id, is_routed, on_blocked, cancelled);
        (started, result.await)
    };
    tokio::pin!(result);
    let mut unblocked = None;
    loop {
        // A half-closed client still gets an element that is available at once.
        if sink.is_at_eof() && guard.is_some() {
            return Ok(None);
        }
        if sink.has_overflowed() {
            cancel = None;
        }
        let has_deadline = deadline.is_some() && cancel.is_some();
        tokio::select! {
            biased;
            (started, result) = &mut result => {
                let has_blocked = guard.is_some();
                let duration = guard.map_or_else(Instant::now, |guard| guard.since) - started;
                return Ok(Some(Wakeup { result, unblocked, duration, has_blocked }));
            }
            has_blocked = &mut blocked, if may_block => {
                may_block = false;
                guard = has_blocked.ok().map(|()| BlockedGuard::new(context, keys.clone()));
                if guard.is_some() {
                    context.release_invalidations(session, Due::AfterWrite);
                }
            }
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if has_deadline => {
                cancel = None;
            }
            () = client.notified() => {
                unblocked = unblocked.or(client.take_unblock());
                if unblocked.is_some() || client.is_stopping() {
                    cancel = None;
                }
                if guard.is_some() {
                    context.release_invalidations(session, Due::AfterWrite);
                }
                if sink.send_pushes(session.protocol).await? {
                    sink.flush_all().await?;
                }
            }
            read = sink.watch_input(true) => read?,
        }
    }
}
