//! Cost estimation: decides whether a request runs on the event loop or on a worker thread.
//!
//! The estimate uses the commands' arguments and the sizes of their keys. It never affects results.
//!
//! An entry's earlier commands change the keys of its later ones. If that could matter, the entry
//! runs under a savepoint, and each command is estimated again just before it runs.
//!
//! A search such as LREM is estimated by looking for its matches near the end at which it starts.
//! A write may add or remove matches, so a search that follows a write is estimated as it runs.

use std::collections::BTreeSet;

use super::batch::Batch;
use super::blame::estimate_or;
use super::edit_cost;
use super::entry::{Commands, Prelude};
use super::reads::Reads;
use crate::keyspace::commands::internal::serve;
use crate::keyspace::db::database::REMOVED_MAX;
use crate::keyspace::db::messages::MessageLog;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::panics::{self, Point};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags;
use crate::keyspace::spec::memory::Growth;
use crate::keyspace::spec::work::{BYTES_PER_ELEMENT, WorkEstimate};
use crate::keyspace::users::caller::Caller;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::list::List;
use crate::keyspace::values::value::Value;

/// Reads of this encoded size have their arguments counted: MGET of a million keys takes longer
/// than an election timeout.
const MANY_ARGUMENTS_BYTES: usize = 64 << 10;

/// A search of a key with at most this many elements counts as the whole key, because looking for
/// its matches would only double its work.
const SHORT_SEARCH_ELEMENTS: usize = 128;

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
    if reads.is_isolated {
        Cost::Heavy
    } else if reads.is_heavy || reads.may_walk || reads.commands().rest.len() > MANY_ARGUMENTS_BYTES
    {
        let reader = Reader { user: reads.caller.as_deref().map(Caller::user), ..*reader };
        of_commands(&reader, None, reads.commands(), None, elements_max)
    } else {
        Cost::Light(0)
    }
}

/// Estimates a step of a joined batch.
pub(super) fn of_step(
    reader: &Reader<'_>,
    batch: &Batch,
    messages: &MessageLog,
    elements_max: usize,
) -> Option<usize> {
    // Below the limit, an estimate trusts a count such as that of LRANGE 0 9999, even for a short
    // list. A pipeline adds up many estimates, so it first asks for a close one.
    const FEW_ELEMENTS: usize = 128;
    let reader = &Reader { user: batch.caller().map(Caller::user), ..*reader };
    let cost = |commands: Commands<'_>| {
        [FEW_ELEMENTS.min(elements_max), elements_max].into_iter().find_map(|limit| {
            of_commands(reader, None, commands.clone(), Some(messages), limit).elements()
        })
    };
    batch.commands().into_iter().map(cost).sum()
}

/// Estimates commands from the keys as they are before the first one; see [`estimate`].
pub(super) fn of_commands<'a>(
    reader: &Reader<'_>,
    leading_reads: Option<&'a Reads>,
    commands: Commands<'a>,
    messages: Option<&MessageLog>,
    elements_max: usize,
) -> Cost {
    estimate(reader, leading_reads, commands, messages, elements_max)
        .map_or(Cost::Heavy, |estimate| estimate.cost(elements_max))
}

/// The work of some commands, in elements.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Estimate {
    /// The work, assuming that no command changes the keys of a later one. It omits `searches`.
    pub(super) elements: usize,
    /// The work of the searches that follow a write, if each visits its whole key.
    pub(super) searches: usize,
    /// The most work that `searches` and changes by earlier commands may add to `elements`.
    pub(super) margin: usize,
}

impl Estimate {
    /// Returns the cost for a caller that runs the commands without a [`Meter`].
    pub(super) fn cost(self, elements_max: usize) -> Cost {
        let elements = self.elements.saturating_add(self.searches);
        if elements <= elements_max { Cost::Light(elements) } else { Cost::Heavy }
    }
}

/// Estimates commands, or returns `None` above `elements_max`. Each argument also counts as one
/// element. With `messages`, so does the work of counting the receivers of PUBLISH. The replies to
/// `leading_reads` may share strings that the commands edit; their own work is not included.
///
/// Commands whose estimate panics count as heavy. A worker thread runs them without an estimate.
pub(super) fn estimate<'a>(
    reader: &Reader<'_>,
    leading_reads: Option<&'a Reads>,
    commands: Commands<'a>,
    messages: Option<&MessageLog>,
    elements_max: usize,
) -> Option<Estimate> {
    let add_up = || add_up(reader, leading_reads, commands.clone(), messages, elements_max);
    estimate_or(None, || [commands.clone()], add_up)
}

fn add_up<'a>(
    reader: &Reader<'_>,
    leading_reads: Option<&'a Reads>,
    mut commands: Commands<'a>,
    messages: Option<&MessageLog>,
    elements_max: usize,
) -> Option<Estimate> {
    // Few arguments can be much work: a sorted set copies and hashes a member several times.
    if commands.rest.len() >= Batch::LARGE_BYTES {
        return None;
    }
    let Prelude { cost: measured, effects, .. } = commands.prelude().unwrap_or_default();
    // The effects of a script are never rolled back, so their transaction marker shares no string.
    if effects.is_some() && commands.peek_id() == Some(serve::SERVE) {
        let _ = commands.skip();
    }
    let (mut args, mut total) = (Args::default(), measured.unwrap_or(0) as usize);
    let (all, mut here, mut has_edits) = (commands.clone(), commands.clone(), false);
    let mut drift = Drift { has_indexes: !reader.cluster.indexes.is_empty(), ..Drift::default() };
    let (mut has_written, mut searches) = (false, 0usize);
    while let Ok(Some((spec, count))) = commands.skip() {
        let before = total;
        total = total.saturating_add(count);
        if total > elements_max {
            return None;
        }
        if spec.is_heavy() {
            // An earlier write may have made its keys large.
            let count = spec.cost.counted_by.filter(|_| !has_written)?;
            here.next(&mut args).ok()?;
            total = total.saturating_add(count(&reader.select(here.db()), args.from(0))?);
        } else if has_variable_cost(spec) || drift.has_indexes && spec.is_write() {
            let earlier_bytes = all.rest.len() - here.rest.len();
            let _ = here.next(&mut args);
            let reader = reader.select(here.db());
            let work = spec.cost.work.filter(|_| measured.is_none());
            let indexing = of_indexing(&reader, spec, &args);
            total = total.saturating_add(indexing);
            if has_written && work.is_some() && spec.cost.search_length.is_some() {
                searches = searches.saturating_add(key_elements(&reader, spec, args.from(0)));
            } else {
                let own = of_command(&reader, spec, work, &args, messages, elements_max);
                total = total.saturating_add(own);
            }
            has_edits |= spec.cost.edit_end.is_some();
            if indexing > 0 {
                drift.margin = drift.margin.saturating_add(earlier_bytes);
            }
            let added = before.saturating_add(earlier_bytes / BYTES_PER_ELEMENT);
            drift.note(spec, work, args.from(0), added, elements_max);
        }
        has_written |= spec.is_write();
        here = commands.clone();
    }
    if has_edits && total <= elements_max {
        let runs = leading_reads.map(Reads::commands).into_iter().chain([all]);
        total = total.saturating_add(edit_cost::of_edits(reader, runs));
    }
    // Blocked calls are listed first, but run after the commands and without a further check.
    let is_light = total <= elements_max && !(drift.has_moved() && drift.has_blocking_call);
    let margin = drift.margin.saturating_add(searches);
    is_light.then_some(Estimate { elements: total, searches, margin })
}

/// Tracks how an entry's earlier commands may invalidate the estimates of its later ones.
#[derive(Debug, Default)]
struct Drift<'a> {
    has_indexes: bool,
    /// The keys that may now have any size in any database. With `has_moved_all`, every key may.
    moved: BTreeSet<&'a [u8]>,
    has_moved_all: bool,
    /// Whether there is a blocking command whose work depends on its keys.
    has_blocking_call: bool,
    /// The length, in elements, to which edits may have extended a string.
    reach: usize,
    margin: usize,
}

impl<'a> Drift<'a> {
    fn has_moved(&self) -> bool {
        self.has_moved_all || !self.moved.is_empty()
    }

    /// Accounts for the next command. `added` is the size of the earlier arguments, in elements.
    fn note(
        &mut self,
        spec: &Spec,
        work: Option<WorkEstimate>,
        args: &[&'a [u8]],
        added: usize,
        elements_max: usize,
    ) {
        let unbounded = work.filter(|work| work(args, usize::MAX) > elements_max);
        let depends_on_keys = unbounded.is_some()
            || spec.copies()
            || spec.cost.extra_work.is_some()
            || self.has_indexes && spec.is_write();
        let keys = || spec.keys(args).filter_map(|place| args.get(place).copied());
        // SORT does not name all its keys.
        let names_keys = || keys().next().is_some() && spec.access.reads_any_key.is_none();
        let uses_moved =
            || self.has_moved_all || !names_keys() || keys().any(|key| self.moved.contains(key));
        if depends_on_keys && self.has_moved() && uses_moved() {
            self.margin = usize::MAX;
        } else if let Some(end) = spec.cost.edit_end {
            self.reach = self.reach.max(end(args, 0) / BYTES_PER_ELEMENT);
        } else if let Some(work) = unbounded.filter(|_| added > 0) {
            let keys = keys().count().max(1);
            let more = work(args, added.saturating_add(self.reach).saturating_mul(keys));
            self.margin = self.margin.saturating_add(more);
        }
        let changes_indexes = spec.is_write() && spec.access.prefixes.is_some();
        self.has_blocking_call |= spec.blocks_on.is_some() && unbounded.is_some();
        self.has_indexes |= changes_indexes;
        if changes_indexes || spec.cost.moves_values || spec.growth(args) == Growth::Derived {
            self.has_moved_all |= !names_keys();
            self.moved.extend(keys());
        }
    }
}

fn has_variable_cost(spec: &Spec) -> bool {
    spec.cost.work.is_some()
        || spec.cost.extra_work.is_some()
        || spec.cost.moves_values
        || spec.copies()
        || spec.flags.contains(Flags::PUBSUB)
}

/// Adds up an entry's work while it runs, by estimating each command just before it starts.
#[derive(Debug)]
pub(super) struct Meter {
    pub(super) spent: usize,
    pub(super) elements_max: usize,
}

impl Meter {
    /// Adds the command that runs next on `reader`. Returns whether the entry is still light.
    pub(super) fn admit(&mut self, reader: &Reader<'_>, spec: &Spec, call: &Args<'_>) -> bool {
        let left = self.elements_max.saturating_sub(self.spent);
        let parts = panics::catch(|| {
            let edit = spec.cost.edit_end.map_or(0, |end| edit_cost::of_edit(reader, end, call));
            let own = of_command(reader, spec, spec.cost.work, call, None, left);
            [call.len(), edit, own, of_indexing(reader, spec, call)]
        });
        let parts = parts.inspect_err(|panic| panic.report(spec.name)).unwrap_or([usize::MAX; 4]);
        self.spent = parts.into_iter().fold(self.spent, usize::saturating_add);
        self.spent <= self.elements_max
    }
}

/// Estimates a command, apart from its arguments, its string edit and the search indexes.
fn of_command(
    reader: &Reader<'_>,
    spec: &Spec,
    work: Option<WorkEstimate>,
    call: &Args<'_>,
    messages: Option<&MessageLog>,
    elements_max: usize,
) -> usize {
    panics::probe(Point::Estimate, spec.name, call.from(0));
    let own = if let Some(messages) = messages.filter(|_| spec.flags.contains(Flags::PUBSUB)) {
        messages.publish_cost(call.at(0))
    } else if spec.cost.edit_end.is_some() {
        0
    } else if spec.copies() && spec.cost.work.is_none() {
        if has_large_end(reader, call.at(0)) { usize::MAX } else { 0 }
    } else {
        work.map_or(0, |work| of_call(reader, spec, work, call, elements_max))
    };
    let extra = spec.cost.extra_work.and_then(|count| count(reader, call.from(0)));
    own.saturating_add(extra.unwrap_or(0))
}

/// Estimates the work of updating the search indexes for a command.
fn of_indexing(reader: &Reader<'_>, spec: &Spec, call: &Args<'_>) -> usize {
    if !spec.is_write() || reader.cluster.indexes.is_empty() {
        return 0;
    }
    let args = call.from(0);
    let keys: Vec<&[u8]> = spec.keys(args).map(|place| call.at(place)).collect();
    // An internal command may change keys that its spec does not name.
    if keys.is_empty() && !spec.flags.contains(Flags::INTERNAL) {
        return 0;
    }
    // MOVE and COPY may put the value under the indexes of another database.
    let tables = reader.tables.iter().filter(|(db, _)| *db == reader.db || spec.cost.moves_values);
    let bytes = args.iter().map(|arg| arg.len()).sum();
    tables.map(|(_, table)| table.indexes.write_work(reader.store, &keys, bytes)).sum()
}

/// Estimates the removal of expired documents from search indexes, with which an entry begins.
pub(super) fn of_expiry(reader: &Reader<'_>, elements_max: usize) -> usize {
    let (now, mut total) = (reader.expiry_time, 0usize);
    if reader.cluster.indexes.is_empty() || now < reader.cluster.imports.held_until() {
        return 0;
    }
    for (_, table) in reader.tables.iter().filter(|(_, table)| !table.indexes.is_empty()) {
        let deadlines = [&table.deadlines, &table.field_deadlines].into_iter();
        let due = deadlines.filter(|it| it.is_due(now)).flat_map(|it| {
            it.iter().take_while(|(deadline, _)| *deadline <= now).take(REMOVED_MAX)
        });
        for (_, key) in due {
            total = total.saturating_add(table.indexes.write_work(&table.store, &[key], 0));
            if total > elements_max {
                return total;
            }
        }
    }
    total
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
    let elements = key_elements(reader, spec, args);
    let search_length = spec.cost.search_length.filter(|_| elements > SHORT_SEARCH_ELEMENTS);
    let counted = spec.cost.counted_by.filter(|_| elements > elements_max || !spec.takes_keys());
    let counted = search_length.or(counted).and_then(|count| count(reader, args));
    work(args, counted.unwrap_or(elements))
}

/// Returns the size of a call's keys, in elements.
fn key_elements(reader: &Reader<'_>, spec: &Spec, args: &[&[u8]]) -> usize {
    let keys = spec.keys(args).filter_map(|place| args.get(place));
    let elements = keys.filter_map(|key| match reader.store.get(key)?.value() {
        Value::Collection(collection) => {
            let content = collection.content();
            Some(content.len().max(content.footprint() / BYTES_PER_ELEMENT))
        }
        Value::Str(string) => Some(string.len() / BYTES_PER_ELEMENT),
    });
    elements.sum()
}
