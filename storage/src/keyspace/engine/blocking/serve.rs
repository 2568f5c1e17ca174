//! Who waits is served by the entry that brings something, as in Redis: the one who has waited
//! longest, behind the command that has brought it.
//!
//! ```text
//! entry = serve 2 | BLPOP k 0 | BLPOP k 0 | DEL k | RPUSH k a b c | LLEN k
//!         who waits, oldest first           what the entry was made for
//! ```
//!
//! The calls behind the first command are not carried out where they stand. Whenever a command has
//! changed a key, those who wait on it are tried, one after the other, while it has something for
//! them; so are those who wait where a served BLMOVE puts its element. In a transaction this is
//! done at its end. At the end of any entry all are tried once more: what they wait for may have
//! been there before. Nobody is tried at a key that has nothing to give, so all of this costs about
//! as much as commands and calls together.
//!
//! The command has no name that a client could call; the replica that leads has it written with
//! [`Batch::serve`].

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::waits::{Call, Lane, is_nothing};
use crate::keyspace::db::changes::NOBODY;
use crate::keyspace::db::scratch::{self, NO_WORKING_MEMORY};
use crate::keyspace::db::writer::Writer;
use crate::keyspace::engine::entry::{Commands, DecodeError};
use crate::keyspace::primitives::number::parse_u64;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::{Handler, checked};

/// Those who wait for what an entry brings.
#[derive(Debug)]
pub(crate) struct Waiting {
    calls: Vec<Call>,
    /// What those were answered who have been served.
    replies: Vec<Option<Reply>>,
    /// Calls by what they wait on. Who has been served elsewhere may still be there.
    lanes: BTreeMap<Lane, VecDeque<usize>>,
    at_end: bool,
}

impl Waiting {
    /// Takes the calls that were announced from the commands of an entry.
    pub(crate) fn take<'a>(
        announced: &Args<'a>,
        commands: &mut Commands<'a>,
        writer: &mut Writer<'_>,
    ) -> Result<Self, DecodeError> {
        let (count, at_end) = (parse_u64(announced.at(0)).unwrap_or(0), announced.len() > 1);
        let mut waiting =
            Self { calls: Vec::new(), replies: Vec::new(), lanes: BTreeMap::new(), at_end };
        let mut args = Args::default();
        for _ in 0..count {
            let Some(spec) = commands.next(&mut args)? else { break };
            let call = Call::new(spec, args.from(0));
            for lane in call.lanes() {
                waiting.lanes.entry(lane).or_default().push_back(waiting.calls.len());
            }
            waiting.calls.push(call);
            waiting.replies.push(None);
        }
        writer.follow(count > 0);
        Ok(waiting)
    }

    /// Returns whether the commands of the entry are one transaction.
    pub(crate) fn is_transaction(&self) -> bool {
        self.at_end
    }

    /// A command has been carried out: whoever waits for what it has brought gets it.
    pub(crate) fn serve(&mut self, writer: &mut Writer<'_>) {
        if !self.at_end {
            self.serve_changed(writer);
        }
    }

    /// All commands have been carried out.
    pub(crate) fn serve_all(&mut self, writer: &mut Writer<'_>) {
        self.serve_changed(writer);
        for lane in self.lanes.keys().cloned().collect::<Vec<_>>() {
            self.serve_lane(&lane, writer);
            self.serve_changed(writer);
        }
    }

    /// Returns what the calls are answered, in their order.
    pub(crate) fn end(self, writer: &mut Writer<'_>) -> impl Iterator<Item = Reply> {
        writer.follow(false);
        self.replies.into_iter().map(|reply| reply.unwrap_or(Reply::NullArray))
    }

    /// Goes over the keys that have changed, in that order; what is served may change others.
    fn serve_changed(&mut self, writer: &mut Writer<'_>) {
        while let Some(key) = writer.next_followed() {
            let lanes = self.lanes.range(Lane::first(&key, "")..).map(|(lane, _)| lane);
            let lanes = lanes.take_while(|lane| lane.key == key).cloned();
            for lane in lanes.collect::<Vec<_>>() {
                self.serve_lane(&lane, writer);
            }
        }
    }

    /// Serves those in a lane, while there is something for them.
    fn serve_lane(&mut self, lane: &Lane, writer: &mut Writer<'_>) {
        while let Some(first) = self.first_in(lane) {
            let reply = match lane.there_is(&writer.reader()) {
                Ok(0) => return,
                Ok(_) => writer.serve(&self.calls[first].on(|key| key == lane.key)),
                Err(error) => error,
            };
            if is_nothing(&reply) {
                return;
            }
            self.replies[first] = Some(reply);
        }
    }

    /// Returns who waits longest in a lane.
    fn first_in(&mut self, lane: &Lane) -> Option<usize> {
        let waiting = self.lanes.get_mut(lane)?;
        while waiting.pop_front_if(|first| self.replies[*first].is_some()).is_some() {}
        let first = waiting.front().copied();
        if first.is_none() {
            self.lanes.remove(lane);
        }
        first
    }
}

impl Writer<'_> {
    /// Says whether it is to be known what the entry changes from now on.
    fn follow(&mut self, is_wanted: bool) {
        if let Some(database) = self.database.change() {
            database.changes().follow(is_wanted);
        }
    }

    /// Carries out a call. What it changes is no change of who asked for the entry.
    fn serve(&mut self, call: &Call) -> Reply {
        let attribute =
            |writer: &mut Self, to| writer.database.change().map(|all| all.changes().attribute(to));
        let origin = attribute(self, NOBODY);
        let reply = run_blocked_call(call, self);
        origin.and_then(|origin| attribute(self, origin));
        reply
    }

    fn next_followed(&mut self) -> Option<Bytes> {
        self.database.change()?.changes().next_followed()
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
    let reply = checked(call.spec, &args, |args| handler(writer, args));
    writer.usage.replies += scratch::weight(&reply);
    reply
}
