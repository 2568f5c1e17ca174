//! The internal command that changes the [`ClusterLimits`], from feature level 9.
//!
//! ```text
//! limits.set time (name value)+        time = that of CONFIG SET, in microseconds since 1970
//! ```

use crate::keyspace::db::audit::Audited;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::limits::ClusterLimits;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::number::parse_u64;
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::permission::Needs;

pub(crate) const SET_LIMITS: u16 = 436;

pub(crate) const SPECS: &[Spec] = &[Spec::write(SET_LIMITS, "limits.set", -4, set)
    .internal(Needs::Subcommand("config", "set"))
    .gated(required_level)
    .audited_at_apply(|args, _| Some(Audited::new("CONFIG SET", args.get(1..)?)))];

fn required_level(args: &[&[u8]]) -> FeatureLevel {
    let names = args.iter().skip(1).step_by(2);
    names.map(|name| ClusterLimits::level_of(name)).fold(FeatureLevel::V9, Ord::max)
}

fn set(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let set_at_us = parse_u64(args.at(0)).ok_or(SYNTAX)?;
    let mut limits = writer.database.cluster().limits.as_deref().cloned().unwrap_or_default();
    for [name, text] in args.from(1).as_chunks().0 {
        limits.set(name, text, set_at_us).ok_or(SYNTAX)?;
    }
    writer.database.change().ok_or(Reply::Null)?.cluster_mut().limits = Some(limits.into());
    Ok(Reply::Ok)
}
