//! Container commands, such as OBJECT, whose first argument names a subcommand.
//!
//! Only the container has an ID in the log. The RESP session answers HELP.

use super::command::Spec;
use crate::keyspace::primitives::reply::Reply;

/// Finds the subcommand of a call among those that take a key, and checks its arity.
pub(crate) fn subcommand(
    container: &str,
    specs: &'static [Spec],
    args: &[&[u8]],
) -> Result<&'static Spec, Reply> {
    let name = args.first().copied().unwrap_or_default();
    let is_meant = |spec: &&Spec| spec.short_name().as_bytes().eq_ignore_ascii_case(name);
    let spec = specs.iter().filter(|spec| spec.first_key > 0).find(is_meant);
    let spec = spec.ok_or_else(|| Reply::unknown_subcommand(container, name))?;
    if spec.accepts(args.len()) { Ok(spec) } else { Err(spec.wrong_arity()) }
}
