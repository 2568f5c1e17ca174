//! The internal command with which a Raft group claims a shard's slots, from feature level 7.

use super::version_offset;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::shard::ShardRecord;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;

pub(crate) const CLAIM: u16 = 433;
pub(crate) const SPEC: Spec = Spec::write(CLAIM, "cluster.claim-shard", 2, claim)
    .with(&[F::INTERNAL])
    .gated(|args| match args.first().and_then(|it| ShardRecord::decode(it)) {
        Some(ShardRecord { founded_ms: 1.., .. }) => FeatureLevel::V8,
        _ => FeatureLevel::V7,
    });

/// Only an empty keyspace becomes a shard, and a shard never changes its slots.
fn claim(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let mut record = ShardRecord::decode(args.at(0)).ok_or(SYNTAX)?;
    record.claimed_ms = writer.now;
    let database = writer.database.change().ok_or(Reply::Null)?;
    let has_keys = database.tables().keys() > 0;
    let stored = &mut database.cluster_mut().shard;
    match *stored {
        None if has_keys => return Err(Reply::error("ERR the data is not sharded")),
        Some(old) if (old.shard, old.deployment) != (record.shard, record.deployment) => {
            return Err(Reply::error("ERR the data belongs to another shard"));
        }
        Some(old) if old.owner == record.owner && old.epoch >= record.epoch => {
            return Ok(Reply::Ok);
        }
        _ => *stored = Some(record),
    }
    // This group replaces an owner whose versions it may not know, for example because it is empty.
    if record.epoch > 0 && database.cluster().level.raises_versions() {
        version_offset::raise(writer, 0)?;
    }
    Ok(Reply::Ok)
}
