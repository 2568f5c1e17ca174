//! The markers that precede the commands in a batch's log entry: request IDs and recorded effects.

use bytes::Bytes;

use super::Batch;
use crate::keyspace::commands::internal::serve;
use crate::keyspace::db::dedup::DedupId;
use crate::keyspace::db::idempotency::IdempotencyKey;
use crate::keyspace::engine::blocking::waits::BlockedCall;
use crate::keyspace::engine::entry::Prelude;

/// The owned form of a [`Prelude`]. A batch with a deduplication ID or an idempotency key has no
/// leading reads.
#[derive(Clone, Debug, Default)]
pub(super) struct Markers {
    dedup_id: Option<DedupId>,
    idempotency_key: Option<IdempotencyKey>,
    is_blocking: bool,
    effects: Option<Bytes>,
    omitted: Bytes,
    cost: Option<u32>,
}

impl Markers {
    pub(super) fn prelude(&self) -> Prelude<'_> {
        let Self { dedup_id, idempotency_key, is_blocking, cost, .. } = *self;
        let (effects, omitted) = (self.effects.as_deref(), &self.omitted);
        Prelude { dedup_id, idempotency_key, is_blocking, effects, omitted, cost, seed: None }
    }
}

impl Batch {
    /// Returns whether the ID of a proxy's request is the batch's only marker.
    pub(super) fn has_only_proxy_id(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| {
            let Markers { dedup_id, idempotency_key, is_blocking, .. } = extras.markers;
            dedup_id.is_some_and(DedupId::is_of_proxy) && idempotency_key.is_none() && !is_blocking
        })
    }

    /// Makes a complete batch safe to retry, from feature level 3 on: a duplicate gets the replies
    /// of the first execution. A batch without writes is left as it is.
    pub fn set_dedup_id(&mut self, id: DedupId) {
        if self.has_writes() {
            self.log_reads();
            let markers = &mut self.extras.get_or_insert_default().markers;
            markers.dedup_id = Some(id);
            markers.is_blocking |= id == id.as_fence();
        }
    }

    /// Returns the batch that finds the outcome of a proxy's request, from feature level 10. Its
    /// replies are those of the request if that has had an effect. Otherwise the only reply is
    /// [`NOT_RUN`](crate::keyspace::dedup::NOT_RUN), and the request never will have one.
    #[must_use]
    pub fn fence(id: DedupId) -> Self {
        let mut batch = Self::of_id(serve::FENCE, &[]);
        batch.set_dedup_id(id.as_fence());
        batch
    }

    /// Returns the ID by which the batch is deduplicated.
    #[must_use]
    pub fn dedup_id(&self) -> Option<DedupId> {
        self.extras.as_ref()?.markers.dedup_id
    }

    /// Makes a complete batch safe for its client to repeat, from feature level 5 on. All of it is
    /// logged, even if it only reads. A repeat gets the first replies, or a single refusal such as
    /// [`KEY_REUSED`](crate::keyspace::dedup::KEY_REUSED). An empty batch is left as it is.
    pub fn set_idempotency_key(&mut self, key: IdempotencyKey) {
        if self.encoder.size() > 0 {
            self.log_reads();
            self.extras.get_or_insert_default().markers.idempotency_key = Some(key);
        }
    }

    /// Returns the key by which the client may repeat the batch.
    #[must_use]
    pub fn idempotency_key(&self) -> Option<IdempotencyKey> {
        self.extras.as_ref()?.markers.idempotency_key
    }

    /// Returns whether an earlier attempt may be in the log. Only a log entry can answer a retry.
    pub(in crate::keyspace::engine) fn is_retry(&self) -> bool {
        self.dedup_id().is_some_and(|id| id.attempt > 0)
    }

    /// Returns a batch that makes one attempt at a blocking command.
    #[must_use]
    pub fn attempt(blocked: &BlockedCall) -> Self {
        let mut batch = Self::new();
        batch.select(blocked.db);
        batch.routing.caller = blocked.caller.clone();
        batch.push(blocked.call.spec, &blocked.call.args());
        if let Some(id) = blocked.dedup_id {
            batch.set_dedup_id(id);
            batch.extras.get_or_insert_default().markers.is_blocking = true;
        }
        batch
    }

    /// Gives a complete batch the deduplication ID of the one that it replaces.
    pub(in crate::keyspace::engine) fn inherit_dedup_id(&mut self, original: &Self) {
        if let Some(Markers { dedup_id: Some(id), is_blocking, .. }) =
            original.extras.as_ref().map(|it| &it.markers)
        {
            self.log_reads();
            self.set_dedup_id(*id);
            self.extras.get_or_insert_default().markers.is_blocking = *is_blocking;
        }
    }

    /// Sets [`Prelude::effects`] and [`Prelude::omitted`].
    pub(in crate::keyspace::engine) fn set_effects(&mut self, replies: Bytes, omitted: Bytes) {
        let markers = &mut self.extras.get_or_insert_default().markers;
        (markers.effects, markers.omitted) = (Some(replies), omitted);
    }

    pub(in crate::keyspace::engine) fn prelude(&self) -> Prelude<'_> {
        self.extras.as_ref().map(|it| it.markers.prelude()).unwrap_or_default()
    }

    /// Sets [`Prelude::cost`].
    pub(in crate::keyspace::engine) fn set_cost(&mut self, elements: usize) {
        let cost = elements.try_into().unwrap_or(u32::MAX);
        self.extras.get_or_insert_default().markers.cost = Some(cost);
    }
}
