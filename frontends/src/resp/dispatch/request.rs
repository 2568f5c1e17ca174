//! Parsed requests, and the checks before dispatch: size limits and connection state.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Flags, Spec};

use crate::resp::commands::classify::Command;
use crate::resp::errors;
use crate::resp::options::Options;
use crate::resp::session::Session;
use crate::resp::session::call_kind::{CONTROL_ARGS_MAX, CallKind};
use crate::resp::shared::ServerState;
use crate::services::metrics::slowlog::Words;

/// A request that is complete, and whose command exists.
pub(crate) struct Call<'a> {
    pub(crate) command: Command,
    /// The words, from the command's name on.
    pub(crate) args: &'a [&'a [u8]],
    /// The pipeline's input, and the request's place in it.
    pub(crate) input: &'a [u8],
    pub(crate) start: usize,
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

    /// Returns the slot of the first key.
    pub(super) fn slot(&self) -> u16 {
        first_slot(self.command.spec, &self.args[1..]).unwrap_or(errors::NO_KEY_SLOT)
    }
}

pub(super) fn first_slot(spec: &Spec, args: &[&[u8]]) -> Option<u16> {
    let first = spec.keys(args).next()?;
    args.get(first).map(|key| errors::slot(key))
}

/// Rejects a call that is too large, or not allowed in a transaction, in subscribed or MONITOR
/// mode, or beside a busy script.
#[inline]
pub(super) fn check(
    shared: &ServerState,
    session: &Session,
    call: &Call<'_>,
    is_queued: bool,
) -> Result<(), Reply> {
    let (Command { spec, resolved, kind, .. }, args) = (call.command, &call.args[1..]);
    if is_queued && spec.uses_cursor(args) {
        return Err(Reply::error("ERR cursors are not allowed in a transaction; use LIMIT"));
    }
    if args.len() >= CONTROL_ARGS_MAX
        || args.iter().any(|arg| arg.len() > shared.options.max_key_bytes)
    {
        check_limits(call, &shared.options)?;
    }
    if is_queued && spec.is_refused_in_multi() {
        return Err(Reply::error("ERR Command not allowed inside a transaction"));
    }
    if session.is_in_subscribed_mode()
        && !matches!(kind, CallKind::Subscription(..) | CallKind::Ping | CallKind::QuitOrReset)
    {
        return Err(Reply::error(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
             are allowed in this context",
            resolved.name
        )));
    }
    if session.is_monitor && kind == CallKind::Data {
        return Err(Reply::error("ERR Replica can't interact with the keyspace"));
    }
    let busy = shared.scripts.busy_error();
    busy.filter(|_| !resolved.flags.contains(Flags::ALLOW_BUSY)).map_or(Ok(()), Err)
}

/// Checks the limits that depend on the command: key length and argument count.
#[cold]
fn check_limits(call: &Call<'_>, options: &Options) -> Result<(), Reply> {
    let (Command { spec, kind, .. }, args) = (call.command, &call.args[1..]);
    // A client restores all its subscriptions with one command, which yields between its names.
    if args.len() >= CONTROL_ARGS_MAX
        && !matches!(kind, CallKind::Subscription(..))
        && (spec.flags.contains(Flags::BLOCKING)
            || kind != CallKind::Data && spec.keys(args).next().is_none())
    {
        let name = spec.name;
        return Err(Reply::error(format!(
            "ERR too many arguments for '{name}' command: the fixed limit is {CONTROL_ARGS_MAX}"
        )));
    }
    let max_bytes = options.max_key_bytes;
    let is_long = |arg: &&[u8]| arg.len() > max_bytes;
    if spec.keys(args).any(|key| args.get(key).is_some_and(is_long)) {
        return Err(Reply::error(format!("ERR key is longer than {max_bytes} bytes")));
    }
    Ok(())
}
