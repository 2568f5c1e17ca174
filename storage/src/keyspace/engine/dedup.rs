//! Request deduplication at apply: looks up and records requests by their [`RequestIds`].
//!
//! A forwarding node identifies its transmissions by a [`DedupId`], and a client its requests by an
//! [`IdempotencyKey`]. A request may have both. Each kind of ID has a table with its own lifetimes.

use std::sync::Arc;

use bytes::Bytes;

use crate::keyspace::db::cluster_state::ClusterState;
use crate::keyspace::db::dedup::{DedupId, REPLIES_UNAVAILABLE, REPLY_BYTES_MAX};
use crate::keyspace::db::idempotency::IdempotencyKey;
use crate::keyspace::db::scratch;
use crate::keyspace::db::writer::{Access, Writer};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::{reply_codec, varint};
use crate::types::Index;

/// The IDs under which a request is recorded.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RequestIds {
    pub(super) dedup_id: Option<DedupId>,
    pub(super) key: Option<IdempotencyKey>,
}

impl From<Option<DedupId>> for RequestIds {
    fn from(dedup_id: Option<DedupId>) -> Self {
        Self { dedup_id, key: None }
    }
}

impl RequestIds {
    pub(super) fn is_empty(self) -> bool {
        self.dedup_id.is_none() && self.key.is_none()
    }

    /// Returns the replies of a request that must not be executed, and drops the IDs under which
    /// they must not be recorded.
    pub(super) fn replay(&mut self, cluster: &ClusterState, now: u64) -> Option<Vec<Reply>> {
        if let Some(replies) = self.dedup_id.and_then(|id| replay_attempt(cluster, id)) {
            *self = Self::default();
            return Some(replies);
        }
        let key = self.key.take().filter(|_| cluster.level.has_idempotency_keys())?;
        let replies = cluster.idempotency.replay(key, now, cluster.idempotency_bounds());
        self.key = replies.is_none().then_some(key);
        replies
    }

    /// Records a request with its encoded replies, or with `None` if it stays blocked.
    pub(super) fn record(
        self,
        cluster: &mut ClusterState,
        (index, now): (Index, u64),
        replies: Option<Bytes>,
    ) {
        if let (Some(key), Some(replies)) = (self.key, &replies) {
            let bounds = cluster.idempotency_bounds();
            Arc::make_mut(&mut cluster.idempotency).record(key, replies, now, bounds);
        }
        if let Some(id) = self.dedup_id {
            cluster.dedup.record(id, index, replies, cluster.level);
        }
    }
}

impl ClusterState {
    /// Returns whether the deduplication table may have dropped the record of another attempt at a
    /// request. A retry must then not be executed, and its outcome is unknown.
    #[must_use]
    pub fn may_have_forgotten(&self, id: DedupId) -> bool {
        self.dedup.may_have_forgotten(id, self.level)
    }
}

/// Returns the replies of an attempt that must not be executed. From feature level 8, that includes
/// a retry whose record may have been dropped. At lower levels, only the router stops such a retry.
/// No router can tell that the first attempt of a proxy is late, so that is checked too.
fn replay_attempt(cluster: &ClusterState, id: DedupId) -> Option<Vec<Reply>> {
    if (id.attempt > 0 || id.is_of_proxy() && cluster.level.has_proxies())
        && cluster.level.checks_retries_at_apply()
        && cluster.may_have_forgotten(id)
    {
        return Some(vec![REPLIES_UNAVAILABLE]);
    }
    cluster.dedup.replay(id)
}

/// Returns the replies of a blocked call that must not be executed again. It needs no record: it
/// was checked when it blocked, and has had no effect since.
pub(super) fn replay(writer: &Writer<'_>, id: Option<DedupId>) -> Option<Vec<Reply>> {
    writer.database.cluster().dedup.replay(id?)
}

/// Returns the reply of a merged command that must not be executed.
pub(super) fn replay_command(writer: &Writer<'_>, id: DedupId) -> Option<Reply> {
    let replies = replay_attempt(writer.database.cluster(), id)?;
    Some(replies.into_iter().next().unwrap_or(REPLIES_UNAVAILABLE))
}

/// Records a merged command. One that a dry run answers has had no effect, and needs no record.
pub(super) fn record_command(writer: &mut Writer<'_>, id: DedupId, reply: &Reply) {
    if matches!(writer.database, Access::Apply(_)) {
        record(writer, Some(id), || Some(encode(std::slice::from_ref(reply))));
    }
}

/// Records a request if it has an ID. `replies` returns `None` if the request stays blocked.
pub(super) fn record(
    writer: &mut Writer<'_>,
    ids: impl Into<RequestIds>,
    replies: impl FnOnce() -> Option<Bytes>,
) {
    let ids = ids.into();
    if !ids.is_empty()
        && let Some(database) = writer.database.change()
    {
        ids.record(database.cluster_mut(), (writer.log_index, writer.now), replies());
    }
}

/// Removes old idempotency records at the end of a log entry. A dry run ignores them.
pub(super) fn end_entry(writer: &mut Writer<'_>) {
    if let Access::Apply(database) = &mut writer.database {
        database.cluster_mut().expire_idempotency_keys(writer.now);
    }
}

/// Encodes replies for the tables. The result is empty if they are too large to keep.
pub(super) fn encode(replies: &[Reply]) -> Bytes {
    let weight = replies.iter().map(scratch::weight).sum::<usize>();
    if weight > REPLY_BYTES_MAX {
        return Bytes::new();
    }
    // A buffer that grows would copy large replies twice, while all other writes wait.
    let mut output = Vec::with_capacity(weight + 16 * replies.len());
    varint::put(&mut output, replies.len());
    replies.iter().for_each(|reply| reply_codec::put(reply, &mut output));
    output.into_boxed_slice().into()
}
