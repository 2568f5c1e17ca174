//! The data commands that a follower serves in redirect mode. It redirects all others.
//!
//! They are those that a Redis replica answers. Plain reads run on the follower, after a ReadIndex
//! round. The rest is routed as in forward mode, so all of them are linearizable.

use raftkv_storage::keyspace::command::{Flags, Spec};

use super::context::ClientContext;
use crate::resp::commands::classify;
use crate::resp::session::Session;

/// Returns whether a session may read keys on a follower. Sentinel clients send no READONLY.
pub(super) fn reads_keys(context: ClientContext<'_>, session: &Session) -> bool {
    session.is_readonly || context.shared.backend.services.has_sentinel
}

/// Returns whether a follower accepts WATCH. Not from a cluster client, which in a failover may
/// send WATCH to a replica and the transaction to the leader, where no key is watched.
pub(super) fn serves_watch(context: ClientContext<'_>, session: &Session) -> bool {
    !session.is_readonly && context.shared.backend.services.has_sentinel
}

/// Returns whether a follower forwards the open transaction even if it writes, because it has
/// accepted its WATCH. After a redirect, some clients would resend it without the WATCH.
pub(super) fn keeps_transaction(context: ClientContext<'_>, session: &Session) -> bool {
    session.transaction.watched() > 0 && serves_watch(context, session)
}

/// Returns whether a follower serves a data command, alone or in a transaction.
pub(super) fn serves(
    context: ClientContext<'_>,
    session: &Session,
    spec: &'static Spec,
    args: &[&[u8]],
) -> bool {
    let is_read = is_read(spec, args);
    let is_allowed = if reads_keys(context, session) {
        // Whether a script writes is known only once it has run.
        is_read || spec.is_scripting()
    } else {
        // Without a key there is no slot to redirect to.
        is_read && spec.keys(args).next().is_none()
    };
    is_allowed || classify::is_forwardable(spec)
}

/// Returns whether a data command is answered even if its pipeline is redirected: a read that names
/// no key. Clients send it to one particular node, and follow no redirect for it.
pub(super) fn is_never_redirected(spec: &'static Spec, args: &[&[u8]]) -> bool {
    is_read(spec, args)
        && spec.keys(args).next().is_none()
        && !spec.is_scripting()
        && !classify::is_forwardable(spec)
}

fn is_read(spec: &'static Spec, args: &[&[u8]]) -> bool {
    !spec.in_effect(args).is_write() || spec.flags.contains(Flags::READONLY)
}

/// Returns whether a command that a follower serves may go to the leader. A plain read needs the
/// leader if the follower lags far behind, and Sentinel clients cannot follow a redirect.
pub(super) fn forwards(context: ClientContext<'_>, spec: &Spec) -> bool {
    spec.is_scripting()
        || classify::is_forwardable(spec)
        || context.shared.backend.services.has_sentinel
}
