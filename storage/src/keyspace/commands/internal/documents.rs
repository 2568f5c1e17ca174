//! Internal commands of the HTTP API for JSON documents. They add versions, conditions and TTLs to
//! JSON.SET and JSON.GET.

use super::http::{check, deadline, map, shown_with};
use crate::keyspace::commands::json;
use crate::keyspace::commands::json::get::get;
use crate::keyspace::commands::json::set::set;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::{Args, at};
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::permission::Needs;
use crate::keyspace::values::json::path::Path;

pub(crate) const SPECS: &[Spec] = &[
    wrapping(440, Spec::write_key(478, "http.json-put", 6, put_command))
        .with(&[F::DENYOOM])
        .dry_run_if(|args| !at(args, 4).is_empty()),
    wrapping(441, Spec::read_key(479, "http.json-get", 3, get_command)).null_if_missing(),
];

/// In place of a TTL: the key keeps its deadline.
pub(crate) const KEEPS_TTL: &str = "keep";

/// Gives a spec the permission and the estimates of the JSON command with this ID, whose arguments
/// it begins with.
const fn wrapping(id: u16, mut spec: Spec) -> Spec {
    let mut at = 0;
    while json::SPECS[at].id != id {
        at += 1;
    }
    let public = &json::SPECS[at];
    (spec.cost, spec.memory) = (public.cost, public.memory);
    spec.with(&[F::INTERNAL]).needs(Needs::Call(public.name)).gated(|_| FeatureLevel::V6)
}

/// `http.json-put key path text ttl_ms condition`. The reply is null if the path matches nothing.
fn put_command(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, path) = (args.at(0), args.at(1));
    check(writer, key, args.at(4))?;
    let ttl_ms = Some(args.at(3)).filter(|ttl_ms| *ttl_ms != KEEPS_TTL.as_bytes());
    let new_deadline = ttl_ms.map(|ttl_ms| deadline(writer, ttl_ms)).transpose()?;
    if writer.get(key).is_none() && !Path::parse(path)?.is_root() {
        return Ok(Reply::Null);
    }
    let mut call = Args::default();
    (0..3).for_each(|position| call.push(args.at(position)));
    if set(writer, &call)? == Reply::Null {
        return Ok(Reply::Null);
    }
    if let Some(deadline) = new_deadline {
        writer.set_deadline(key, deadline);
    }
    Ok(map([("version", number::reply(writer.index))]))
}

/// `http.json-get key path`: as `http.get`, with the reply of JSON.GET as the value.
fn get_command(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let Some(item) = reader.get(args.at(0)) else { return Ok(Reply::Null) };
    Ok(shown_with(reader, item, get(reader, args)?))
}
