//! Cost estimation: decides whether a request runs on the event loop or on a worker thread.
//!
//! The estimate uses the commands' arguments and the sizes of their keys. It never affects results.

use super::batch::Batch;
use super::edit_cost;
use super::entry::{Commands, Prelude};
use super::reads::Reads;
use crate::keyspace::commands::internal::serve;
use crate::keyspace::db::messages::MessageLog;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags;
use crate::keyspace::spec::work::{BYTES_PER_ELEMENT, WorkEstimate};
use crate::keyspace::values::content::Content;
use crate::keyspace::values::list::List;
use crate::keyspace::values::value::Value;

/// Reads of this encoded size have their arguments counted: MGET of a million keys takes longer
/// than an election timeout.
const MANY_ARGUMENTS_BYTES: usize = 64 << 10;

/// The estimated work of a request, relative to a limit that the caller chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cost {
    /// It visits at most this many elements, and can run on the event loop.
    Light(usize),
    /// It may exceed the limit, and should run on a worker thread.
    Heavy,
}

impl Cost {
    /// Returns the number of elements, or `None` for a heavy request.
    #[must_use]
    pub fn elements(self) -> Option<usize> {
        match self {
            Self::Light(elements) => Some(elements),
            Self::Heavy => None,
        }
    }
}

/// Estimates reads. Short reads of constant cost are not even decoded.
pub(super) fn of_reads(reader: &Reader<'_>, reads: &Reads, elements_max: usize) -> Cost {
    if reads.is_heavy() {
        Cost::Heavy
    } else if reads.may_walk() || reads.commands().rest.len() > MANY_ARGUMENTS_BYTES {
        of_commands(reader, None, reads.commands(), None, elements_max)
    } else {
        Cost::Light(0)
    }
}

/// Estimates a step of a joined batch. It runs on the script thread, so a heavy command is cheap if
/// it visits few elements.
pub(super) fn of_step(
    reader: &Reader<'_>,
    batch: &Batch,
    messages: &MessageLog,
    elements_max: usize,
) -> Option<usize> {
    // Below the limit, an estimate trusts a count such as that of LRANGE 0 9999, even for a short
    // list. A pipeline adds up many estimates, so it first asks for a close one.
    const FEW_ELEMENTS: usize = 128;
    let ([mut first, _], mut args) = (batch.commands(), Args::default());
    if let Some(spec) = batch.first_spec().filter(|spec| spec.is_heavy() && batch.len() == 1) {
        first.next(&mut args).ok()?;
        let elements = spec.cost.counted_by?(&reader.select(first.db()), args.from(0));
        return elements.filter(|elements| *elements <= elements_max);
    }
    let cost = |commands: Commands<'_>| {
        [FEW_ELEMENTS.min(elements_max), elements_max].into_iter().find_map(|limit| {
            of_commands(reader, None, commands.clone(), Some(messages), limit).elements()
        })
    };
    batch.commands().into_iter().map(cost).sum()
}

/// Estimates commands. Each argument also counts as one element. With `messages`, so does the
/// work of counting the receivers of PUBLISH. The replies to `leading_reads` may share strings that
/// the commands edit; the work of those reads is not included.
pub(super) fn of_commands<'a>(
    reader: &Reader<'_>,
    leading_reads: Option<&'a Reads>,
    mut commands: Commands<'a>,
    messages: Option<&MessageLog>,
    elements_max: usize,
) -> Cost {
    // Few arguments can be much work: a sorted set copies and hashes a member several times.
    if commands.rest.len() >= Batch::LARGE_BYTES {
        return Cost::Heavy;
    }
    let Prelude { cost: measured, effects, .. } = commands.prelude().unwrap_or_default();
    // The effects of a script are never rolled back, so their transaction marker shares no string.
    if effects.is_some() && commands.peek_id() == Some(serve::SERVE) {
        let _ = commands.skip();
    }
    let (mut args, mut total) = (Args::default(), measured.unwrap_or(0) as usize);
    let (all, mut here, mut has_edits) = (commands.clone(), commands.clone(), false);
    let has_indexes = !reader.cluster.indexes.is_empty();
    while let Ok(Some((spec, count))) = commands.skip() {
        total = total.saturating_add(count);
        if total > elements_max || spec.is_heavy() {
            return Cost::Heavy;
        }
        if has_indexes && spec.is_write() {
            total = total.saturating_add(of_indexing(reader, here.clone(), &mut args));
        }
        if let Some(messages) = messages.filter(|_| spec.flags.contains(Flags::PUBSUB)) {
            let _ = here.next(&mut args);
            total = total.saturating_add(messages.publish_cost(args.at(0)));
        } else if spec.cost.edit_end.is_some() {
            has_edits = true;
        } else if spec.copies() && spec.cost.work.is_none() {
            let _ = here.next(&mut args);
            if has_large_end(&reader.select(here.db()), args.at(0)) {
                return Cost::Heavy;
            }
        } else if let Some(work) = spec.cost.work.filter(|_| measured.is_none()) {
            let _ = here.next(&mut args);
            total = total.saturating_add(of_call(
                &reader.select(here.db()),
                spec,
                work,
                &args,
                elements_max,
            ));
        }
        if total > elements_max {
            return Cost::Heavy;
        }
        here = commands.clone();
    }
    if has_edits {
        let runs = leading_reads.map(Reads::commands).into_iter().chain([all]);
        total = total.saturating_add(edit_cost::of_edits(reader, runs));
    }
    if total > elements_max { Cost::Heavy } else { Cost::Light(total) }
}

/// Estimates the work of updating the search indexes for the next command, which is a write.
fn of_indexing<'a>(reader: &Reader<'_>, mut commands: Commands<'a>, call: &mut Args<'a>) -> usize {
    let Ok(Some(spec)) = commands.next(call) else { return 0 };
    let (table, args) = (reader.tables.get(commands.db()), call.from(0));
    let keys: Vec<&[u8]> = spec.keys(args).map(|place| call.at(place)).collect();
    // An internal command may change keys that its spec does not name.
    if keys.is_empty() && !spec.flags.contains(Flags::INTERNAL) {
        return 0;
    }
    table.indexes.write_work(&table.store, &keys, args.iter().map(|arg| arg.len()).sum())
}

/// Returns whether a key is a list from which LMOVE might copy a large element.
fn has_large_end(reader: &Reader<'_>, key: &[u8]) -> bool {
    let Ok(Some(list)) = reader.kind::<List>(key) else { return false };
    let is_large = |at| list.at(at).is_some_and(|it| it.as_bytes().len() >= Batch::LARGE_BYTES);
    list.footprint() >= Batch::LARGE_BYTES && (is_large(0) || is_large(list.len() - 1))
}

/// Returns the most elements that a call visits. Its keys are looked up only if the arguments alone
/// do not bound the work.
pub(super) fn of_call(
    reader: &Reader<'_>,
    spec: &Spec,
    work: WorkEstimate,
    call: &Args<'_>,
    elements_max: usize,
) -> usize {
    let args = call.from(0);
    let most = work(args, usize::MAX);
    if most <= elements_max {
        return most;
    }
    let keys = spec.keys(args).filter_map(|place| args.get(place));
    let elements = keys.filter_map(|key| match reader.store.get(key)?.value() {
        Value::Collection(collection) => {
            let content = collection.content();
            Some(content.len().max(content.footprint() / BYTES_PER_ELEMENT))
        }
        Value::Str(string) => Some(string.len() / BYTES_PER_ELEMENT),
    });
    let elements = elements.sum();
    let counted = spec.cost.counted_by.filter(|_| elements > elements_max || !spec.takes_keys());
    let counted = counted.and_then(|count| count(reader, args));
    work(args, counted.unwrap_or(elements))
}
