//! Caller: the authenticated user on whose behalf a request runs.
//!
//! A frontend authenticates and authorizes against its own replica, which may lag. So a caller
//! records the revision of the users that it saw, and the replica that executes the request checks
//! again if the user has changed since.

use std::sync::Arc;

use super::change::{pack, unpack, unpack_rules};
use super::password::Hash;
use super::table::{Account, Users, counter};
use super::user::User;

/// An authenticated user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    account: Arc<Account>,
    /// The revision of the replicated users that `account` reflects.
    revision: u64,
    login: Login,
}

/// As in Redis, a login outlives a change of the password, but only once it is confirmed: it may
/// have been checked against a password that was already outdated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Login {
    Confirmed,
    Unconfirmed(Option<Hash>),
}

/// Why a caller is no longer authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Revoked {
    /// The user was deleted.
    Deleted,
    /// The unconfirmed login is no longer accepted.
    LoggedOut,
}

impl Caller {
    /// Authenticates a user. `revision` is that of the applied users, which `users` may extend.
    #[must_use]
    pub fn log_in(
        users: &Users,
        revision: u64,
        name: &[u8],
        password: Option<Hash>,
    ) -> Option<Self> {
        let account = users.account(name).filter(|it| it.user.accepts(password.as_ref()))?;
        Some(Self { account: Arc::clone(account), revision, login: Login::Unconfirmed(password) })
    }

    /// Returns an enabled user as a caller, for code that runs inside the node and is trusted.
    #[must_use]
    pub fn without_password(users: &Users, revision: u64, name: &[u8]) -> Option<Self> {
        let account = users.account(name).filter(|it| it.user.is_enabled)?;
        Some(Self { account: Arc::clone(account), revision, login: Login::Confirmed })
    }

    /// Returns the user's name.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        &self.account.name
    }

    /// Returns the user's permissions.
    #[must_use]
    pub fn user(&self) -> &User {
        &self.account.user
    }

    /// Returns a number that differs from that of every deleted user of the same name.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.account.incarnation
    }

    /// Returns whether both are one user, which was not deleted and created again in between.
    #[must_use]
    pub fn is_same_user(&self, other: &Self) -> bool {
        self.name() == other.name() && self.account.incarnation == other.account.incarnation
    }

    /// Returns whether the login outlives a change of the password.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        self.login == Login::Confirmed
    }

    /// Records that the login was valid against users that were known to be current.
    #[must_use]
    pub fn confirmed(&self) -> Self {
        Self { login: Login::Confirmed, ..self.clone() }
    }

    /// Returns the caller for another shard, where its permissions are those of `revision`.
    #[must_use]
    pub fn at_revision(&self, revision: u64) -> Self {
        Self { revision, ..self.clone() }
    }

    /// Returns whether `users` has a newer definition of this user, or has deleted it.
    #[must_use]
    pub fn is_outdated(&self, users: &Users) -> bool {
        users.revision() > self.revision
            && users.account(self.name()).is_none_or(|account| account.revision > self.revision)
    }

    /// Returns the caller with its permissions in `users`. `revision` is as in [`Caller::log_in`].
    ///
    /// # Errors
    ///
    /// If the caller is no longer authenticated.
    pub fn refreshed(&self, users: &Users, revision: u64) -> Result<Self, Revoked> {
        let is_same = |account: &&Arc<Account>| account.incarnation == self.account.incarnation;
        let account = users.account(self.name()).filter(is_same).ok_or(Revoked::Deleted)?;
        if let Login::Unconfirmed(password) = &self.login
            && !account.user.accepts(password.as_ref())
        {
            return Err(Revoked::LoggedOut);
        }
        Ok(Self { account: Arc::clone(account), revision, login: self.login })
    }

    /// Encodes the caller for the leader. Only scripts, search commands and listings of keys need
    /// the permissions: the frontend has checked all other commands.
    #[must_use]
    pub fn to_wire(&self, with_permissions: bool) -> Vec<u8> {
        let login: &[u8] = match &self.login {
            Login::Confirmed => &[1],
            Login::Unconfirmed(None) => &[],
            Login::Unconfirmed(Some(hash)) => &hash.0,
        };
        let rules = with_permissions.then(|| pack(&self.user().permission_rules().words()));
        let [incarnation, revision] =
            [self.account.incarnation, self.revision].map(u64::to_le_bytes);
        pack(&[self.name(), &incarnation, &revision, login, &rules.unwrap_or_default()])
    }

    /// Decodes [`Caller::to_wire`]. Any bytes are safe.
    #[must_use]
    pub fn from_wire(input: &[u8]) -> Option<Self> {
        let [name, incarnation, revision, login, rules] = unpack(input)?[..] else { return None };
        let login = match login {
            [1] => Login::Confirmed,
            [] => Login::Unconfirmed(None),
            hash => Login::Unconfirmed(Some(Hash(hash.try_into().ok()?))),
        };
        let user = User::default().with(&unpack_rules(rules)?, false).ok()?;
        let account = Account::unlisted(name, user, counter(incarnation)?);
        Some(Self { account: Arc::new(account), revision: counter(revision)?, login })
    }
}

/// Encodes the callers of consecutive batches, and reuses the last encoding. Most batches have the
/// same user, and encoding its permissions costs more than encoding a script call.
#[derive(Debug, Default)]
pub struct CallerEncoder {
    /// The caller that `wire` encodes, and whether `wire` has its permissions.
    last: Option<(Caller, bool)>,
    wire: Vec<u8>,
}

impl CallerEncoder {
    /// Returns the same bytes as [`Caller::to_wire`].
    pub(crate) fn encode(&mut self, caller: &Caller, with_permissions: bool) -> &[u8] {
        if !self.last.as_ref().is_some_and(|last| last.0 == *caller && last.1 == with_permissions) {
            self.wire = caller.to_wire(with_permissions);
            self.last = Some((caller.clone(), with_permissions));
        }
        &self.wire
    }
}

/// Decodes the callers of consecutive batches. Batches with equal encodings share one caller.
#[derive(Debug, Default)]
pub struct CallerDecoder {
    last: Option<(Vec<u8>, Arc<Caller>)>,
}

impl CallerDecoder {
    /// Returns the same caller as [`Caller::from_wire`].
    pub(crate) fn decode(&mut self, input: &[u8]) -> Option<Arc<Caller>> {
        if self.last.as_ref().is_none_or(|(wire, _)| wire != input) {
            let caller = Arc::new(Caller::from_wire(input)?);
            self.last = Some((input.to_vec(), caller));
        }
        self.last.as_ref().map(|(_, caller)| Arc::clone(caller))
    }
}
