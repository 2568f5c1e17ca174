//! Reports a panic in work on a whole batch, where the failing command may not be known.

use super::entry::Commands;
use crate::keyspace::commands::table::by_id;
use crate::keyspace::primitives::panics::{self, Panic};

/// The name under which a panic outside all commands is reported.
pub(super) const NO_COMMAND: &str = "(no command)";
/// The name under which a panic in a check for blocked clients is reported.
pub(super) const BLOCKED: &str = "(blocked command)";
/// A report names at most this many different commands of a batch.
const NAMES_MAX: usize = 3;

/// Runs an estimate or a check of `commands`, which changes nothing. Returns `fallback` if it
/// panics.
#[inline(always)]
pub(super) fn estimate_or<'a, T, I: IntoIterator<Item = Commands<'a>>>(
    fallback: T,
    commands: impl FnOnce() -> I,
    estimate: impl FnOnce() -> T,
) -> T {
    panics::catch(estimate).unwrap_or_else(|panic| {
        report(&panic, &mut commands().into_iter());
        fallback
    })
}

/// Reports a panic in work on several commands. If it is outside their handlers, the report names
/// the first few.
#[cold]
pub(super) fn report<'a>(panic: &Panic, commands: &mut dyn Iterator<Item = Commands<'a>>) {
    if let Some(spec) = panic.command().and_then(by_id) {
        return panic.report(spec.name);
    }
    let mut names = Vec::new();
    for spec in commands.flat_map(Commands::specs) {
        if !names.contains(&spec.name) && names.len() < NAMES_MAX {
            names.push(spec.name);
        }
    }
    panic.report(&if names.is_empty() { NO_COMMAND.into() } else { names.join(" or ") });
}
