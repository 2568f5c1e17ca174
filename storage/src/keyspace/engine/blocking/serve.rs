//! Serving blocked clients at apply: the log entry that adds data also hands it out.
//!
//! ```text
//! entry = serve 2 | BLPOP k 0 | BLPOP k 0 | DEL k | RPUSH k a b c | LLEN k
//!         blocked calls, oldest first       the client's commands
//! ```
//!
//! The leader lists the blocked calls at the start of the entry, with
//! [`Batch::serve`](crate::keyspace::engine::batch::Batch::serve). They do not run there. After
//! each command, the calls blocked on the keys that it changed run, oldest first as in Redis, while
//! there is data for them. A served BLMOVE can unblock further calls. In a transaction this happens
//! only after the last command.
//!
//! At the end of the entry all calls are tried once more, because their data may have existed
//! before. No call is tried on a key that has nothing for it, so the cost is about linear in
//! commands plus calls.

use std::collections::{BTreeMap, VecDeque};

use super::waits::{BlockedCall, Call, WaitQueue, is_nothing};
use crate::keyspace::commands::internal::import;
use crate::keyspace::commands::internal::users::DENY_WRITE;
use crate::keyspace::commands::table::by_id;
use crate::keyspace::db::changes::{Followed, NOBODY};
use crate::keyspace::db::dedup::DedupId;
use crate::keyspace::db::scratch::{self, NO_WORKING_MEMORY};
use crate::keyspace::db::writer::Writer;
use crate::keyspace::engine::dedup;
use crate::keyspace::engine::entry::{Commands, DecodeError};
use crate::keyspace::primitives::number::parse_u64;
use crate::keyspace::primitives::panics::{self, NOT_EXECUTED, Point};
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::{Handler, checked};

/// The blocked calls of one log entry.
#[derive(Debug)]
pub(crate) struct BlockedCalls {
    calls: Vec<BlockedCall>,
    /// The reply of each call that has been served.
    replies: Vec<Option<Reply>>,
    /// Indexes of calls, by wait queue. A call served through another queue may still be listed.
    lanes: BTreeMap<WaitQueue, VecDeque<usize>>,
    at_end: bool,
}

impl BlockedCalls {
    /// Takes the calls that were announced from the commands of an entry.
    pub(crate) fn take<'a>(
        announced: &Args<'a>,
        commands: &mut Commands<'a>,
        writer: &mut Writer<'_>,
    ) -> Result<Self, DecodeError> {
        let (count, at_end) = (parse_u64(announced.at(0)).unwrap_or(0), announced.len() > 1);
        let mut blocked =
            Self { calls: Vec::new(), replies: Vec::new(), lanes: BTreeMap::new(), at_end };
        let mut args = Args::default();
        for _ in 0..count {
            let dedup_id = commands.prelude()?.dedup_id;
            let Some(spec) = commands.next(&mut args)? else { break };
            let call = BlockedCall {
                call: Call::new(spec, args.from(0)),
                db: commands.db(),
                dedup_id,
                caller: None,
            };
            for lane in call.queues() {
                blocked.lanes.entry(lane).or_default().push_back(blocked.calls.len());
            }
            blocked.calls.push(call);
            // A skip entry has replaced the call, so its client must stop waiting.
            blocked.replies.push((spec.id == DENY_WRITE).then_some(NOT_EXECUTED));
        }
        writer.follow(count > 0);
        Ok(blocked)
    }

    /// Returns whether the commands of the entry are one transaction.
    pub(crate) fn is_transaction(&self) -> bool {
        self.at_end
    }

    /// Serves the calls that the last command unblocked, unless this is a transaction.
    pub(crate) fn serve(&mut self, writer: &mut Writer<'_>) {
        if !self.at_end {
            self.serve_changed(writer);
        }
    }

    /// Tries all calls after the last command.
    pub(crate) fn serve_all(&mut self, writer: &mut Writer<'_>) {
        self.serve_changed(writer);
        // If several keys of a call have data, the key that it names first has priority.
        let lanes: Vec<WaitQueue> = match writer.database.cluster().level.keeps_key_priority() {
            true => self.calls.iter().flat_map(BlockedCall::queues).collect(),
            false => self.lanes.keys().cloned().collect(),
        };
        for lane in lanes {
            self.serve_lane(&lane, writer);
            self.serve_changed(writer);
        }
    }

    /// Returns the replies of the calls, in order.
    pub(crate) fn end(self, writer: &mut Writer<'_>) -> impl Iterator<Item = Reply> {
        writer.follow(false);
        self.replies.into_iter().map(|reply| reply.unwrap_or(Reply::NullArray))
    }

    /// Serves the queues of the changed keys, in order of change. A served call may change further
    /// keys.
    fn serve_changed(&mut self, writer: &mut Writer<'_>) {
        while let Some((_, key)) = writer.next_followed() {
            let lanes = self.lanes.range(WaitQueue::first(&key, "")..).map(|(lane, _)| lane);
            let lanes = lanes.take_while(|queue| queue.lane.key == key).cloned();
            for lane in lanes.collect::<Vec<_>>() {
                self.serve_lane(&lane, writer);
            }
        }
    }

    /// Serves a wait queue while its key has data.
    fn serve_lane(&mut self, queue: &WaitQueue, writer: &mut Writer<'_>) {
        while let Some(first) = self.first_in(queue) {
            let reply = match queue.available(writer.reader()) {
                Ok(0) => return,
                Ok(_) => writer.serve(&self.calls[first], &queue.lane.key),
                Err(error) => error,
            };
            if is_nothing(&reply) {
                return;
            }
            self.replies[first] = Some(reply);
        }
    }

    /// Returns the oldest unserved call of a wait queue.
    fn first_in(&mut self, lane: &WaitQueue) -> Option<usize> {
        let blocked = self.lanes.get_mut(lane)?;
        while blocked.pop_front_if(|first| self.replies[*first].is_some()).is_some() {}
        let first = blocked.front().copied();
        if first.is_none() {
            self.lanes.remove(lane);
        }
        first
    }
}

impl Writer<'_> {
    /// Starts or stops recording the keys that this entry changes.
    pub(crate) fn follow(&mut self, is_wanted: bool) {
        if let Some(database) = self.database.change() {
            database.recorder.changes.follow(is_wanted);
        }
    }

    /// Runs a blocked call on one key.
    fn serve(&mut self, blocked: &BlockedCall, key: &[u8]) -> Reply {
        let call = blocked.call.on(|waited| waited == key);
        self.in_db(blocked.db, |writer| writer.serve_call(&call, blocked.dedup_id))
    }

    /// Runs a blocked client's call. Its changes are not attributed to the entry's client.
    pub(crate) fn serve_call(&mut self, call: &Call, dedup_id: Option<DedupId>) -> Reply {
        if let Some(mut replies) = dedup::replay(self, dedup_id) {
            return replies.pop().unwrap_or(Reply::NullArray);
        }
        let attribute = |writer: &mut Self, to| {
            writer.database.change().map(|all| all.recorder.changes.attribute(to))
        };
        let origin = attribute(self, NOBODY);
        let reply = run_blocked_call(call, self);
        if !is_nothing(&reply) {
            dedup::record(self, dedup_id, || Some(dedup::encode(std::slice::from_ref(&reply))));
        }
        origin.and_then(|origin| attribute(self, origin));
        reply
    }

    pub(crate) fn next_followed(&mut self) -> Option<Followed> {
        self.database.change()?.recorder.changes.next_followed()
    }
}

/// Serves a blocked client. It only takes or moves data, so only its working memory is limited.
fn run_blocked_call(call: &Call, writer: &mut Writer<'_>) -> Reply {
    let Handler::Write(handler) = call.spec.handler else { return Reply::Null };
    let mut args = Args::default();
    call.args.iter().for_each(|arg| args.push(arg));
    if call.spec.lacks_working_memory(writer, args.from(0)) {
        return NO_WORKING_MEMORY;
    }
    writer.begin_command();
    let spec = call.spec;
    let reply = panics::attribute(spec.id, || {
        let reply = checked(spec, &args, |args| import::observe(writer, spec, args, handler));
        panics::probe(Point::Changed, spec.name, args.from(0));
        reply
    });
    writer.usage.replies += scratch::weight(&reply);
    reply
}

/// Returns the arguments of `serve.call`, for a call that waits only on `key`.
pub(crate) fn call_args(key: &[u8], dedup_id: Option<DedupId>, call: &Call) -> Vec<Vec<u8>> {
    let mut args = vec![key.to_vec(), Vec::new(), call.spec.id.to_le_bytes().to_vec()];
    if let Some(id) = dedup_id {
        id.encode(&mut args[1]);
    }
    args.extend_from_slice(&call.args);
    args
}

/// Runs `serve.call`.
pub(crate) fn call(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let dedup_id = match args.at(1) {
        [] => None,
        mut encoded => Some(DedupId::decode(&mut encoded).map_err(|_| SYNTAX)?),
    };
    let id = args.at(2).try_into().map_err(|_| SYNTAX)?;
    let spec = by_id(u16::from_le_bytes(id)).filter(|it| it.blocks_on.is_some()).ok_or(SYNTAX)?;
    Ok(writer.serve_call(&Call::new(spec, args.from(3)), dedup_id))
}
