//! Publishes the applied state to the frontends: users, the prefixes of search indexes, the feature
//! level, limits, changed keys and pub/sub messages. Also passes the reads of cache keys to the
//! peers.

use std::sync::Arc;
use std::time::Instant;

use raftkv_replica::persist::new_cluster::mark_users;
use raftkv_replica::timeline::shards::Data;
use raftkv_replica::{Effects, Replica};
use raftkv_storage::keyspace::ClusterLimits;
use raftkv_storage::keyspace::acl::{IndexPrefixes, Version};
use raftkv_storage::keyspace::pubsub::Messages;
use raftkv_storage::keyspace::slots::ShardRecord;
use raftkv_storage::reshard::Phase;
use raftkv_storage::types::Index;
use raftkv_support::task;

use super::fatal::Fatal;
use crate::shared::NodeShared;
use crate::spanning::switch;

/// Tracks the state that was last published to the frontends.
#[derive(Debug)]
pub(super) struct Publisher {
    applied: Index,
    /// The revision of the users.
    revision: u64,
    /// The version of shard 0's user table that the published users were copied from.
    source: Option<Version>,
    indexes: IndexPrefixes,
    shard: Option<ShardRecord>,
    reshard: Option<(u64, Phase)>,
    limits: Option<Arc<ClusterLimits>>,
    has_published_limits: bool,
}

impl Publisher {
    /// If the snapshot or the log has users, locks access until they are applied.
    pub(super) fn new(replica: &mut Replica, shared: &NodeShared) -> Self {
        replica.set_audience(shared.subscriptions.clone());
        if shared.shards.is_some() {
            replica.record_relayed();
        }
        replica.record_feed(shared.limits.watch_history_bytes());
        if replica.keyspace().cluster().users.revision() > 0 || replica.logged_users().is_some() {
            shared.access.lock();
        }
        let shard = replica.keyspace().cluster().shard;
        shared.shard_record.send_replace(shard);
        let mut publisher = Self {
            shard,
            reshard: None,
            limits: None,
            has_published_limits: false,
            applied: 0,
            revision: 0,
            source: None,
            indexes: IndexPrefixes::default(),
        };
        publisher.publish_applied(replica, shared);
        publisher
    }

    /// Must run before an iteration's replies are sent, because I/O threads act on those at once.
    pub(super) fn publish(
        &mut self,
        effects: &mut Effects,
        is_watching: bool,
        replica: &mut Replica,
        shared: &NodeShared,
    ) {
        if self.applied != replica.applied() {
            self.publish_applied(replica, shared);
        }
        if let Some(ids) = effects.cache_reads.take() {
            shared.cache_reads.send_modify(|reads| reads.extend(ids));
        }
        let Some(observer) = shared.observer.get() else { return };
        if is_watching && !effects.changes.is_empty() {
            observer.applied(&effects.changes, &effects.spans);
        }
        if !effects.published.list.is_empty() || effects.published.has_gap {
            let messages = std::mem::take(&mut effects.published);
            observer.published_by(messages, &effects.publishers, self.applied);
        }
        // The history must not begin in the middle of an entry that a worker thread applies.
        if shared.subscriptions.update_history(replica.raft().committed() <= self.applied) {
            observer.published_by(Messages::default(), &[], self.applied);
        }
    }

    /// Publishes a new shard record. Fails if the applied data contradicts the flags.
    pub(super) fn follow_shard(
        &mut self,
        replica: &Replica,
        shared: &NodeShared,
    ) -> Result<(), Fatal> {
        let record = &replica.keyspace().cluster().shard;
        if *record != self.shard || record.is_none() && shared.shards.is_some() {
            let flags = shared.shards.as_ref().map(|shards| shards.own);
            Data::of(replica.keyspace()).check(flags).map_err(Fatal::WrongShard)?;
            if std::mem::replace(&mut self.shard, *record) != *record {
                shared.shard_record.send_replace(*record);
            }
        }
        Ok(())
    }

    fn publish_applied(&mut self, replica: &mut Replica, shared: &NodeShared) {
        self.publish_users(replica, shared);
        self.publish_limits(replica, shared);
        if shared.shards.is_some()
            && let messages = replica.take_relayed()
            && !messages.is_empty()
        {
            shared.relayed.send_modify(|queue| queue.extend(messages, Instant::now()));
        }
        if self.indexes.refresh(replica.keyspace().cluster()) {
            shared.access.set_indexes(self.indexes.clone());
        }
        if let Some(term) = replica.raft().term_at(replica.applied()) {
            shared.access.set_applied_term(term);
        }
        let level = replica.keyspace().cluster().level;
        if (self.applied == 0 || level != shared.feature_level())
            && replica.raft().last().index > 0
            && let Some(keyring) = shared.host.network.keyring()
        {
            keyring.note_log(level);
        }
        shared.set_feature_level(level);
        if let Some(record) = &replica.keyspace().cluster().reshard
            && self.reshard.replace((record.id, record.phase)) != self.reshard
        {
            switch::publish(record, shared);
        }
        let (recorder, revision) = replica.feed();
        shared.watchers.publish(recorder, revision);
        self.applied = replica.applied();
    }

    fn publish_limits(&mut self, replica: &Replica, shared: &NodeShared) {
        let state = replica.keyspace().cluster();
        let is_same =
            self.limits.as_ref().map(Arc::as_ptr) == state.limits.as_ref().map(Arc::as_ptr);
        if !(is_same && self.has_published_limits)
            && let Some(observer) = shared.observer.get()
        {
            (self.limits, self.has_published_limits) = (state.limits.clone(), true);
            observer.limits_changed(state.limits.as_deref().cloned().unwrap_or_default());
        }
    }

    fn publish_users(&mut self, replica: &Replica, shared: &NodeShared) {
        let users = &replica.keyspace().cluster().users;
        if users.revision() == self.revision && users.source() == self.source {
            return;
        }
        self.source = users.source();
        if std::mem::replace(&mut self.revision, users.revision()) == 0 {
            let (dir, state) = ((&shared.data_dir).into(), replica.keyspace().cluster().clone());
            task::spawn_blocking(move || mark_users(&dir, &state));
        }
        shared.access.set_change_term(replica.raft().term());
        shared.access.set_applied(Arc::clone(users));
        shared.tls.iter().for_each(|tls| tls.members.clear_logins());
        if let Some(observer) = shared.observer.get() {
            observer.users_changed();
        }
    }
}
