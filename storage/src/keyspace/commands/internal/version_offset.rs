//! Raises key versions above those of another cluster, from feature level 9.
//!
//! A new version is the log index plus the version offset. A raise increases the offset, and
//! changes no existing key, so WATCH and conditional writes still compare the same versions.

use super::admin::argument;
use crate::cluster::timeline::{REVISION_MAX, VERSION_FLOOR_STEP, clock_index};
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;
use crate::types::Index;

pub(crate) const RAISE_VERSIONS: u16 = 439;
pub(crate) const SPEC: Spec = Spec::write(RAISE_VERSIONS, "cluster.raise-versions", 2, raise_above)
    .with(&[F::INTERNAL])
    .gated(|_| FeatureLevel::V9);

/// The argument is a version floor. A new leader may log one that an earlier entry has passed.
fn raise_above(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let floor: Index = argument(args).filter(|floor| *floor <= REVISION_MAX).ok_or(SYNTAX)?;
    if floor > writer.index {
        // One step covers the rounding of the floor, and one the lag of the node that reported it.
        raise(writer, floor + 2 * VERSION_FLOOR_STEP)?;
    }
    Ok(Reply::Ok)
}

/// Raises this entry's revision to at least `least`, and to the clock index of log time. With
/// correct clocks, that also passes the versions of which no node has heard.
pub(super) fn raise(writer: &mut Writer<'_>, least: Index) -> Result<(), Reply> {
    let by_clock = Some(clock_index(writer.now)).filter(|index| *index <= REVISION_MAX);
    let revision = least.max(by_clock.unwrap_or(0));
    if revision > writer.index {
        let database = writer.database.change().ok_or(Reply::Null)?;
        database.cluster_mut().version_offset = revision - writer.log_index;
        // The skipped revisions belong to the other cluster, so no watch may resume from one.
        database.recorder.feed.begin_entry(revision, writer.now);
        database.recorder.feed.restart();
        writer.index = revision;
    }
    Ok(())
}
