//! Cost estimation for in-place string edits: APPEND, SETRANGE, SETBIT and BITFIELD.
//!
//! An edit costs only the bytes that it writes, unless it must copy the string first: when the
//! string outgrows its buffer, or a view, a reply or the change feed shares it. Offloading an entry
//! shares every string, so an estimate by length alone would cause the copy that it predicts.

use std::collections::BTreeMap;

use super::entry::Commands;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags;
use crate::keyspace::spec::work::{BYTES_PER_ELEMENT, EditEnd};

/// The predicted state of a string between two commands.
#[derive(Clone, Copy, Debug)]
struct Buffer {
    db: DbIndex,
    len: usize,
    /// The length up to which an edit makes no copy.
    capacity: usize,
}

/// The strings that the commands so far have edited, shared or replaced.
#[derive(Debug, Default)]
struct Prediction<'a> {
    /// `None` for a key that was not edited, but may have been shared or replaced.
    strings: BTreeMap<&'a [u8], Option<Buffer>>,
    /// Whether a command may have shared or replaced keys that it does not name.
    affects_any_key: bool,
}

/// Returns the elements that the edits in these consecutive runs of commands write or copy.
pub(super) fn of_edits<'a>(
    reader: &Reader<'_>,
    runs: impl IntoIterator<Item = Commands<'a>>,
) -> usize {
    let (mut prediction, mut args, mut total) = (Prediction::default(), Args::default(), 0usize);
    for mut commands in runs {
        while let Ok(Some(spec)) = commands.next(&mut args) {
            if let Some(end) = spec.cost.edit_end {
                let bytes = prediction.edit(&reader.select(commands.db()), end, &args);
                total = total.saturating_add(bytes / BYTES_PER_ELEMENT);
            } else {
                prediction.note(spec, &args);
            }
        }
    }
    total
}

/// Returns the elements that one edit writes or copies.
pub(super) fn of_edit(reader: &Reader<'_>, end: EditEnd, args: &Args<'_>) -> usize {
    Prediction::default().edit(reader, end, args) / BYTES_PER_ELEMENT
}

/// Returns whether one of the commands edits a string that is too long to copy on the event loop.
pub(super) fn has_long_edit(reader: &Reader<'_>, mut commands: Commands<'_>) -> bool {
    const LONG_BYTES_MIN: usize = 1 << 20;
    let mut args = Args::default();
    while let Ok(Some(spec)) = commands.next(&mut args) {
        if spec.cost.edit_end.is_some()
            && let Ok(Some(string)) = reader.select(commands.db()).string(args.at(0))
            && string.len() >= LONG_BYTES_MIN
        {
            return true;
        }
    }
    false
}

impl<'a> Prediction<'a> {
    /// Returns the bytes that an edit writes or copies.
    fn edit(&mut self, reader: &Reader<'_>, end: EditEnd, args: &Args<'a>) -> usize {
        let key = args.at(0);
        let stored = |capacity| {
            let string = reader.string(key).ok().flatten();
            Buffer { db: reader.db, len: string.map_or(0, |it| it.as_bytes().len()), capacity }
        };
        let old = match self.strings.get(key) {
            Some(Some(buffer)) if buffer.db == reader.db => *buffer,
            None if reader.get(key).is_some() => stored(reader.store.in_place_capacity(key)),
            _ => stored(0),
        };
        let len = end(args.from(0), old.len).max(old.len);
        let is_in_place = len <= old.capacity && !self.affects_any_key;
        self.strings.insert(key, Some(Buffer { len, capacity: old.capacity.max(len), ..old }));
        let patch = args.from(1).last().map_or(0, |patch| patch.len());
        if is_in_place { patch.max(len - old.len) } else { len }
    }

    /// Notes a command that is not an edit.
    fn note(&mut self, spec: &Spec, args: &Args<'a>) {
        if !(spec.is_write() || spec.may_walk() || spec.returns_string(args.from(0))) {
            self.affects_any_key |= spec.flags.contains(Flags::INTERNAL);
            return;
        }
        let mut keys = spec.keys(args.from(0)).peekable();
        self.affects_any_key |= spec.flags.contains(Flags::INTERNAL)
            || spec.access.reads_any_key.is_some()
            || keys.peek().is_none() && !spec.flags.contains(Flags::PUBSUB);
        for position in keys {
            if let Some(buffer) = self.strings.entry(args.at(position)).or_default() {
                buffer.capacity = 0;
            }
        }
    }
}
