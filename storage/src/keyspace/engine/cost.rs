//! What takes long, and is for another place than the loop of a node: told from the arguments of
//! commands, and from how much there is at their keys.

use super::batch::Reads;
use super::entry::Commands;
use crate::keyspace::commands::table;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::{Handler, Spec};
use crate::keyspace::spec::work::{BYTES_OF_ENTRY, Walk};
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
pub(super) fn of_reads(reader: &Reader<'_>, reads: &Reads, entries_max: usize) -> Cost {
    if reads.is_heavy() {
        Cost::Heavy
    } else if reads.may_walk() || reads.commands().rest.len() > MANY_ARGUMENTS_BYTES {
        of_commands(reader, reads.commands(), entries_max)
    } else {
        Cost::Light(0)
    }
}

/// Returns over how many entries commands may walk, their arguments counted, unless it is more
/// than so many. Costs next to nothing where it depends on no key.
pub(super) fn of_commands(
    reader: &Reader<'_>,
    mut commands: Commands<'_>,
    entries_max: usize,
) -> Cost {
    let (mut args, mut entries) = (Args::default(), 0usize);
    let mut here = commands.clone();
    while let Ok(Some((spec, count))) = commands.skip() {
        entries = entries.saturating_add(count);
        if entries > entries_max || spec.is_heavy() {
            return Cost::Heavy;
        }
        if let Some(walk) = spec.walks {
            let _ = here.next(&mut args);
            entries = entries.saturating_add(of_call(reader, spec, walk, &args, entries_max));
        }
        if entries > entries_max {
            return Cost::Heavy;
        }
        here = commands.clone();
    }
    Cost::Light(entries)
}

/// Returns over how many entries a call may walk at most. Nothing is looked up for one that
/// walks over few, whatever there is.
fn of_call(
    reader: &Reader<'_>,
    spec: &Spec,
    walk: Walk,
    call: &Args<'_>,
    entries_max: usize,
) -> usize {
    let args = call.from(0);
    let most = walk(args, usize::MAX);
    if most <= entries_max {
        return most;
    }
    let keys = spec.keys(args).filter_map(|place| args.get(place));
    let there = keys.filter_map(|key| match reader.store.get(key)?.value() {
        Value::Collection(collection) => Some(collection.content().len()),
        Value::Str(bytes) => Some(bytes.as_bytes().len() / BYTES_OF_ENTRY),
    });
    let there = there.sum();
    let counted = spec.counted_by.filter(|_| there > entries_max);
    let counted = counted.and_then(|id| count(reader, id, call));
    walk(args, counted.unwrap_or(there))
}

/// Returns what a read answers that counts.
fn count(reader: &Reader<'_>, id: u16, call: &Args<'_>) -> Option<usize> {
    let Handler::Read(handler) = table::by_id(id)?.handler else { return None };
    match handler(reader, call) {
        Ok(Reply::Integer(count)) => usize::try_from(count).ok(),
        _ => None,
    }
}
