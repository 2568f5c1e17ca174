//! Announces the logins of proxied clients whose password has been removed, so that they can move.
//!
//! `KeptLogins` explains the tokens. They travel as further subcommands of the members' calls for
//! CLIENT KILL.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use raftkv_storage::keyspace::acl::Caller;
use tokio::time::{sleep, timeout};

use super::ServerState;
use crate::services::access::{InForce, LoginToken};

const KEEP: &[u8] = b"keep-logins";
const REVOKE: &[u8] = b"revoke-logins";
/// A node that has just restarted may soon lead, and must have the tokens by then.
const INTERVAL: Duration = Duration::from_millis(250);
/// A member that hangs must not delay the next announcement to the others for longer.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const TOKENS_PER_CALL: usize = 1024;

/// Runs for the life of the server. It searches the clients only after a change of the users, and
/// while the cluster has a login with a removed password.
pub(in crate::resp) async fn announce(shared: &ServerState) {
    let (access, mut seen, mut was_needed) = (&shared.access, 0, false);
    loop {
        let has_changed = std::mem::replace(&mut seen, access.generation()) != seen;
        let is_needed = has_changed || access.kept_logins.has_any();
        let tokens = match access.in_force().filter(|_| is_needed || was_needed) {
            Some(in_force) => Vec::from_iter(find_tokens(shared, &in_force)),
            None => Vec::new(),
        };
        // A login that was under way at the change is found in the next round.
        was_needed = is_needed || !tokens.is_empty();
        // CLIENT KILL revokes only the tokens that this node holds, so it announces no others.
        let is_kept = access.kept_logins.keep(&tokens);
        for tokens in tokens.chunks(TOKENS_PER_CALL).filter(|_| is_kept) {
            tell_peers(shared, vec![KEEP.into(), tokens.concat().into()]).await;
        }
        tokio::select! {
            () = access.wait_for(|generation, _| generation != seen) => {}
            () = sleep(if was_needed { INTERVAL } else { 4 * INTERVAL }) => {}
        }
    }
}

fn find_tokens(
    shared: &ServerState,
    InForce { users, revision }: &InForce,
) -> BTreeSet<LoginToken> {
    let clients = shared.clients.all();
    let tokens = clients.iter().filter_map(|client| {
        let info = client.info();
        let (login, caller) = info.proxied_login.as_ref().zip(info.caller.as_ref())?;
        let is_removed = !users.get(caller.name())?.accepts(Some(&login.password));
        let enabled = || Caller::without_password(users, *revision, caller.name());
        (is_removed && caller.is_confirmed() && enabled()?.is_same_user(caller))
            .then(|| login.token(caller))
    });
    tokens.collect()
}

async fn tell_peers(shared: &ServerState, words: Vec<Bytes>) {
    let _ = timeout(CALL_TIMEOUT, shared.backend.admin.control_peer_clients(words, false)).await;
}

/// Revokes the tokens on the other members too, which CLIENT KILL itself may not reach.
pub(in crate::resp) async fn revoke_everywhere(shared: &ServerState) {
    if shared.access.kept_logins.has_any() {
        shared.access.kept_logins.revoke();
        tell_peers(shared, vec![REVOKE.into()]).await;
    }
}

/// Runs another member's call. Returns false if it is not about logins.
pub(in crate::resp) fn run_for_peer(shared: &ServerState, words: &[&[u8]]) -> bool {
    match words {
        [KEEP, tokens] => _ = shared.access.kept_logins.keep(tokens.as_chunks().0),
        [REVOKE] => shared.access.kept_logins.revoke(),
        _ => return false,
    }
    true
}
