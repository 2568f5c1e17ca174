//! Protection: whether a set of users keeps out a peer without a password, and which passwords
//! admit a peer. A member has all data and can change the users, so it counts as an administrator.

use std::path::Path;

use raftkv_storage::keyspace::acl::{DEFAULT_USER, Hash, User, Users};

use super::seeds::History;
use super::{Access, AccessState, NameCheck, file};

/// The protection that a set of users gives.
#[derive(Clone, Debug, Default)]
pub struct Protection {
    /// Whether a client without a password is less than an administrator.
    pub is_closed: bool,
    /// The hashes of the passwords of the administrators. If none has a password, this is the hash
    /// of all users, which nodes with the same ACL file share.
    pub secrets: Vec<Hash>,
}

impl Protection {
    /// Returns the protection that `--requirepass` and `--aclfile` give a new cluster. A file that
    /// cannot be read counts as absent, because [`Access::new`] reports it.
    #[must_use]
    pub fn of_flags(password: Option<&[u8]>, file: Option<(&Path, NameCheck)>) -> Self {
        let file = file.and_then(|(path, check)| file::read(path, check).ok());
        let seeds = History::default().begin(password, file);
        Self::of(&AccessState { seeds, ..AccessState::default() }.with_seeds())
    }

    fn of(users: &Users) -> Self {
        let is_admin =
            |user: &User, password| user.accepts(password) && user.authorize_admin().is_ok();
        let is_closed = !users.get(DEFAULT_USER).is_some_and(|user| is_admin(user, None));
        let mut secrets = Vec::new();
        for (_, user) in users.iter() {
            secrets.extend(user.passwords().iter().filter(|hash| is_admin(user, Some(*hash))));
        }
        if is_closed && secrets.is_empty() {
            let lines = Vec::from_iter(users.iter().map(|(name, user)| file::line(name, user)));
            secrets.push(Hash::of(&lines.concat()));
        }
        Self { is_closed, secrets }
    }
}

impl Access {
    /// Returns the protection by the cluster's users, as far as this node knows them. The second
    /// value is false while the node may not have loaded them yet.
    #[must_use]
    pub fn protection(&self) -> (Protection, bool) {
        let state = self.state.borrow();
        let is_loaded = !state.is_locked() && state.replicated().is_initialized();
        (Protection::of(state.replicated()), is_loaded)
    }

    /// Returns whether the node is locked, or its users keep out a client without a password. That
    /// includes the users from flags that the cluster has not applied yet.
    #[must_use]
    pub fn may_be_closed(&self) -> bool {
        let state = self.state.borrow();
        state.is_locked() || Protection::of(&state.in_force).is_closed
    }
}
