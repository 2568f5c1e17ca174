//! Command classification: subcommand look-up, arity checks, and session versus data commands.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Spec;

/// Refuses a wrong number of arguments, and a subcommand that does not exist.
pub(crate) fn check_arity(spec: &'static Spec, args: &[&[u8]]) -> Result<(), Reply> {
    if !spec.accepts(args.len()) {
        return Err(spec.wrong_arity());
    }
    let Some(name) = args.first().filter(|_| !spec.subcommands.is_empty()) else { return Ok(()) };
    match spec.subcommand(name) {
        None => Err(Reply::unknown_subcommand(spec.name, name)),
        Some(subcommand) if !subcommand.accepts(args.len()) => Err(subcommand.wrong_arity()),
        Some(_) => Ok(()),
    }
}

/// Returns the spec of a call: for a container command that of its subcommand, or `None` if the
/// subcommand is unknown.
pub(crate) fn resolve(spec: &'static Spec, args: &[&[u8]]) -> Option<&'static Spec> {
    match args.first() {
        Some(name) if !spec.subcommands.is_empty() => spec.subcommand(name),
        _ => Some(spec),
    }
}

/// Returns whether the frontend runs a call itself: a session command, or any HELP subcommand.
pub(crate) fn is_session_call(spec: &Spec, args: &[&[u8]]) -> bool {
    spec.is_session()
        || !spec.subcommands.is_empty()
            && args.first().is_some_and(|name| name.eq_ignore_ascii_case(b"help"))
}

/// Returns whether a session command may run before the pending batch, because it neither depends
/// on earlier commands nor changes how their replies are sent.
pub(crate) fn is_independent(spec: &Spec) -> bool {
    matches!(
        spec.name,
        "ping"
            | "echo"
            | "select"
            | "auth"
            | "asking"
            | "command"
            | "object"
            | "multi"
            | "discard"
            | "unwatch"
            | "xgroup"
            | "xinfo"
    )
}
