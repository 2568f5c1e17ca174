//! Sorted set results: stored under a key, or returned as member-score pairs.

use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::values::collection::Kind;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::sequence::Sharer;
use crate::keyspace::values::value::Value;
use crate::keyspace::values::zset::{Member, Zset};

/// Keeps a sorted set under a key, whatever there was, or nothing if it has no members; returns how
/// many there are.
pub(crate) fn store(writer: &mut Writer<'_>, key: &[u8], zset: Zset) -> Reply {
    let count = zset.len();
    if zset.should_delete() {
        writer.remove(key);
    } else {
        writer.put(key, Value::Collection(&zset.into_collection()), None);
    }
    number::reply(count)
}

/// Returns a member and its score as replies.
pub(super) fn pair(member: &Member<'_>, sharer: &mut Sharer) -> (Reply, Reply) {
    (Reply::Bulk(member.share_name(sharer)), Reply::Double(member.score()))
}
