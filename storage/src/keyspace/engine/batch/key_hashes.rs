//! Hashes of the keys that a batch names, for finding reads and writes of the same key.

use super::Batch;
use super::merge::key_hash;
use crate::keyspace::commands::table::by_id;
use crate::keyspace::engine::blame::estimate_or;
use crate::keyspace::engine::entry::Commands;
use crate::keyspace::primitives::varint;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;

/// The search of a batch ends after this many arguments, so that it never takes long.
const ARGS_MAX: usize = 4096;

/// A key that a batch names.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    name: &'a [u8],
    db: u32,
}

impl Key<'_> {
    /// Returns a hash of the database and the whole name.
    #[inline(always)]
    #[must_use]
    pub fn hash(self) -> u32 {
        key_hash(self.name) ^ self.db
    }

    /// Returns a 10-bit hash of at most the last eight bytes, where keys usually differ. It takes a
    /// fraction of the instructions of [`Key::hash`].
    #[inline(always)]
    #[must_use]
    pub fn suffix_hash(self) -> u16 {
        let suffix = match (self.name.last_chunk(), self.name.last_chunk()) {
            (Some(eight), _) => u64::from_le_bytes(*eight),
            (None, Some(four)) => u64::from(u32::from_le_bytes(*four)),
            (None, None) => u64::from(self.name.last().copied().unwrap_or(0)),
        };
        (suffix.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 54) as u16
    }
}

impl Batch {
    /// Visits each key that the leading reads name.
    #[inline]
    pub fn visit_read_keys(&self, mut visit: impl FnMut(Key<'_>)) {
        let [reads, _] = self.commands();
        visit_keys::<false>(reads, &mut { ARGS_MAX }, &mut visit);
    }

    /// As [`Batch::visit_read_keys`], for the keys that the writes may change.
    #[inline]
    pub fn visit_written_keys(&self, mut visit: impl FnMut(Key<'_>)) {
        let mut args_left = ARGS_MAX;
        visit_keys::<true>(self.written(), &mut args_left, &mut visit);
        for step in self.steps() {
            visit_keys::<true>(step.batch.written(), &mut args_left, &mut visit);
        }
    }
}

/// This runs for nearly every request, so it decodes the common commands by itself, in half the
/// instructions of [`Commands::next`].
#[inline(always)]
fn visit_keys<const WRITES: bool>(
    mut commands: Commands<'_>,
    args_left: &mut usize,
    visit: &mut impl FnMut(Key<'_>),
) -> Option<()> {
    while !commands.rest.is_empty() {
        let (&id, db) = (commands.rest.first_chunk()?, u32::from(commands.db().get()));
        let mut rest = commands.rest;
        // A read behind a write is in the log entry too.
        let spec = by_id(u16::from_le_bytes(id)).filter(|spec| !WRITES || spec.is_write());
        if let Some(step) = spec.and_then(Spec::uniform_key_step) {
            // The commands of a pipeline are often alike, and then need only one look-up.
            while let [low, high, count @ 1..0x80, args @ ..] = rest
                && [*low, *high] == id
            {
                let mut arg;
                (arg, rest) = take_arg(args)?;
                visit(Key { name: arg, db });
                let mut next_key = step;
                for position in 1..*count {
                    (arg, rest) = take_arg(rest)?;
                    if position == next_key {
                        visit(Key { name: arg, db });
                        next_key = position.wrapping_add(step);
                    }
                }
                *args_left = args_left.checked_sub(usize::from(*count))?;
            }
        }
        if rest.len() < commands.rest.len() {
            commands.rest = rest;
        } else {
            commands = visit_other(commands, WRITES, args_left, visit)?;
        }
    }
    Some(())
}

#[inline(always)]
fn take_arg(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = varint::take(bytes).ok()?;
    rest.split_at_checked(length)
}

/// Visits the keys of the next command, except those that a write only reads. Returns the commands
/// that follow it. If markers come first, only passes those.
#[inline(never)]
fn visit_other<'a>(
    commands: Commands<'a>,
    only_writes: bool,
    args_left: &mut usize,
    visit: &mut impl FnMut(Key<'_>),
) -> Option<Commands<'a>> {
    let (mut rest, mut args) = (commands.clone(), Args::default());
    rest.prelude().ok()?;
    if rest.rest.len() < commands.rest.len() {
        return Some(rest);
    }
    *args_left = args_left.checked_sub(rest.clone().head().ok()??.1 + 1)?;
    let spec = rest.next(&mut args).ok()??;
    let visit_key = |position, flags: &str| {
        if !(only_writes && flags.starts_with("RO")) {
            visit(Key { name: args.at(position), db: u32::from(rest.db().get()) });
        }
    };
    if spec.accepts(args.len()) && (spec.is_write() || !only_writes) {
        estimate_or((), || [commands], || spec.visit_accessed_keys(args.from(0), visit_key));
    }
    Some(rest)
}
