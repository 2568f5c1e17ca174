//! Access control on one node: the users in force, the ACL log and the limit on failed logins.
//!
//! The users in force are those that the node has applied, plus its *seeds*: the changes from
//! `--requirepass` and `--aclfile` that the cluster has not applied yet. A node that may have users
//! starts *locked*, and refuses all clients until it has loaded them.
//!
//! With shards, only shard 0 commits seeds. Other shards copy its users, and use their own seeds
//! only while that copy would admit clients without a password.

mod dialects;
mod file;
mod kept_logins;
mod log;
mod protection;
mod seeds;
mod throttle;
mod token;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raftkv_storage::keyspace::acl::{Change, Definitions, IndexPrefixes, Users};
use raftkv_storage::types::Term;
use tokio::sync::watch;
use tracing::warn;

use crate::cluster::{Cluster, Role};

pub(crate) use dialects::{is_foreign_command, parse_rules};
pub use file::{FileError, NameCheck};
pub(crate) use file::{line, log_deleted_users};
use kept_logins::KeptLogins;
pub(crate) use kept_logins::{LoginToken, ProxiedLogin};
pub(crate) use log::Clients;
pub use log::{AclLog, Event};
pub use protection::Protection;
use seeds::{Flag, History, Seed};
pub(crate) use throttle::{Source, Throttle};
use token::Token;
pub use token::{TOKEN_FILE, TOKEN_HEADER, token_port};

/// Where a Raft group gets its users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Authority {
    /// The group manages its own users.
    #[default]
    Own,
    /// The group replaces a lost shard 0, and manages users once it has inherited the old ones.
    Inherited,
    /// The group copies the users of shard 0.
    Copied,
}

/// A node's own settings for users.
#[derive(Clone, Default)]
pub struct Settings {
    /// `--requirepass`.
    pub password: Option<Vec<u8>>,
    /// `--aclfile`, and the check of its command names.
    pub file: Option<(PathBuf, NameCheck)>,
    /// Whether only loopback clients may use a `default` user that needs no password.
    pub is_protected: bool,
    /// Whether the cluster is known to have users.
    pub has_users: bool,
    /// The directory for the node's own files about access.
    pub data_dir: Option<PathBuf>,
    /// The HTTP port, which is part of the node token.
    pub http_port: u16,
    pub authority: Authority,
}

/// The access control state that all frontends of a node share. The default value has only the
/// unrestricted `default` user, for a store without users.
#[derive(Debug)]
pub struct Access {
    state: watch::Sender<AccessState>,
    /// Increases with every change of `state`, so that a request needs no lock to notice one.
    generation: AtomicU64,
    /// The term of the last applied entry.
    applied_term: AtomicU64,
    /// The node's term when it last applied a change to the users.
    change_term: AtomicU64,
    history: History,
    file: Option<(PathBuf, NameCheck)>,
    /// Whether `--requirepass` is set. The ACL file then does not change that password.
    has_password: bool,
    is_replicated: bool,
    pub(crate) is_protected: bool,
    pub(crate) log: Arc<AclLog>,
    pub(crate) throttle: Throttle,
    pub(crate) kept_logins: KeptLogins,
    pub(crate) token: Option<Token>,
}

#[derive(Debug, Default)]
struct AccessState {
    applied: Arc<Users>,
    /// The users after the whole log, while a node has no leader to tell what is committed.
    logged: Option<Arc<Users>>,
    /// Empty once the cluster is known to have them all.
    seeds: Vec<Seed>,
    in_force: Arc<Users>,
    is_loading: bool,
    authority: Authority,
    indexes: IndexPrefixes,
}

impl AccessState {
    fn replicated(&self) -> &Arc<Users> {
        self.logged.as_ref().unwrap_or(&self.applied)
    }

    fn is_locked(&self) -> bool {
        self.is_loading || self.authority != Authority::Own && !self.replicated().is_initialized()
    }

    /// Returns whether `next` is the first table to which this node's ACL file was applied. While
    /// the node is loading, it only replays the changes of earlier runs.
    fn applies_file(&self, next: &Users) -> bool {
        let file = self.seeds.iter().find(|seed| seed.flag == Flag::File && !self.is_loading);
        file.is_some_and(|seed| seed.due(&self.applied).is_some() && seed.due(next).is_none())
    }

    fn with_seeds(&self) -> Arc<Users> {
        let mut users = Arc::clone(self.replicated());
        for seed in &self.seeds {
            if let Some(change) = seed.due(&users)
                && let Ok((changed, _)) = users.with(&change)
            {
                users = Arc::new(changed);
            }
        }
        let protects = self.replicated().is_open() && !users.is_open();
        if self.authority != Authority::Copied || protects {
            return users;
        }
        Arc::clone(self.replicated())
    }
}

/// The users in force at one moment.
#[derive(Clone, Debug)]
pub(crate) struct InForce {
    pub(crate) users: Arc<Users>,
    /// The revision of the applied users.
    pub(crate) revision: u64,
}

impl Default for Access {
    fn default() -> Self {
        Self {
            state: watch::Sender::default(),
            generation: AtomicU64::new(1),
            applied_term: AtomicU64::new(0),
            change_term: AtomicU64::new(0),
            history: History::default(),
            file: None,
            has_password: false,
            is_replicated: false,
            is_protected: false,
            log: Arc::default(),
            throttle: Throttle::default(),
            kept_logins: KeptLogins::default(),
            token: None,
        }
    }
}

impl Access {
    /// Creates the state of a store that replicates its users.
    ///
    /// # Errors
    ///
    /// If the ACL file cannot be read, is invalid, or would leave the node open by mistake.
    pub fn new(settings: Settings, log: Arc<AclLog>) -> Result<Self, FileError> {
        let Settings { password, file, is_protected, has_users, data_dir, http_port, authority } =
            settings;
        let has_password = password.is_some();
        let mut access =
            Self { file, has_password, is_protected, log, is_replicated: true, ..Self::default() };
        let file = access.read_file().transpose()?;
        if let Some((path, users)) = access.file_path().zip(file.as_ref()) {
            file::check_complete(path, users, has_password)?;
        }
        access.history =
            History::open(data_dir.as_deref().filter(|_| authority != Authority::Copied));
        let seeds = access.history.begin(password.as_deref(), file);
        let is_loading = has_users
            || access.file.is_some()
            || authority != Authority::Own
            || seeds.iter().any(Seed::may_be_due);
        access.token = data_dir.and_then(|dir| {
            let warn = |error: &_| warn!(%error, "cannot write the {TOKEN_FILE} file");
            Token::open(&dir, http_port).inspect_err(warn).ok()
        });
        access.update(|state| {
            (state.is_loading, state.seeds, state.authority) = (is_loading, seeds, authority);
        });
        Ok(access)
    }

    /// Sets the users that the node has applied.
    pub fn set_applied(&self, users: Arc<Users>) {
        self.update(|state| {
            if state.applies_file(&users) {
                log_deleted_users(&state.applied, &users);
            }
            state.logged.take_if(|logged| logged.revision() <= users.revision());
            state.applied = users;
        });
    }

    /// Sets the search indexes that the node has applied.
    pub fn set_indexes(&self, indexes: IndexPrefixes) {
        self.state.send_modify(|state| state.indexes = indexes);
    }

    pub(crate) fn indexes(&self) -> IndexPrefixes {
        self.state.borrow().indexes.clone()
    }

    /// Records the node's term at a change of the users. Call it before [`Access::set_applied`].
    pub fn set_change_term(&self, term: Term) {
        self.change_term.store(term, Ordering::Release);
    }

    /// Returns whether a leader later than that of `term` may have changed the users.
    pub(crate) fn has_changed_after(&self, term: Term) -> bool {
        self.change_term.load(Ordering::Acquire) > term
    }

    /// Returns to the applied users, once they are known to be current.
    pub(crate) fn forget_logged(&self) {
        if self.state.borrow().logged.is_some() {
            self.update(|state| state.logged = None);
        }
    }

    /// Records the term of the last applied entry. Call it after [`Access::set_applied`].
    pub fn set_applied_term(&self, term: Term) {
        self.applied_term.store(term, Ordering::Release);
    }

    /// Refuses all clients until [`Access::unlock`].
    pub fn lock(&self) {
        self.update(|state| state.is_loading = true);
    }

    /// Admits clients. Until the next call, `logged` stands in for the applied users.
    pub fn unlock(&self, logged: Option<Users>) {
        self.update(|state| (state.is_loading, state.logged) = (false, logged.map(Arc::new)));
    }

    /// Returns whether the node refuses all clients.
    #[must_use]
    pub fn is_locked(&self) -> bool {
        self.state.borrow().is_locked()
    }

    #[must_use]
    pub fn authority(&self) -> Authority {
        self.state.borrow().authority
    }

    /// Returns the applied users, without the seeds.
    #[must_use]
    pub fn applied(&self) -> Arc<Users> {
        Arc::clone(&self.state.borrow().applied)
    }

    /// Returns whether the node is unlocked, and requires a password only because of its seeds.
    #[must_use]
    pub fn is_protected_by_flags(&self) -> bool {
        let state = self.state.borrow();
        !state.is_locked() && state.replicated().is_open() && !state.in_force.is_open()
    }

    /// Returns whether the flags define a password or a user, until [`Access::settle_seeds`].
    #[must_use]
    pub fn has_given_seeds(&self) -> bool {
        self.state.borrow().seeds.iter().any(|seed| seed.is_given)
    }

    /// Returns the seeds that the cluster has not applied, as far as this node knows.
    #[must_use]
    pub fn pending_seeds(&self) -> Vec<Change> {
        let state = self.state.borrow();
        let seeds = state.seeds.iter().filter(|_| state.authority != Authority::Copied);
        seeds.filter_map(|seed| seed.due(&state.applied)).collect()
    }

    /// Ends the effect of the flags, once the node has caught up and no seed is pending. Blocks on
    /// the disk.
    pub fn settle_seeds(&self) {
        let mut seeds = Vec::new();
        self.update(|state| seeds = std::mem::take(&mut state.seeds));
        self.history.settle(&seeds);
    }

    /// Completes at the first change of the users, the seeds or the lock after this call.
    pub fn next_change(&self) -> impl Future<Output = ()> + use<> {
        let mut state = self.state.subscribe();
        async move {
            let _ = state.changed().await;
        }
    }

    fn update(&self, change: impl FnOnce(&mut AccessState)) {
        self.state.send_modify(|state| {
            change(state);
            state.in_force = state.with_seeds();
            self.generation.fetch_add(1, Ordering::Release);
        });
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Returns the users in force, unless the node is locked.
    pub(crate) fn in_force(&self) -> Option<InForce> {
        let state = self.state.borrow();
        let revision = state.applied.revision();
        (!state.is_locked()).then(|| InForce { users: Arc::clone(&state.in_force), revision })
    }

    /// Returns whether users have been configured, or may have been.
    pub(crate) fn has_users(&self) -> bool {
        let state = self.state.borrow();
        state.is_locked() || state.in_force.revision() > 0
    }

    /// Returns whether this node leads and has applied the users of all earlier terms.
    pub(crate) fn is_current_leader(&self, cluster: &Cluster) -> bool {
        cluster.role == Role::Leader
            && (!self.is_replicated || self.applied_term.load(Ordering::Acquire) >= cluster.term)
    }

    /// Returns whether other nodes can change the users.
    pub(crate) fn is_replicated(&self) -> bool {
        self.is_replicated
    }

    /// Waits until `is_ready` holds after a change. It gets the generation, and whether the node is
    /// locked.
    pub(crate) async fn wait_for(&self, is_ready: impl Fn(u64, bool) -> bool) {
        let mut states = self.state.subscribe();
        let _ = states.wait_for(|state| is_ready(self.generation(), state.is_locked())).await;
    }

    pub(crate) fn file_path(&self) -> Option<&Path> {
        self.file.as_ref().map(|(path, _)| path.as_path())
    }

    /// Reads the ACL file, if there is one.
    pub(crate) fn read_file(&self) -> Option<Result<Definitions, FileError>> {
        self.file.as_ref().map(|(path, check)| file::read(path, *check))
    }

    /// Returns the seed of an ACL file with these users.
    pub(crate) fn file_seed(&self, users: Definitions) -> Change {
        seeds::file_seed(users, self.has_password)
    }

    /// Records the seed of ACL LOAD or SAVE, before and after it is applied. Blocks on the disk.
    pub(crate) fn note_file(&self, seed: &Change, is_applied: bool) {
        self.history.note_file(seed, is_applied);
    }

    /// Replaces the ACL file, if there is one, by these users.
    pub(crate) fn write_file(&self, users: &Users) -> Option<Result<(), FileError>> {
        self.file_path().map(|path| file::write(path, users))
    }
}
