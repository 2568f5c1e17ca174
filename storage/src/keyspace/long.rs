//! What takes long, and is for another place than the loop of a node: told from the arguments of
//! commands, and from how much there is at their keys.

use super::command::{self, Args, Commands, Handler, Reads, Spec, Walk, decode};
use super::value::Value;
use super::{Keyspace, Reply};

/// A string is as much work as a value of so many entries: one for each KiB.
pub(super) const BYTES_OF_ENTRY: usize = 1 << 10;

/// Reads of this encoded size have their arguments counted: MGET of a million keys takes longer
/// than an election timeout.
const MANY_ARGUMENTS_BYTES: usize = 64 << 10;

/// Says how much work it is to change a string within its first `reach` bytes, that of it which is
/// there counted already: the value of an entry, or of a snapshot that is being written, is copied
/// first, and a gap is filled.
pub(super) fn edit(there: usize, reach: usize) -> usize {
    there.max(reach / BYTES_OF_ENTRY)
}

impl Keyspace {
    /// Returns over how many entries reads may walk, unless they may take so long that they had
    /// better run on a view, away from the loop: because of what they are, or because it may be
    /// more than so many.
    #[must_use]
    pub fn length(&self, reads: &Reads, entries_max: usize) -> Option<usize> {
        if reads.is_heavy() {
            None
        } else if reads.may_walk() || reads.commands().rest.len() > MANY_ARGUMENTS_BYTES {
            self.length_of(reads.commands(), entries_max)
        } else {
            Some(0)
        }
    }

    /// Returns how many entries the payload of an entry brings, or walks over, unless it may take
    /// so long to apply that this had better be done elsewhere ([`Keyspace::lend`]): more than so
    /// many.
    #[must_use]
    pub fn length_of_entry(&self, payload: &[u8], entries_max: usize) -> Option<usize> {
        // What cannot be read is refused at once.
        decode(payload).map_or(Some(0), |(_, commands)| self.length_of(commands, entries_max))
    }

    /// Returns over how many entries commands may walk, their arguments counted, unless it is more
    /// than so many. Costs next to nothing where it depends on no key.
    pub(super) fn length_of(
        &self,
        mut commands: Commands<'_>,
        entries_max: usize,
    ) -> Option<usize> {
        let (mut args, mut entries) = (Args::default(), 0usize);
        let mut here = commands.clone();
        while let Ok(Some((spec, count))) = commands.skip() {
            entries = entries.saturating_add(count);
            if entries > entries_max || spec.is_heavy() {
                return None;
            }
            if let Some(walk) = spec.walks {
                let _ = here.next(&mut args);
                entries = entries.saturating_add(self.walk(spec, walk, &args, entries_max));
            }
            if entries > entries_max {
                return None;
            }
            here = commands.clone();
        }
        Some(entries)
    }

    /// Returns over how many entries a call may walk at most. Nothing is looked up for one that
    /// walks over few, whatever there is.
    fn walk(&self, spec: &Spec, walk: Walk, call: &Args<'_>, entries_max: usize) -> usize {
        let args = call.from(0);
        let most = walk(args, usize::MAX);
        if most <= entries_max {
            return most;
        }
        let keys = spec.keys(args).filter_map(|place| args.get(place));
        let there = keys.filter_map(|key| match self.database.store().get(key)?.value() {
            Value::Collection(collection) => Some(collection.content().len()),
            Value::Str(bytes) => Some(bytes.as_bytes().len() / BYTES_OF_ENTRY),
        });
        let there = there.sum();
        let counted = spec.counted_by.filter(|_| there > entries_max);
        let counted = counted.and_then(|id| self.count(id, call));
        walk(args, counted.unwrap_or(there))
    }

    /// Returns what a read answers that counts.
    fn count(&self, id: u16, call: &Args<'_>) -> Option<usize> {
        let Handler::Read(handler) = command::by_id(id)?.handler else { return None };
        match handler(&self.reader(), call) {
            Ok(Reply::Integer(count)) => usize::try_from(count).ok(),
            _ => None,
        }
    }
}
