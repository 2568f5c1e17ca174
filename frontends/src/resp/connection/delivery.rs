//! Executes a pipeline batch and encodes its replies in request order.

use std::io;

use bytes::BytesMut;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Batch;

use super::Connection;
use crate::large::{self, Replies};
use crate::resp::encode::{Protocol, Step};
use crate::resp::errors;
use crate::resp::stats::Fate;
use crate::resp::turn::{Answer, Asked, Turn};
use crate::{Error, Unavailable};

/// An output buffer up to this size is kept while the client is idle: there may be ten thousand of
/// them.
const OUTPUT_KEPT_BYTES: usize = 16 * 1024;

impl Connection<'_> {
    /// Has the batch carried out and puts all answers into the output, in the order they were asked
    /// for.
    pub(super) async fn execute(&mut self, turn: &mut Turn, input: &[u8]) -> io::Result<()> {
        let mut rest = Some(std::mem::take(&mut turn.batch));
        let (mut done, mut error) = (Replies::default(), None);
        let mut local = 0;
        for answer in turn.order.drain(..) {
            match answer {
                Answer::Local(length) => {
                    self.output.extend_from_slice(&turn.local[local..local + length]);
                    local += length;
                    if self.output.len() >= self.server.options.max_output_bytes {
                        self.flush().await?;
                    }
                }
                Answer::Keyspace(Asked { row, key, is_silent }) => {
                    if done.len() == 0
                        && error.is_none()
                        && let Some(batch) = rest.take()
                    {
                        match self.submit_in_parts(batch).await {
                            Ok((replies, others)) => (done, rest) = (replies.into(), others),
                            Err(refusal) => error = Some(refusal),
                        }
                    }
                    let reply = match &error {
                        None => done.next(),
                        Some(error) => Some(errors::reply(error, &self.cluster, key.slot(input))),
                    };
                    let Some(reply) = reply else { continue };
                    let refused = error.as_ref().map(Fate::of_error);
                    self.tally.note(row, refused.unwrap_or_else(|| Fate::of(&reply)));
                    self.server.stats.note_reply(&reply);
                    self.send(reply, is_silent).await?;
                }
            }
        }
        assert!(done.len() == 0 && rest.is_none_or(|batch| batch.is_empty()), "all is answered");
        turn.local.clear();
        self.take_pushes();
        Ok(())
    }

    /// Has a batch carried out, or the first of its reads; then also returns the others.
    async fn submit_in_parts(
        &mut self,
        mut batch: Batch,
    ) -> Result<(Vec<Reply>, Option<Batch>), Error> {
        // What is refused at a follower is not in it.
        if self.session.reads_anywhere(false) {
            batch.set_for_any();
        }
        let (asked, again) = (batch.len(), batch.divisible());
        let replies = self.submit(batch).await?;
        let is_part = (1..asked).contains(&replies.len()) && again.is_some();
        assert!(is_part || replies.len() == asked, "a batch is answered command by command");
        let rest = again.filter(|_| is_part).map(|mut rest| {
            rest.skip(replies.len());
            rest
        });
        Ok((replies, rest))
    }

    /// Has a batch carried out that is not empty.
    pub(super) async fn submit(&mut self, mut batch: Batch) -> Result<Vec<Reply>, Error> {
        // Whoever is elected answers, if it is this node.
        self.look_at_cluster();
        self.refusal().await;
        batch.set_origin(self.client.id);
        self.server.stats.batches.add(1);
        let result = tokio::select! {
            biased;
            () = self.server.paused.wait(batch.has_writes()) => {
                self.server.kv.execute_for(self.client.global_id, batch).await
            }
            // What is paused has not begun.
            () = self.client.asked_to_stop() => Err(Error::Unavailable(Unavailable::Stopping)),
        };
        self.explained(result).await
    }

    /// Puts what the client is told unasked into the output, and returns whether there was any.
    /// Only when all that was asked for is answered: a change that a reply does not show stands
    /// behind it.
    pub(super) fn take_pushes(&mut self) -> bool {
        let Some(pushes) = self.client.pushes.take() else { return false };
        // Who has gone back to RESP2 meanwhile cannot read them.
        if self.session.protocol == Protocol::Resp3 {
            self.output.extend_from_slice(&pushes);
        }
        true
    }

    /// Encodes a reply into the output, which is sent whenever it is full; or, if the client wants
    /// none, drops it, away from the loop if that takes long.
    pub(super) async fn send(&mut self, reply: Reply, is_silent: bool) -> io::Result<()> {
        if is_silent {
            if large::are_many([&reply]) {
                large::free(reply);
            }
            return Ok(());
        }
        let (protocol, limit) = (self.session.protocol, self.server.options.max_output_bytes);
        let mut step = self.encoder.start(reply, protocol, &mut self.output, limit);
        while step != Step::Done {
            self.flush().await?;
            if let Step::Large(bytes) = step {
                self.write_large(bytes).await?;
            }
            step = self.encoder.resume(protocol, &mut self.output, limit);
        }
        if self.output.len() >= limit {
            self.flush().await?;
        }
        Ok(())
    }

    /// Memory that one large request or reply needed is not kept for the small ones that follow.
    pub(super) fn shrink(&mut self) {
        if self.input.is_empty() && self.input.capacity() > self.read_bytes {
            self.input = Vec::new();
        }
        if self.backlog.bytes() == 0 {
            self.backlog.clear();
        }
        if self.output.capacity() > OUTPUT_KEPT_BYTES {
            self.output = BytesMut::new();
        }
    }
}
