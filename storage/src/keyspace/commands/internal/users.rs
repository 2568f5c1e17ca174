//! Internal commands of access control.

use std::sync::Arc;

use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::permission::Needs;
use crate::keyspace::users::change::Change;
use crate::keyspace::users::selector::Redundant;

pub(crate) const CHANGE_USERS: u16 = 406;
pub(crate) const DENY_READ: u16 = 407;
pub(crate) const DENY_WRITE: u16 = 408;

pub(crate) const SPECS: &[Spec] = &[
    // The only command of its log entry.
    Spec::write(CHANGE_USERS, "acl.change", -4, change_users)
        .with(&[F::INTERNAL])
        .gated(|args| if Change::is_copy(args) { FeatureLevel::V7 } else { FeatureLevel::V3 }),
    // These stand in for a denied or a skipped command, and return their argument as an error.
    Spec::read(DENY_READ, "acl.deny-read", 2, |_, args| Err(error(args))).internal(Needs::Login),
    Spec::write(DENY_WRITE, "acl.deny-write", 2, |_, args| Err(error(args)))
        .internal(Needs::Login)
        .gated(|_| FeatureLevel::V3),
];

fn change_users(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let change = Change::from_args(args.from(0)).ok_or(SYNTAX)?;
    let cluster = writer.database.cluster();
    let redundant =
        if cluster.level.keeps_redundant_acl_rules() { Redundant::Keep } else { Redundant::Drop };
    let (users, reply) = cluster.users.with_change(&change, redundant)?;
    writer.database.change().ok_or(Reply::Null)?.cluster_mut().users = Arc::new(users);
    Ok(reply)
}

fn error(args: &Args<'_>) -> Reply {
    Reply::Error(args.at(0).to_vec().into())
}
