//! One client: read much, run what is complete as few batches, answer with one write.
//!
//! Nothing is read while a batch executes: that is the backpressure. While replies wait for the
//! client or a command blocks, input is read ahead within the client buffer limit (see `output`).

mod blocking;
mod call;
mod close;
mod delivery;
mod exec;
mod intake;
mod leader;
mod output;
mod queues;

pub(super) use close::Lingering;

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{self, Spec};
use raftkv_storage::keyspace::waits;
use raftkv_storage::types::Term;
use tokio::sync::watch;

use call::{Call, check_limits, is_cross_protocol, is_http};
use queues::{Backlog, Unsent};

use super::encode::Encoder;
use super::registry::{Client, Share};
use super::scanner::{ProtocolError, Request, Scanner};
use super::session::{self, Outcome, Session};
use super::stats::{Fate, Tally};
use super::turn::{Asked, Turn};
use super::{Reader, Server, Writer, caching, errors, inline, scripts};
use crate::{Cluster, large};

/// What a request costs beside its bytes, in bytes.
const REQUEST_BYTES: usize = 256;
/// Commands with fewer arguments than this need no allocation to be looked at.
const FEW: usize = 12;

/// A client and what is between it and the store.
pub(super) struct Connection<'a> {
    server: &'a Server,
    client: &'a Client,
    reader: Reader,
    writer: Writer,
    session: Session,
    scanner: Scanner,
    /// What has been read and not been run.
    input: Vec<u8>,
    /// Input that follows `input`.
    backlog: Backlog,
    /// Replies that precede `output`.
    unsent: Unsent,
    /// Whether input is being dropped because the client buffer limit was exceeded.
    has_overflowed: bool,
    /// What is held of requests that are under way, in bytes.
    under_way: usize,
    share: Share<'a>,
    tally: Tally<'a>,
    read_bytes: usize,
    /// The work since it was last the turn of others.
    worked_bytes: usize,
    is_at_end: bool,
    encoder: Encoder,
    output: BytesMut,
    watch: watch::Receiver<Arc<Cluster>>,
    /// The cluster as it was when the last requests were read.
    cluster: Arc<Cluster>,
    /// The term in which a command has waited for a leader in vain.
    waited_in_vain: Option<Term>,
}

/// Whether the conversation goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    More,
    /// Answer what was asked, then close.
    Close,
    /// As `Close`, but the client may still be sending: let it read the error first.
    Reject,
    /// As `Reject`, for well-formed input over a size limit: much more of it may follow.
    Oversized,
}

/// How a command for the keyspace is carried out.
#[derive(Clone, Copy, Debug)]
struct Manner {
    /// Whether its reply is not sent.
    is_silent: bool,
    /// Whether the client is told when its keys change.
    is_tracked: bool,
}

impl<'a> Connection<'a> {
    pub(super) fn new(
        server: &'a Server,
        client: &'a Client,
        reader: Reader,
        writer: Writer,
    ) -> Self {
        let watch = server.kv.cluster();
        let cluster = Arc::clone(&watch.borrow());
        Self {
            server,
            client,
            reader,
            writer,
            session: Session::default(),
            scanner: Scanner::new(server.options.limits()),
            input: Vec::new(),
            backlog: Backlog::default(),
            unsent: Unsent::default(),
            has_overflowed: false,
            under_way: 0,
            share: Share::of(&server.held),
            tally: Tally::of(&server.stats),
            read_bytes: intake::READ_BYTES_MIN,
            worked_bytes: 0,
            is_at_end: false,
            encoder: Encoder::default(),
            output: BytesMut::new(),
            watch,
            cluster,
            waited_in_vain: None,
        }
    }

    pub(super) async fn run(mut self) -> io::Result<()> {
        let mut flow = Flow::More;
        while flow == Flow::More && self.fill().await? {
            if self.has_overflowed || self.is_too_much() {
                self.overflow();
                break;
            }
            flow = self.drain().await?;
            self.shrink();
            self.note_held();
        }
        if self.has_overflowed {
            let error = self.buffer_limit_error("too much input is held by all clients");
            self.send(error, false).await?;
            flow = Flow::Oversized;
        }
        self.close(flow).await
    }

    /// Runs every complete request in the input buffer, and flushes the replies.
    async fn drain(&mut self) -> io::Result<Flow> {
        let mut input = std::mem::take(&mut self.input);
        self.under_way = input.capacity();
        let mut turn = Turn::default();
        let mut start = 0;
        let flow = self.run_requests(&input, &mut start, &mut turn).await?;
        self.execute(&mut turn, &input).await?;
        self.flush().await?;
        input.drain(..start);
        self.input = input;
        self.under_way = 0;
        Ok(flow)
    }

    async fn run_requests(
        &mut self,
        input: &[u8],
        start: &mut usize,
        turn: &mut Turn,
    ) -> io::Result<Flow> {
        let mut count = 0;
        self.look_at_cluster();
        let flow = loop {
            let frame = &input[*start..];
            let (flow, length) = match self.scanner.scan(frame) {
                Ok(None) => break Flow::More,
                Ok(Some(Request::Array(length))) => {
                    (self.array(frame, *start, turn, input).await?, length)
                }
                Ok(Some(Request::Inline(length))) => {
                    (self.line(&frame[..length], turn, input).await?, length)
                }
                Err(error) => break self.reject(error, turn),
            };
            *start += length;
            count += 1;
            if flow != Flow::More {
                break flow;
            }
            // Small requests may have large answers: an ECHO of 8 MiB is not to be held a thousand
            // times, nor an error for each byte.
            if turn.local.len() >= self.server.options.max_output_bytes {
                self.execute(turn, input).await?;
            }
            self.give_way(length + REQUEST_BYTES).await;
        };
        self.server.stats.commands_processed.add(count);
        if count > 0 {
            self.session.note(self.client);
        }
        Ok(flow)
    }

    fn look_at_cluster(&mut self) {
        // An error says that nobody will change it any more: the node is stopping.
        if self.watch.has_changed().unwrap_or(false) {
            self.cluster = Arc::clone(&self.watch.borrow_and_update());
        }
    }

    async fn array(
        &mut self,
        frame: &[u8],
        start: usize,
        turn: &mut Turn,
        input: &[u8],
    ) -> io::Result<Flow> {
        let at = |range: &std::ops::Range<u32>| &frame[range.start as usize..range.end as usize];
        // The scanner is not needed until this request is done; its list comes back then.
        let ranges = self.scanner.take_arguments();
        let mut few: [&[u8]; FEW] = [&[]; FEW];
        let mut many: Vec<&[u8]>;
        let args = if ranges.len() <= FEW {
            for (arg, range) in few.iter_mut().zip(&ranges) {
                *arg = at(range);
            }
            &few[..ranges.len()]
        } else {
            many = Vec::with_capacity(ranges.len());
            for ranges in ranges.chunks(large::ITEMS_AT_ONCE) {
                many.extend(ranges.iter().map(at));
                self.give_way(ranges.len()).await;
            }
            &many
        };
        let call = Call { args, ranges: Some((start, &ranges)) };
        let flow = self.call(&call, turn, input).await;
        self.scanner.put_arguments(ranges);
        flow
    }

    async fn line(&mut self, line: &[u8], turn: &mut Turn, input: &[u8]) -> io::Result<Flow> {
        let words = match inline::split(line) {
            Ok(words) => words,
            Err(error) => return Ok(self.reject(error, turn)),
        };
        let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        if is_http(&args) {
            tracing::warn!(client = %self.client.peer, "closing a client that speaks HTTP to RESP");
            return Ok(Flow::Close);
        }
        self.call(&Call { args: &args, ranges: None }, turn, input).await
    }

    /// After this nobody knows where the next request would begin.
    fn reject(&mut self, error: ProtocolError, turn: &mut Turn) -> Flow {
        let is_silent = self.session.is_silent_next();
        self.answer(turn, self.scanner.explain(error), is_silent);
        if self.scanner.is_oversized(error) { Flow::Oversized } else { Flow::Reject }
    }

    /// Answers a request, or adds it to the batch.
    async fn call(&mut self, call: &Call<'_>, turn: &mut Turn, input: &[u8]) -> io::Result<Flow> {
        let Some((name, args)) = call.args.split_first() else { return Ok(Flow::More) };
        let is_silent = self.session.is_silent_next();
        let spec = command::lookup(name);
        let is_tracked = self.session.caching.next(spec, &self.session.transaction);
        let manner = Manner { is_silent, is_tracked };
        if let Some(spec) = spec {
            return self.command(spec, call, manner, turn, input).await;
        }
        if let Some((spec, words)) = scripts::in_other_words(call.args) {
            let call = Call { args: &words, ranges: None };
            return self.command(spec, &call, manner, turn, input).await;
        }
        if is_cross_protocol(name) {
            return Ok(Flow::Close);
        }
        self.session.transaction.fail();
        self.answer(turn, scripts::refusal(name, args), is_silent);
        Ok(Flow::More)
    }

    /// Answers a command that is here, queues it, or adds it to the batch.
    async fn command(
        &mut self,
        spec: &'static Spec,
        call: &Call<'_>,
        manner: Manner,
        turn: &mut Turn,
        input: &[u8],
    ) -> io::Result<Flow> {
        let args = &call.args[1..];
        let Manner { is_silent, is_tracked } = manner;
        self.session.last_command = spec;
        let row = session::row(spec, args);
        let options = &self.server.options;
        let checked = session::check(spec, args).and_then(|()| check_limits(spec, args, options));
        if let Err(error) = checked {
            let error = self.session.transaction.refuse(spec, error);
            self.answer_call(turn, row, Fate::Rejected, error, is_silent);
            return Ok(Flow::More);
        }
        if self.session.transaction.queues(spec) {
            let max_bytes = self.server.options.max_request_bytes;
            caching::note_queued(&mut self.session, spec, args);
            let reply = self.session.transaction.queue(spec, args, is_tracked, max_bytes).await;
            self.answer(turn, reply, is_silent);
            return Ok(Flow::More);
        }
        if matches!(spec.name, "watch" | "exec") {
            self.execute(turn, input).await?;
            if spec.name == "exec" {
                return self.exec(spec, is_silent).await;
            }
            let reply = self.watch(args).await;
            self.answer_call(turn, row, Fate::of(&reply), reply, is_silent);
            return Ok(Flow::More);
        }
        if session::answers(spec, args) {
            return self.session_command(spec, args, is_silent, turn, input).await;
        }
        self.keyspace_command(spec, call, manner, turn, input).await
    }

    fn answer(&mut self, turn: &mut Turn, reply: Reply, is_silent: bool) {
        self.server.stats.note_reply(&reply);
        if !is_silent {
            turn.answer(reply, self.session.protocol);
        }
    }

    /// Answers a call that is settled, and counts it.
    fn answer_call(
        &mut self,
        turn: &mut Turn,
        row: Option<&'static Spec>,
        fate: Fate,
        reply: Reply,
        is_silent: bool,
    ) {
        if let Some(row) = row {
            self.tally.note(row, fate);
        }
        self.answer(turn, reply, is_silent);
    }

    async fn session_command(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        is_silent: bool,
        turn: &mut Turn,
        input: &[u8],
    ) -> io::Result<Flow> {
        // What came before is answered first: it may be what the command asks about, and the
        // command may change how replies look.
        if !session::is_independent(spec) {
            self.execute(turn, input).await?;
        }
        let outcome = self.session.run(self.server, self.client, spec, args).await;
        let (reply, is_silent, flow) = match outcome {
            Outcome::Reply(reply) => (reply, is_silent, Flow::More),
            Outcome::Always(reply) => (reply, false, Flow::More),
            Outcome::Silence => (Reply::Ok, true, Flow::More),
            Outcome::Close(reply) => (reply, is_silent, Flow::Close),
        };
        let row = session::row(spec, args);
        // Also where nobody is told of it.
        self.give_way(reply.bytes()).await;
        self.answer_call(turn, row, Fate::of(&reply), reply, is_silent);
        Ok(flow)
    }

    async fn keyspace_command(
        &mut self,
        spec: &'static Spec,
        call: &Call<'_>,
        Manner { is_silent, is_tracked }: Manner,
        turn: &mut Turn,
        input: &[u8],
    ) -> io::Result<Flow> {
        let args = &call.args[1..];
        let options = &self.server.options;
        let key = call.first_key(spec);
        let row = session::row(spec, args).unwrap_or(spec);
        if self.awaits_leader() {
            self.execute(turn, input).await?;
        }
        if let Some(error) = self.refusal_of(spec, args).await {
            let refusal = errors::reply(&error, &self.cluster, key.slot(input));
            self.answer_call(turn, Some(row), Fate::Rejected, refusal, is_silent);
            return Ok(Flow::More);
        }
        // Wrong options cost no entry of the log, and are told also when nothing can be committed.
        if let Err(error) = spec.validate(args) {
            self.answer_call(turn, Some(row), Fate::Failed, error, is_silent);
            return Ok(Flow::More);
        }
        if let Some(patience_ms) = spec.patience_ms(args) {
            self.execute(turn, input).await?;
            let (waiting, slot) = (waits::Call::new(spec, args), key.slot(input));
            return self.wait(waiting, patience_ms, slot, is_silent).await;
        }
        let spec = spec.in_effect(args);
        let size: usize = args.iter().map(|arg| arg.len()).sum();
        let is_full = turn.batch.len() >= options.max_batch_commands
            || turn.batch.size() + size > options.max_batch_bytes
            || turn.batch.should_end_before(spec);
        let is_alone = spec.is_heavy() || spec.is_alone();
        // What may walk over much is kept apart from writes, and can leave the loop then.
        let is_apart =
            spec.may_walk() && turn.batch.has_writes() || spec.is_write() && turn.batch.may_walk();
        if (is_full || is_alone || is_apart) && !turn.batch.is_empty() {
            self.execute(turn, input).await?;
        }
        // Not sooner: what was asked for before is answered, and its pushes have gone.
        if is_tracked {
            self.server.tracking.remember_keys(self.client.id, spec, args).await;
        }
        turn.ask(spec, args, Asked { row, key, is_silent }).await;
        if is_alone {
            self.execute(turn, input).await?;
        }
        Ok(Flow::More)
    }
}
