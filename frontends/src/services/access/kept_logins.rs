//! The logins of open connections whose password has been removed, so that a proxy can move them.
//!
//! A proxy repeats a client's AUTH on the next node. The node that has such a connection therefore
//! keeps announcing a token for it to all members, and each accepts the old password with that
//! token for a while. The token depends on a secret of the proxy, so the old password alone is not
//! enough.
//!
//! A client that speaks the proxy's protocol itself could use its token to log in again after
//! CLIENT KILL. That command therefore drops all tokens, and the node takes no new one until the
//! announced ones have expired.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use raftkv_storage::keyspace::acl::{Caller, Hash};
use tokio::time::Instant;

/// How long a token holds after its last announcement. A move may have to wait for an outage.
const LIFETIME: Duration = Duration::from_secs(60);
const TOKENS_MAX: usize = 1 << 16;

pub(crate) type LoginToken = [u8; 32];

/// The password with which a client has logged in, and the secret of its proxy.
#[derive(Debug)]
pub(crate) struct ProxiedLogin {
    pub(crate) password: Hash,
    pub(crate) secret: u128,
}

impl ProxiedLogin {
    /// Returns the token for a user. It does not fit a later user of the same name.
    pub(crate) fn token(&self, caller: &Caller) -> LoginToken {
        let (password, secret) = (self.password.to_bytes(), self.secret.to_le_bytes());
        let incarnation = caller.incarnation().to_le_bytes();
        Hash::of(&[&secret[..], &password, &incarnation, caller.name()].concat()).to_bytes()
    }
}

#[derive(Debug, Default)]
pub(crate) struct KeptLogins(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    expiries: HashMap<LoginToken, Instant>,
    refuses_until: Option<Instant>,
}

impl KeptLogins {
    /// Returns false if the tokens are refused, after a revocation.
    pub(crate) fn keep(&self, tokens: &[LoginToken]) -> bool {
        let (mut state, now) = (self.0.lock(), Instant::now());
        if state.refuses_until.is_some_and(|until| now < until) {
            return false;
        }
        let room = TOKENS_MAX.saturating_sub(state.expiries.len());
        state.expiries.extend(tokens.iter().take(room).map(|token| (*token, now + LIFETIME)));
        true
    }

    pub(crate) fn contains(&self, token: &LoginToken) -> bool {
        self.0.lock().expiries.get(token).is_some_and(|expiry| Instant::now() < *expiry)
    }

    /// Drops the expired tokens, and returns whether any is left.
    pub(crate) fn has_any(&self) -> bool {
        let (mut state, now) = (self.0.lock(), Instant::now());
        state.expiries.retain(|_, expiry| now < *expiry);
        !state.expiries.is_empty()
    }

    pub(crate) fn revoke(&self) {
        *self.0.lock() =
            State { refuses_until: Some(Instant::now() + LIFETIME), ..State::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn token_expires_and_none_is_taken_for_a_while_after_a_revocation() {
        let (logins, token) = (KeptLogins::default(), [1; 32]);
        logins.keep(&[token]);
        assert!(logins.contains(&token) && !logins.contains(&[2; 32]));
        logins.revoke();
        assert!(!logins.keep(&[token]) && !logins.contains(&token));
        tokio::time::advance(LIFETIME).await;
        logins.keep(&[token]);
        assert!(logins.has_any());
        tokio::time::advance(LIFETIME).await;
        assert!(!logins.contains(&token) && !logins.has_any());
    }
}
