//! Request deduplication at apply: looks up and records requests in the deduplication table.

use bytes::Bytes;

use crate::keyspace::db::dedup::{DedupId, REPLY_BYTES_MAX};
use crate::keyspace::db::scratch;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::reply_codec;

/// Returns the replies of a request that must not be executed again.
pub(super) fn replay(writer: &Writer<'_>, id: Option<DedupId>) -> Option<Vec<Reply>> {
    writer.database.cluster().dedup.replay(id?)
}

/// Records a request if it has an ID. `replies` returns `None` if the request stays blocked.
pub(super) fn record(
    writer: &mut Writer<'_>,
    id: Option<DedupId>,
    replies: impl FnOnce() -> Option<Bytes>,
) {
    if let Some(id) = id
        && let Some(database) = writer.database.change()
    {
        database.cluster_mut().dedup.record(id, writer.index, replies());
    }
}

/// Encodes replies for the table. The result is empty if they are too large to keep.
pub(super) fn encode(replies: &[Reply]) -> Bytes {
    if replies.iter().map(scratch::weight).sum::<usize>() > REPLY_BYTES_MAX {
        return Bytes::new();
    }
    reply_codec::encode(replies).into_boxed_slice().into()
}
