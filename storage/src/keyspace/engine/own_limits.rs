//! Limits that Redis lacks, in transactions and scripts.
//!
//! Redis goes on after a command's error, and programs are written for the errors that Redis has.
//! `LRANGE` and `DEL` in a transaction would delete a list unread if only we refused the read. So a
//! transaction or a script that reaches one of our own limits loses all its writes.
//!
//! The leader decides that on a fork, and logs only the effects. Followers skip reads, and nodes
//! differ in their memory, so apply could not decide it. Nothing here is replicated.

use std::borrow::Cow;

use super::batch::Batch;
use super::blame::estimate_or;
use super::keyspace::Keyspace;
use super::reply_limits::ReplyLimits;
use crate::keyspace::commands::internal::import;
use crate::keyspace::db::scratch::PART;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::panics::TRANSACTION_NOT_EXECUTED;
use crate::keyspace::primitives::random::{self, Count};
use crate::keyspace::primitives::reply::{
    OUT_OF_RANGE, Reply, TOO_LONG, TOO_MANY_STEPS, WRONG_TYPE,
};
use crate::keyspace::spec::args::{Args, at};
use crate::keyspace::spec::command::Spec;
use crate::keyspace::values::value::VALUE_BYTES_MAX;

/// The starts of the errors of our own limits.
const PREFIXES: [&str; 13] = [
    "OOM command needs more working memory",
    "ERR key is longer than",
    "ERR SORT patterns read too much",
    "ERR BYPOLYGON takes at most",
    "ERR JSON.GET takes at most",
    "ERR the JSON document would take more",
    "ERR the reply would be larger",
    "ERR the path is longer",
    "ERR the path is nested too deeply",
    "ERR the path takes more",
    "ERR the path has more",
    "ERR invalid regular expression in the path",
    "ERR the filter operator",
];
/// Parts of the errors of search, which begin with the name of a limit or a feature.
const SEARCH_PHRASES: [&str; 2] = [" exceeds the limit of ", " is not supported; "];
const DISCARDED: &str = "EXECABORT Transaction discarded because of: ";

/// Returns whether a command's reply is the error of a limit that Redis lacks.
pub(super) fn is_reached(writer: &Writer<'_>, spec: &Spec, args: &[&[u8]], reply: &Reply) -> bool {
    let Reply::Error(text) = reply else { return false };
    let contains = |part: &&str| text.windows(part.len()).any(|it| it == part.as_bytes());
    // Redis also refuses long strings and huge random counts, but only at far higher limits.
    if PREFIXES.iter().any(|prefix| text.starts_with(prefix.as_bytes())) {
        true
    } else if let Some(end) = spec.cost.edit_end {
        let length = writer.string(at(args, 0)).ok().flatten().map_or(0, |string| string.len());
        *reply != WRONG_TYPE
            && (writer.value_bytes_max + 1..=VALUE_BYTES_MAX).contains(&end(args, length))
    } else if *reply == OUT_OF_RANGE {
        let count = random::draw_count(at(args, 1));
        spec.may_walk() && matches!(count, Ok(Count::Repeated(count)) if count < 1 << 62)
    } else {
        [TOO_LONG, TOO_MANY_STEPS].contains(reply)
            || spec.access.prefixes.is_some() && SEARCH_PHRASES.iter().any(contains)
    }
}

/// Returns the replies to the `count` commands of a transaction that an error has discarded. The
/// first and the last have the reason; a copy for each of a million commands would be large.
pub(super) fn discard(error: &Reply, count: usize) -> impl Iterator<Item = Reply> + use<> {
    const SHORT: Reply = Reply::Error(Cow::Borrowed(b"EXECABORT Transaction discarded"));
    let text = if let Reply::Error(text) = error { &text[..] } else { &[] };
    let reason = Reply::error_quoting(DISCARDED, text.strip_prefix(b"ERR ").unwrap_or(text), "");
    (1..=count).map(move |number| if [1, count].contains(&number) { reason.clone() } else { SHORT })
}

/// Returns whether these are the replies of a transaction that a limit or a panic has discarded.
/// The last one is then the reply to EXEC.
#[must_use]
pub fn is_discarded(replies: &[Reply]) -> bool {
    matches!(replies.last(), Some(Reply::Error(text)) if text.starts_with(DISCARDED.as_bytes()))
        // The leading reads of a transaction run before a panic in its entry is known.
        && (replies.first() == replies.last() || replies.last() == Some(&TRANSACTION_NOT_EXECUTED))
}

impl Keyspace {
    /// Returns whether a batch is a transaction that may reach a limit that Redis lacks. The leader
    /// should then run it in a [`Speculation`](crate::keyspace::script::Speculation).
    #[must_use]
    pub fn needs_speculation(&self, batch: &Batch, value_bytes_max: u32) -> bool {
        batch.is_atomic()
            // An import records its own failures.
            && batch.first_spec().is_some_and(|first| first.id != import::STEP)
            && (batch.len() > 1
                && batch.memory.may_reach_own_limit(batch.properties.has_reads, value_bytes_max)
                || estimate_or(true, || batch.commands(), || self.may_exceed_reply_limits(batch)))
    }

    /// Estimates the replies from the keys as they are now, with a wide margin.
    fn may_exceed_reply_limits(&self, batch: &Batch) -> bool {
        /// Looking up the keys of a larger batch would stall the event loop.
        const INSPECTED_BYTES_MAX: usize = 256 << 10;
        const MARGIN: usize = 8;
        let ReplyLimits { bytes, text_bytes } = batch.reply_limits();
        let Some(limit) = bytes.into_iter().chain(text_bytes).min() else { return false };
        if batch.size() > INSPECTED_BYTES_MAX {
            return batch.properties.has_reads
                || batch.memory.may_be_costly()
                || text_bytes.is_some();
        }
        let (mut call, mut total, mut added) = (Args::default(), 0usize, 0usize);
        for mut commands in batch.commands() {
            while let Ok(Some(spec)) = commands.next(&mut call) {
                let reader = self.reader().select(commands.db());
                let keys = spec.flagged_keys(call.from(0));
                for (place, _) in keys.filter(|(_, flags)| flags.contains("access")) {
                    total = total.saturating_add(added);
                    let Some(item) = reader.get(call.at(place)) else { continue };
                    let parts = reader.elements(item.key()).unwrap_or(0);
                    total = total.saturating_add(item.footprint() + parts * PART / MARGIN);
                }
                // Any later command may return what this one has stored.
                let args = call.from(0);
                added = added.saturating_add(match spec.cost.edit_end {
                    Some(end) => end(args, 0),
                    None if spec.cost.moves_values || spec.copies() => usize::MAX,
                    None if spec.is_write() => args.iter().map(|arg| arg.len()).sum(),
                    None => 0,
                });
            }
        }
        total > limit.get() as usize / MARGIN
    }
}
