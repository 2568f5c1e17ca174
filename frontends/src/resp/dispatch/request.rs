//! Parsed requests, and the checks before dispatch: size limits and connection state.

use std::ops::Range;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Flags, Spec};

use super::pipeline::Key;
use super::subscription::Verb;
use crate::metrics::slowlog::Words;
use crate::resp::commands::classify;
use crate::resp::errors;
use crate::resp::options::Options;
use crate::resp::session::Session;
use crate::resp::shared::Shared;

/// The most arguments of a blocking or connection command, including its name. Unlike those of data
/// commands, they are processed on the event loop in one step.
const CONTROL_ARGS_MAX: usize = 65_536;

/// A request that is complete: its arguments, and where they are in the input.
pub(crate) struct Call<'a> {
    pub(crate) args: &'a [&'a [u8]],
    /// The offset of the request in the input.
    pub(crate) start: usize,
    /// The ranges of an array's arguments, counted from `start`.
    pub(crate) ranges: Option<&'a [Range<u32>]>,
    /// Whether more input has arrived behind it.
    pub(crate) has_successor: bool,
}

impl<'a> Call<'a> {
    /// Returns the call for SLOWLOG and MONITOR. `spec` is that of the command or subcommand.
    pub(super) fn words(&self, spec: &'static Spec) -> Words<'a> {
        Words { spec, name: self.args[0], args: &self.args[1..] }
    }

    /// Returns the bytes of the arguments, without the name.
    pub(super) fn size(&self) -> usize {
        self.args[1..].iter().map(|arg| arg.len()).sum()
    }

    /// Returns where the first key is, without looking at it.
    pub(super) fn first_key(&self, spec: &Spec) -> Key {
        let Some(first) = spec.keys(&self.args[1..]).next() else {
            return Key::Slot(errors::NO_KEY_SLOT);
        };
        let start = self.start;
        match self.ranges {
            Some(ranges) => match ranges.get(first + 1) {
                Some(range) => Key::At(start + range.start as usize..start + range.end as usize),
                None => Key::Slot(errors::NO_KEY_SLOT),
            },
            None => Key::Slot(
                self.args.get(first + 1).map_or(errors::NO_KEY_SLOT, |key| errors::slot(key)),
            ),
        }
    }
}

/// Rejects a call that is too large, or not allowed in a transaction, in subscribed or MONITOR
/// mode, or beside a busy script.
pub(super) fn check(
    shared: &Shared,
    session: &Session,
    spec: &'static Spec,
    args: &[&[u8]],
) -> Result<(), Reply> {
    check_limits(spec, args, &shared.options)?;
    if spec.is_refused_in_multi() && session.transaction.queues(spec) {
        return Err(Reply::error("ERR Command not allowed inside a transaction"));
    }
    let resolved = || classify::resolve(spec, args).unwrap_or(spec);
    if session.is_in_subscribed_mode()
        && Verb::of(spec).is_none()
        && !matches!(spec.name, "ping" | "quit" | "reset")
    {
        return Err(Reply::error(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
             are allowed in this context",
            resolved().name
        )));
    }
    if session.is_monitor && !classify::is_session_call(spec, args) {
        return Err(Reply::error("ERR Replica can't interact with the keyspace"));
    }
    let busy = shared.scripts.busy_error();
    busy.filter(|_| !resolved().flags.contains(Flags::ALLOW_BUSY)).map_or(Ok(()), Err)
}

/// Checks the limits that depend on the command: key length and argument count.
fn check_limits(spec: &Spec, args: &[&[u8]], options: &Options) -> Result<(), Reply> {
    if args.len() >= CONTROL_ARGS_MAX
        && (spec.flags.contains(Flags::BLOCKING)
            || classify::is_session_call(spec, args) && spec.keys(args).next().is_none())
    {
        let name = spec.name;
        return Err(Reply::error(format!(
            "ERR too many arguments for '{name}' command: the fixed limit is {CONTROL_ARGS_MAX}"
        )));
    }
    let max_bytes = options.max_key_bytes;
    let is_long = |arg: &&[u8]| arg.len() > max_bytes;
    // Most commands have no argument that is as long.
    if args.iter().any(is_long) && spec.keys(args).any(|key| args.get(key).is_some_and(is_long)) {
        return Err(Reply::error(format!("ERR key is longer than {max_bytes} bytes")));
    }
    Ok(())
}
