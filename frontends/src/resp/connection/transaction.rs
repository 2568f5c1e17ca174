//! WATCH and EXEC: the two transaction commands that need the store.

use raftkv_storage::keyspace::command::{Batch, Pieces, Spec};
use raftkv_storage::keyspace::memory::TRANSACTION_OUT_OF_MEMORY;
use raftkv_storage::keyspace::{Reply, watch};

use super::context::Context;
use super::executor::Executor;
use super::socket::{REQUEST_COST_BYTES, Socket};
use crate::large::{self, Replies};
use crate::resp::commands::classify;
use crate::resp::errors;
use crate::resp::session::command_queue::CommandQueue;
use crate::resp::session::transaction::{Transaction, Watched};
use crate::resp::shared::stats::CallStatus;

/// WATCH: records the current version of each key, with a linearizable read.
pub(super) async fn watch(
    context: Context<'_>,
    transaction: &mut Transaction,
    executor: &mut Executor<'_>,
    socket: &mut Socket<'_>,
    keys: &[&[u8]],
) -> Reply {
    if transaction.queued().is_some() {
        return Reply::error("ERR WATCH inside MULTI is not allowed");
    }
    if let Err(error) = transaction.check_watch(keys, context.shared.options.max_request_bytes) {
        return error;
    }
    let slot = keys.first().map_or(errors::NO_KEY_SLOT, |key| errors::slot(key));
    let replies = match executor.submit(socket, watch::see(keys)).await {
        Ok(replies) => replies,
        Err(error) => return executor.error_reply(&error, slot),
    };
    let Some(Reply::Array(versions)) = replies.into_iter().next() else {
        return Reply::error("ERR WATCH could not read the versions of the keys");
    };
    for (key, version) in keys.iter().zip(versions) {
        if let Reply::Bulk(version) = version {
            transaction.watch(key, version);
        }
        socket.maybe_yield(key.len() + REQUEST_COST_BYTES).await;
    }
    Reply::Ok
}

/// Ends a transaction and executes its data commands as one batch, and so as one log entry.
///
/// Returns the queued commands with the replies of the data commands among them. If the transaction
/// aborts or fails, returns EXEC's whole reply as the error.
pub(super) async fn commit(
    context: Context<'_>,
    transaction: &mut Transaction,
    executor: &mut Executor<'_>,
    socket: &mut Socket<'_>,
    exec: &'static Spec,
) -> Result<(CommandQueue, Replies), Reply> {
    let ended = transaction.end();
    socket.set_transaction_bytes(transaction.bytes());
    let (queue, watched) = ended.inspect_err(|_| executor.count(exec, CallStatus::Failed))?;
    let (batch, slot) = build_batch(context, &queue, &watched).await;
    let mut replies = Vec::new();
    if !batch.is_empty() {
        replies = executor.submit(socket, batch).await.map_err(|error| {
            executor.count(exec, CallStatus::of_error(&error));
            executor.error_reply(&error, slot)
        })?;
    }
    if replies.last() == Some(&TRANSACTION_OUT_OF_MEMORY) {
        executor.count(exec, CallStatus::Failed);
        return Err(TRANSACTION_OUT_OF_MEMORY);
    }
    executor.count(exec, CallStatus::Done);
    let mut replies = Replies::from(replies);
    if !watched.is_empty() && replies.next() != Some(Reply::Ok) {
        return Err(Reply::NullArray);
    }
    Ok((queue, replies))
}

/// Returns the atomic batch of a transaction, and the slot of its first key.
async fn build_batch(
    Context { shared, client }: Context<'_>,
    queue: &CommandQueue,
    watched: &Watched,
) -> (Batch, u16) {
    let mut batch = Batch::new();
    batch.set_atomic();
    let mut slot = watched.first().map(|(key, _)| errors::slot(key));
    if !watched.is_empty() {
        let expected: Vec<&[u8]> =
            watched.iter().flat_map(|(key, version)| [&key[..], &version[..]]).collect();
        watch::guard(&mut batch, &expected);
    }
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
            continue;
        }
        slot = slot.or_else(|| first_slot(queued.spec, &args));
        if queued.is_tracked {
            shared.tracking.track_keys(client.id, queued.spec, &args).await;
        }
        large::push(batch.push_in_pieces(queued.spec.in_effect(&args), &args)).await;
    }
    (batch, slot.unwrap_or(errors::NO_KEY_SLOT))
}

fn first_slot(spec: &Spec, args: &[&[u8]]) -> Option<u16> {
    let first = spec.keys(args).next()?;
    args.get(first).map(|key| errors::slot(key))
}
