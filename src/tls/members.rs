//! The node ids that this node knows to be members of its cluster.
//!
//! A certificate that does not declare a node may be an application's, with a name that only looks
//! like a node id. It counts as a peer's only if the id is known here: from the flags, the log, the
//! `--join` nodes or another peer's report. A login as an administrator admits one certificate,
//! and not its names, which an application's certificate may share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

use raftkv_storage::members::Roster;
use raftkv_storage::types::NodeId;

use crate::certificate::Certificate;

const LOGIN_BACKOFF_MAX: Duration = Duration::from_secs(60);
/// A series of refusals has ended if no call has been refused for this long.
const REFUSAL_GAP_MAX: Duration = Duration::from_secs(10);

/// Ids are never forgotten: a removed node must be able to connect to learn of its removal.
#[derive(Debug, Default)]
pub struct KnownMembers(RwLock<MemberIds>);

#[derive(Default)]
struct MemberIds {
    ids: BTreeSet<NodeId>,
    /// The roster at start-up, for the nodes that were removed before.
    roster: Arc<Roster>,
    is_discovering: bool,
    logged_in: BTreeSet<Vec<u8>>,
    own_credentials: Vec<Vec<u8>>,
    refusals: BTreeMap<String, Refusals>,
}

/// The consecutive calls of this node that one address has refused.
struct Refusals {
    first: Instant,
    last: Instant,
    login_due: Instant,
}

impl std::fmt::Debug for MemberIds {
    /// Omits the credentials.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.ids.fmt(f)
    }
}

impl KnownMembers {
    pub fn add(&self, ids: impl IntoIterator<Item = NodeId>) {
        self.write().ids.extend(ids);
    }

    pub fn set_roster(&self, roster: Arc<Roster>) {
        self.write().roster = roster;
    }

    /// Counts every id as known, while a node without a log waits for a call from its cluster.
    pub fn set_discovering(&self, is_discovering: bool) {
        self.write().is_discovering = is_discovering;
    }

    /// Sets each `USER:PASSWORD` with which this node makes itself known to other clusters.
    pub fn set_own_credentials(&self, credentials: Vec<Vec<u8>>) {
        self.write().own_credentials = credentials;
    }

    pub fn own_credentials(&self) -> Vec<Vec<u8>> {
        self.read().own_credentials.clone()
    }

    /// Records a refused call, and returns whether to log in at that address now. The backoff is an
    /// eighth of the time for which the address has refused all calls.
    pub fn note_refusal(&self, address: String, now: Instant) -> bool {
        let all = &mut self.write().refusals;
        all.retain(|_, it| now - it.last < REFUSAL_GAP_MAX);
        let series =
            all.entry(address).or_insert(Refusals { first: now, last: now, login_due: now });
        series.last = now;
        let is_due = series.login_due <= now;
        if is_due {
            series.login_due = now + LOGIN_BACKOFF_MAX.min((now - series.first) / 8);
        }
        is_due
    }

    pub fn clear_refusals(&self, address: &str) {
        self.write().refusals.remove(address);
    }

    pub fn add_login(&self, certificate: &Certificate) {
        self.write().logged_in.insert(certificate.der.clone());
    }

    pub fn has_login(&self, certificate: &Certificate) -> bool {
        self.read().logged_in.contains(&certificate.der)
    }

    /// Makes all callers log in again, because the users have changed.
    pub fn clear_logins(&self) {
        self.write().logged_in.clear();
    }

    pub fn ids(&self) -> BTreeSet<NodeId> {
        self.read().ids.clone()
    }

    pub fn contains(&self, id: NodeId) -> bool {
        let state = self.read();
        state.ids.contains(&id) || state.roster.is_removed(id) || state.is_discovering
    }

    fn read(&self) -> RwLockReadGuard<'_, MemberIds> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, MemberIds> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}
