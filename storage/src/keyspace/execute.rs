//! Carrying out the commands of an entry, or of a read, one after the other, with no more replies
//! than may be held.
//!
//! A request of a few bytes can ask for all of a large collection, and a pipeline or a transaction
//! for that ten thousand times. Reads of a pipeline are then answered in part, and asked for again
//! from there; in a transaction, where nothing may come between, the last ones are refused.

use super::command::{Args, Commands, DecodeError, Handler, Reads, Spec};
use super::serve::{self, Waiting};
use super::store::{Ahead, Store};
use super::waits::Call;
use super::{Reader, Reply, Writer, watch};

/// The replies of a pipeline that are made at once, in bytes; the last of them may be larger.
const PART_BYTES: usize = 16 << 20;
/// The replies of an entry or a transaction, in bytes; the last of them may be larger.
const WHOLE_BYTES: usize = 256 << 20;

/// Carries out the commands of an entry. Without anybody to hear the replies, reads are left out,
/// and there are none. Where nothing may be changed, it ends with the first one that would. Behind
/// the replies of the commands are those of the calls that they may have served.
pub(super) fn entry(
    writer: &mut Writer<'_>,
    mut commands: Commands<'_>,
    is_heard: bool,
) -> Result<Vec<Reply>, DecodeError> {
    let mut replies = Replies::new(WHOLE_BYTES);
    let mut args = Args::default();
    let mut waiting = None;
    let mut is_done = true;
    let mut ahead = Ahead::default();
    while let Some(spec) = ahead.next(&mut commands, &mut args, writer.database.store())? {
        if serve::is_announcement(spec) {
            waiting = Some(Waiting::take(&args, &mut commands, writer)?);
            continue;
        }
        if writer.database.refuses(spec, &args) {
            break;
        }
        let reply = match spec.handler {
            Handler::Write(handler) => checked(spec, &args, |args| {
                writer.database.cluster().level.require(spec.required_level(args.from(0)))?;
                handler(writer, args)
            }),
            Handler::Read(_) if !is_heard => Reply::Null,
            Handler::Read(_) if replies.refuses(spec) => too_much(),
            Handler::Read(handler) => checked(spec, &args, |args| handler(&writer.reader(), args)),
            Handler::Session => unreachable!("session commands have no number in the log"),
        };
        let is_abort = watch::is_abort(spec, &reply);
        if is_heard {
            replies.add(spec, reply);
        }
        if is_abort || writer.database.has_refused() {
            is_done = false;
            break;
        }
        if let Some(waiting) = &mut waiting {
            waiting.serve(writer);
        }
        writer.seed = next_seed(writer.seed);
    }
    if let Some(mut waiting) = waiting {
        if is_done {
            waiting.serve_all(writer);
        }
        let served = waiting.end(writer);
        if is_heard {
            replies.all.extend(served);
        }
    }
    Ok(replies.all)
}

/// Carries out a call that writes.
pub(super) fn call(call: &Call, writer: &mut Writer<'_>) -> Reply {
    let Handler::Write(handler) = call.spec.handler else { return Reply::Null };
    let mut args = Args::default();
    call.args.iter().for_each(|arg| args.push(arg));
    checked(call.spec, &args, |args| handler(writer, args))
}

/// Carries out reads.
pub(super) fn reads(store: &Store, now: u64, reads: &Reads, clock_ms: u64) -> Vec<Reply> {
    let mut reader = Reader { store, now, clock: clock_ms.max(now), seed: reads.seed() };
    let mut replies = Replies::new(if reads.is_atomic() { WHOLE_BYTES } else { PART_BYTES });
    let mut commands = reads.commands();
    let mut args = Args::default();
    let mut ahead = Ahead::default();
    let mut next = |args: &mut _| ahead.next(&mut commands, args, store);
    while let Some(spec) = next(&mut args).expect("a batch holds what it was given") {
        let Handler::Read(handler) = spec.handler else {
            unreachable!("reads are reads: a batch keeps the others apart")
        };
        if replies.is_full() && !reads.is_atomic() {
            break;
        }
        let reply = if replies.refuses(spec) {
            too_much()
        } else {
            checked(spec, &args, |args| handler(&reader, args))
        };
        replies.add(spec, reply);
        reader.seed = next_seed(reader.seed);
    }
    replies.all
}

/// Returns the seed of the next command in a batch: chance is the same on every server, and not the
/// same for every command.
fn next_seed(seed: u64) -> u64 {
    seed.wrapping_add(0x9e37_79b9_7f4a_7c15)
}

/// Runs a handler with arguments that fit the arity. Handlers answer `Err` to leave early; a client
/// sees no difference.
fn checked(
    spec: &Spec,
    args: &Args<'_>,
    handler: impl FnOnce(&Args<'_>) -> Result<Reply, Reply>,
) -> Reply {
    if !spec.accepts(args.len()) {
        return spec.wrong_arity();
    }
    handler(args).unwrap_or_else(|error| error)
}

fn too_much() -> Reply {
    Reply::error("ERR the replies of this transaction take too much memory, read less at once")
}

/// Replies, and how much memory they take: those that may be large are weighed.
struct Replies {
    all: Vec<Reply>,
    bytes_left: usize,
}

impl Replies {
    fn new(bytes: usize) -> Self {
        Self { all: Vec::new(), bytes_left: bytes }
    }

    fn is_full(&self) -> bool {
        self.bytes_left == 0
    }

    /// Returns whether there is no room for what may be large.
    fn refuses(&self, spec: &Spec) -> bool {
        self.is_full() && (spec.may_walk() || spec.is_heavy())
    }

    fn add(&mut self, spec: &Spec, reply: Reply) {
        if spec.may_walk() || spec.is_heavy() || spec.is_write() {
            self.bytes_left = self.bytes_left.saturating_sub(reply.bytes());
        }
        self.all.push(reply);
    }
}
