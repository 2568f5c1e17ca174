//! Publishes the applied users, and the prefixes of search indexes, to the frontends.

use std::sync::Arc;

use raftkv_frontends::task;
use raftkv_ops::persist::users_marker;
use raftkv_storage::keyspace::acl::IndexPrefixes;

use crate::node::shared::Shared;
use crate::replica::Replica;

/// The users that the frontends have.
#[derive(Debug)]
pub(super) struct UsersView {
    revision: u64,
    indexes: IndexPrefixes,
}

impl UsersView {
    /// Locks the node if its snapshot or its log has users.
    pub(super) fn new(replica: &Replica, shared: &Shared) -> Self {
        if replica.keyspace().cluster().users.revision() > 0 || replica.logged_users().is_some() {
            shared.access.lock();
        }
        let mut view = Self { revision: 0, indexes: IndexPrefixes::default() };
        view.publish(replica, shared);
        view
    }

    /// Call it after entries are applied, and before their messages and replies are delivered.
    pub(super) fn publish(&mut self, replica: &Replica, shared: &Shared) {
        self.publish_users(replica, shared);
        if self.indexes.refresh(replica.keyspace().cluster()) {
            shared.access.set_indexes(self.indexes.clone());
        }
        if let Some(term) = replica.raft().term_at(replica.applied()) {
            shared.access.set_applied_term(term);
        }
    }

    fn publish_users(&mut self, replica: &Replica, shared: &Shared) {
        let users = &replica.keyspace().cluster().users;
        if users.revision() == self.revision {
            return;
        }
        if std::mem::replace(&mut self.revision, users.revision()) == 0 {
            let data_dir = shared.data_dir.clone();
            task::spawn_blocking(move || users_marker::store(&data_dir));
        }
        shared.access.set_change_term(replica.raft().term());
        shared.access.set_applied(Arc::clone(users));
        if let Some(observer) = shared.observer.get() {
            observer.users_changed();
        }
    }
}
