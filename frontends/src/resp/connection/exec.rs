//! WATCH and EXEC: the two commands of a transaction that ask the keyspace.

use std::io;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Batch, Pieces, Spec};
use raftkv_storage::keyspace::memory::TRANSACTION_OUT_OF_MEMORY;
use raftkv_storage::keyspace::watch;

use super::{Connection, Flow, REQUEST_BYTES};
use crate::large::{self, Replies};
use crate::resp::command_queue::CommandQueue;
use crate::resp::registry::Client;
use crate::resp::session::{self, Outcome, answers};
use crate::resp::stats::Fate;
use crate::resp::transaction::Watched;
use crate::resp::{Server, encode, errors};

impl Connection<'_> {
    /// WATCH: sees what the keys are like, as any read does.
    pub(super) async fn watch(&mut self, keys: &[&[u8]]) -> Reply {
        if self.session.transaction.queued().is_some() {
            return Reply::error("ERR WATCH inside MULTI is not allowed");
        }
        let max_bytes = self.server.options.max_request_bytes;
        if let Err(error) = self.session.transaction.check_watch(keys, max_bytes) {
            return error;
        }
        let slot = keys.first().map_or(errors::NO_KEY_SLOT, |key| errors::slot(key));
        let replies = match self.submit(watch::see(keys)).await {
            Ok(replies) => replies,
            Err(error) => return errors::reply(&error, &self.cluster, slot),
        };
        let Some(Reply::Array(seen)) = replies.into_iter().next() else {
            return Reply::error("ERR the keys could not be looked at");
        };
        for (key, seen) in keys.iter().zip(seen) {
            if let Reply::Bulk(seen) = seen {
                self.session.transaction.watch(key, seen);
            }
            self.give_way(key.len() + REQUEST_BYTES).await;
        }
        Reply::Ok
    }

    /// EXEC: one batch for the keyspace, so one entry of the log; what the session answers by
    /// itself is answered when that is done, in its place.
    pub(super) async fn exec(&mut self, exec: &'static Spec, is_silent: bool) -> io::Result<Flow> {
        let (queue, watched) = match self.session.transaction.end() {
            Ok(ended) => ended,
            Err(error) => {
                self.tally.note(exec, Fate::Failed);
                return self.reply_to_exec(error, is_silent).await;
            }
        };
        let (batch, slot) = batch_of(self.server, self.client, &queue, &watched).await;
        let is_guarded = !watched.is_empty();
        let mut replies = Vec::new();
        if !batch.is_empty() {
            match self.submit(batch).await {
                Ok(done) => replies = done,
                Err(error) => {
                    self.tally.note(exec, Fate::of_error(&error));
                    let error = errors::reply(&error, &self.cluster, slot);
                    return self.reply_to_exec(error, is_silent).await;
                }
            }
        }
        if replies.last() == Some(&TRANSACTION_OUT_OF_MEMORY) {
            self.tally.note(exec, Fate::Failed);
            return self.reply_to_exec(TRANSACTION_OUT_OF_MEMORY, is_silent).await;
        }
        self.tally.note(exec, Fate::Done);
        let mut replies = Replies::from(replies);
        if is_guarded && replies.next() != Some(Reply::Ok) {
            return self.reply_to_exec(Reply::NullArray, is_silent).await;
        }
        self.reply_to_each(&queue, replies, is_silent).await
    }

    /// Answers the commands of a transaction, in their order. Each reply is in the protocol that
    /// holds where its command stands: one of those before it may have been HELLO.
    async fn reply_to_each(
        &mut self,
        queue: &CommandQueue,
        mut replies: Replies,
        is_silent: bool,
    ) -> io::Result<Flow> {
        if !is_silent {
            encode::length(b'*', queue.len(), &mut self.output);
        }
        let mut flow = Flow::More;
        self.session.in_exec = Some(queue.len());
        for queued in queue.iter() {
            self.give_way(REQUEST_BYTES).await;
            let args = queued.args;
            let reply = if answers(queued.spec, &args) {
                let reply =
                    match self.session.run(self.server, self.client, queued.spec, &args).await {
                        Outcome::Reply(reply) | Outcome::Always(reply) => reply,
                        // Redis leaves a gap, and then nobody knows where the next reply begins.
                        Outcome::Silence => Reply::Null,
                        Outcome::Close(reply) => {
                            flow = Flow::Close;
                            reply
                        }
                    };
                self.give_way(reply.bytes()).await;
                reply
            } else {
                replies.next().unwrap_or(Reply::Null)
            };
            let row = session::row(queued.spec, &args).unwrap_or(queued.spec);
            self.tally.note(row, Fate::of(&reply));
            self.server.stats.note_reply(&reply);
            self.send(reply, is_silent).await?;
        }
        self.session.in_exec = None;
        self.session.caching.end_transaction();
        self.take_pushes();
        Ok(flow)
    }

    async fn reply_to_exec(&mut self, reply: Reply, is_silent: bool) -> io::Result<Flow> {
        self.server.stats.note_reply(&reply);
        self.send(reply, is_silent).await?;
        self.take_pushes();
        Ok(Flow::More)
    }
}

/// Returns what the keyspace is asked for, and the slot of its first key.
async fn batch_of(
    server: &Server,
    client: &Client,
    queue: &CommandQueue,
    watched: &Watched,
) -> (Batch, u16) {
    let mut batch = Batch::new();
    batch.set_atomic();
    let mut slot = watched.first().map(|(key, _)| errors::slot(key));
    if !watched.is_empty() {
        let seen: Vec<&[u8]> =
            watched.iter().flat_map(|(key, seen)| [&key[..], &seen[..]]).collect();
        watch::guard(&mut batch, &seen);
    }
    let (mut copied, mut remaining) = (0, queue.bytes());
    for queued in queue.iter() {
        let args = queued.args;
        let bytes = CommandQueue::cost(&args);
        batch.reserve(remaining);
        remaining -= bytes;
        copied += bytes + REQUEST_BYTES;
        if copied >= Pieces::BYTES {
            copied = 0;
            tokio::task::yield_now().await;
        }
        if answers(queued.spec, &args) {
            continue;
        }
        slot = slot.or_else(|| first_slot(queued.spec, &args));
        if queued.is_tracked {
            server.tracking.remember_keys(client.id, queued.spec, &args).await;
        }
        large::push(batch.push_in_pieces(queued.spec.in_effect(&args), &args)).await;
    }
    (batch, slot.unwrap_or(errors::NO_KEY_SLOT))
}

fn first_slot(spec: &Spec, args: &[&[u8]]) -> Option<u16> {
    let first = spec.keys(args).next()?;
    args.get(first).map(|key| errors::slot(key))
}
