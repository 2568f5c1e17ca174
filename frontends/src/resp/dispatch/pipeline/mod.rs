//! Pipeline batch: collects the data commands of one read into a batch, and merges the
//! store's replies with local ones in request order.
//!
//! ```text
//! GET a · PING · SET b 1 · FOO      one read
//! batch:  GET a, SET b 1            one call to the store
//! local:  +PONG  -ERR unknown …     replies that need no store, already encoded
//! order:  Store Local Store Local   how the two are merged
//! ```
//!
//! A command that cannot join the batch may end it and begin another, without waiting. The ended
//! batches are the pipeline's *steps*, which the `submitter` joins into one request.

mod prefix;
mod replies;

use std::collections::VecDeque;

use bytes::BytesMut;
use raftkv_storage::keyspace::command::{Batch, Pieces, Spec, Step, StepKind};
use raftkv_storage::keyspace::resp::Protocol;
use raftkv_storage::keyspace::{DbIndex, Reply};

use super::context::ClientContext;
use super::deferred::{Deferred, DeferredKind};
use super::proxied::Boundary;
use super::recorder::{HeldLine, Recorder};
use super::request::Call;
use super::submitter::Submitter;
use crate::resp::codec::encode;
use crate::resp::options::Options;
use crate::resp::session::Session;
use crate::resp::shared::pubsub::PendingChange;
use crate::resp::shared::rediscovery;
use crate::services::metrics::slowlog::Words;

pub(crate) use replies::Started;

/// The initial capacity of a batch with several commands.
const PIPELINE_BYTES: usize = 2 << 10;

/// Commands that have been dispatched and whose replies are not yet in the sink.
#[derive(Debug, Default)]
pub(crate) struct PipelineBatch {
    /// The batches before `batch`.
    steps: Vec<Step>,
    /// The number and the size of the commands in `steps`, and of the deferred ones.
    earlier_commands: usize,
    earlier_bytes: usize,
    /// Whether a blocking command or a WAIT is deferred.
    may_block: bool,
    /// Whether a transaction or a blocking command is deferred. Monitors then see later commands
    /// only when it has ended.
    holds_lines: bool,
    batch: Batch,
    /// The most stream entries that the batch delivers.
    deliveries: usize,
    /// Whether a follower in redirect mode forwards the batch.
    is_forwarded: bool,
    order: Vec<ReplySource>,
    local: BytesMut,
    /// Takes the place of `local` for a direct request.
    unencoded: Option<Unencoded>,
    /// Set if a reply confirms a change of subscriptions, which the peers must learn first.
    subscription_change: Option<PendingChange>,
    submitter: Submitter,
    /// How many entries of `order`, and how many bytes of `local`, have been written to the sink.
    sent: usize,
    sent_bytes: usize,
    /// Whether the store's last reply answered a write.
    is_after_write: bool,
    /// Whether a local reply is an error.
    has_error: bool,
}

/// Local replies that are not encoded, and their size in memory.
#[derive(Debug, Default)]
struct Unencoded {
    replies: VecDeque<Reply>,
    bytes: usize,
}

#[derive(Debug)]
enum ReplySource {
    /// This many bytes of [`PipelineBatch::local`].
    Local(usize),
    /// The next reply of [`PipelineBatch::unencoded`].
    Unencoded,
    /// The next reply of the batch.
    Store(Batched),
    /// A command that is completed when its reply is due.
    Deferred(Box<Deferred>),
    /// The pub/sub messages before this position of the mailbox.
    Messages(u64),
    /// No reply, but a command to show to monitors.
    Monitor(Box<HeldLine>),
    /// No reply, but the end of the connection.
    HangUp,
    /// No reply, but the end of a command in a proxy's request.
    Boundary(Boundary),
}

impl ReplySource {
    /// Returns how many replies of the store it takes.
    fn store_replies(&self) -> usize {
        match self {
            Self::Store(_) => 1,
            Self::Deferred(deferred) => deferred.store_replies(),
            Self::Local(_)
            | Self::Unencoded
            | Self::Messages(_)
            | Self::Monitor(_)
            | Self::HangUp
            | Self::Boundary(_) => 0,
        }
    }

    /// Adds, for each of its commands in the store, whether the keys are tracked.
    fn list_tracked(&self, flags: &mut Vec<bool>) {
        match self {
            Self::Store(batched) => flags.push(batched.is_tracked),
            Self::Deferred(deferred) => deferred.list_tracked(flags),
            _ => {}
        }
    }

    /// Returns whether the next request must be submitted first. A blocking command that is not
    /// joined makes its first attempt itself.
    fn awaits(&self, submitter: &Submitter) -> bool {
        let is_blocking =
            matches!(self, Self::Deferred(it) if matches!(it.kind, DeferredKind::Blocking { .. }));
        submitter.is_drained()
            && self.store_replies() > 0
            && (!is_blocking || submitter.joinable().is_some())
    }
}

/// The details of a batched command that are needed to reply to it.
#[derive(Debug)]
pub(super) struct Batched {
    /// The command or subcommand that `INFO commandstats` counts it under.
    pub(super) spec: &'static Spec,
    /// The offset of its request in the input, for the slow log and for a redirect.
    pub(super) start: usize,
    pub(super) db: DbIndex,
    /// Whether CLIENT REPLY suppresses the reply.
    pub(super) is_silent: bool,
    /// Whether its keys are tracked for client-side caching.
    pub(super) is_tracked: bool,
}

impl PipelineBatch {
    /// Returns a pipeline for a sink that takes no encoded replies.
    pub(super) fn collecting() -> Self {
        Self { unencoded: Some(Unencoded::default()), ..Self::default() }
    }

    /// Returns the reply to the last command, if it is local and not encoded.
    pub(super) fn last_reply(&self) -> Option<&Reply> {
        let is_local = matches!(self.order.last(), Some(ReplySource::Unencoded));
        self.unencoded.as_ref().filter(|_| is_local)?.replies.back()
    }

    /// Removes the reply that [`PipelineBatch::last_reply`] has returned.
    pub(super) fn remove_last(&mut self) {
        self.order.pop();
        self.unencoded.as_mut().and_then(|local| local.replies.pop_back());
    }

    /// Drops the batch. Returns the reply of each pending command, or `None` if it was batched.
    pub(super) fn abandon(&mut self) -> impl Iterator<Item = Option<Reply>> + use<> {
        self.take_batch();
        let mut local = self.unencoded.take().unwrap_or_default().replies;
        std::mem::take(&mut self.order)
            .into_iter()
            .filter(|source| !matches!(source, ReplySource::Monitor(_)))
            .map(move |source| local.pop_front_if(|_| matches!(source, ReplySource::Unencoded)))
    }

    fn take_batch(&mut self) -> Batch {
        (self.deliveries, self.is_forwarded) = (0, false);
        std::mem::take(&mut self.batch)
    }

    pub(crate) fn local_bytes(&self) -> usize {
        self.unencoded.as_ref().map_or(self.local.len(), |local| local.bytes)
    }

    /// Returns whether a batched or deferred command is pending.
    pub(super) fn has_batch(&self) -> bool {
        !self.batch.is_empty() || self.earlier_commands > 0
    }

    /// Returns whether more commands fit into one request to the store.
    pub(super) fn has_capacity(&self, commands: usize, bytes: usize, options: &Options) -> bool {
        self.earlier_commands + self.batch.len() + commands <= options.max_batch_commands
            && self.earlier_bytes + self.batch.size() + bytes <= options.max_batch_bytes
    }

    /// Returns whether a command may join the commands that are already in the batch.
    #[inline(never)]
    pub(super) fn can_add(&self, spec: &'static Spec, args: &[&[u8]]) -> bool {
        let batch = &self.batch;
        let is_full = self.deliveries.saturating_add(spec.deliveries(args))
            > Spec::BATCH_DELIVERIES_MAX
            || batch.should_end_before(spec);
        // Long reads are kept apart from writes, so that they can be offloaded to a worker thread.
        let conflicts = spec.may_walk() && batch.has_writes()
            || spec.is_write() && batch.may_walk()
            || spec.is_heavy() && (batch.has_writes() || batch.is_speculative())
            || spec.is_scripting() && batch.is_heavy();
        // A batch with scripts is atomic. A later write would overtake the clients that a script
        // unblocks, and its TTL would start before the script.
        let follows_script = batch.is_speculative() && spec.is_write() && !spec.is_scripting();
        !is_full && !conflicts && !follows_script
    }

    /// Returns whether a follower in redirect mode forwards the batch.
    pub(super) fn is_forwarded(&self) -> bool {
        self.is_forwarded
    }

    /// Sets where and as which user the next command runs.
    pub(super) fn set_target(&mut self, session: &Session, is_forwarded: bool) {
        session.login.attach_caller(&mut self.batch);
        self.batch.select(session.db);
        self.is_forwarded = is_forwarded;
        if is_forwarded {
            self.batch.set_forwardable();
        }
    }

    /// Lets the store encode the elements of long reads, whose replies go to a socket.
    pub(super) fn encode_reads_in(&mut self, protocol: Protocol) {
        self.batch.encode_reads_in(protocol);
    }

    /// Adds a data command to the batch. The caller must copy the `Pieces` of a large one.
    #[inline]
    pub(super) fn add_command<'a>(
        &'a mut self,
        spec: &'static Spec,
        args: &'a [&'a [u8]],
        batched: Batched,
        bytes: usize,
    ) -> Option<Pieces<'a>> {
        self.deliveries += spec.deliveries(args);
        self.order.push(ReplySource::Store(batched));
        if bytes > Pieces::BYTES {
            return Some(self.batch.push_in_pieces(spec, args));
        }
        if self.batch.len() == 1 && self.steps.is_empty() {
            self.batch.reserve(PIPELINE_BYTES);
        }
        self.batch.push(spec, args);
        None
    }

    /// Makes the batch a step, unless it is empty. Returns the position of the next step.
    pub(super) fn end_batch(&mut self) -> usize {
        if !self.batch.is_empty() {
            let batch = self.take_batch();
            self.earlier_commands += batch.len();
            self.earlier_bytes += batch.size();
            self.steps.push(Step::new(batch, StepKind::Commands));
        }
        self.steps.len()
    }

    /// Returns whether executing the pipeline may wait for another client or node.
    pub(super) fn may_block(&self) -> bool {
        self.may_block
    }

    /// Returns whether the steps from a WATCH on have so few long commands that they may be bound.
    /// The leader cannot end a request among them, whatever they cost.
    pub(super) fn can_bind_from(&self, watch: usize) -> bool {
        const LONG_COMMANDS_MAX: usize = 2;
        let batches = self.steps[watch..].iter().map(|step| &*step.batch).chain([&self.batch]);
        let long = batches.filter(|batch| batch.may_walk() || batch.is_speculative());
        long.map(Batch::len).sum::<usize>() <= LONG_COMMANDS_MAX
    }

    /// Binds the steps from a WATCH on to the transaction that is added next.
    pub(super) fn bind_from(&mut self, watch: usize) {
        self.end_batch();
        self.steps[watch..].iter_mut().for_each(|step| step.is_bound = true);
    }

    /// Adds a deferred command, and the batch with its data commands, which may be empty.
    pub(super) fn add_deferred(&mut self, deferred: Deferred, batch: Batch) {
        self.earlier_commands += batch.len().max(1);
        self.earlier_bytes += deferred.bytes();
        self.may_block |= deferred.may_block();
        self.holds_lines |=
            matches!(deferred.kind, DeferredKind::Exec { .. } | DeferredKind::Blocking { .. });
        if !batch.is_empty() {
            let kind = match deferred.kind {
                DeferredKind::Watch { .. } => StepKind::Watch,
                DeferredKind::Blocking { .. } => StepKind::Attempt,
                DeferredKind::Exec { .. } | DeferredKind::Info | DeferredKind::Session => {
                    StepKind::Commands
                }
            };
            self.end_batch();
            self.steps.push(Step::new(batch, kind));
        }
        self.order.push(ReplySource::Deferred(Box::new(deferred)));
    }

    /// Shows a command to the MONITOR clients, after the earlier ones of this connection.
    #[inline]
    pub(super) fn show(&mut self, context: ClientContext<'_>, db: DbIndex, call: &Call<'_>) {
        if context.shared.metrics.monitors.is_on() {
            self.show_or_hold(context, db, call);
        }
    }

    #[cold]
    fn show_or_hold(&mut self, context: ClientContext<'_>, db: DbIndex, call: &Call<'_>) {
        let (spec, words) = (call.command.resolved, call.args);
        // A proxy sends again what follows the answered prefix, which has at least the first batch.
        let is_in_first_batch = self.earlier_commands == 0 && !spec.is_session();
        let may_be_cut = context.client.is_proxied() && self.has_batch() && !is_in_first_batch;
        if self.holds_lines || may_be_cut {
            self.order.push(ReplySource::Monitor(Box::new(HeldLine::new(db, spec, words))));
        } else if !context.client.is_replaying() {
            // A replayed command was shown at this point by the node that first received it.
            Recorder(context).show(db, Words { spec, name: words[0], args: &words[1..] });
        }
    }

    /// Adds a reply that needs no store, behind those that the pipeline is still waiting for.
    pub(super) fn add_reply(
        &mut self,
        context: ClientContext<'_>,
        session: &Session,
        reply: Reply,
        is_silent: bool,
    ) {
        context.shared.stats.note_reply(&reply);
        self.has_error |= matches!(reply, Reply::Error(_));
        if rediscovery::hangs_up(context.client, &reply, Some(session.last_command)) {
            return self.order.push(ReplySource::HangUp);
        } else if is_silent {
            return;
        }
        if let Some(local) = &mut self.unencoded {
            local.bytes += reply.bytes();
            local.replies.push_back(reply);
            return self.order.push(ReplySource::Unencoded);
        }
        let start = self.local.len();
        encode::encode(reply, session.protocol, &mut self.local);
        self.note_local(self.local.len() - start);
    }

    /// Marks a subscription change as in progress, until [`PipelineBatch::execute`] completes it.
    pub(super) fn begin_subscription_change(&mut self, context: ClientContext<'_>) {
        self.subscription_change.get_or_insert_with(|| context.shared.subscription_changes.begin());
    }

    /// Adds the confirmation of a change of subscriptions, preceded by the messages before the
    /// mailbox position `after`.
    pub(super) fn add_confirmation(&mut self, encoded: &[u8], after: Option<u64>) {
        self.order.extend(after.map(ReplySource::Messages));
        self.local.extend_from_slice(encoded);
        self.note_local(encoded.len());
    }

    fn note_local(&mut self, length: usize) {
        match self.order.last_mut() {
            Some(ReplySource::Local(before)) => *before += length,
            _ => self.order.push(ReplySource::Local(length)),
        }
    }
}
