//! Internal commands of the HTTP API for JSON documents. They add versions, conditions and TTLs to
//! JSON.SET and JSON.GET.

use super::http::{check, deadline, map, shown_with};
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

pub(crate) const SPECS: &[Spec] = &[
    internal(Spec::write_key(478, "http.json-put", 6, put_command))
        .needs(Needs::Command("json.set"))
        .dry_run_if(|args| !at(args, 4).is_empty()),
    internal(Spec::read_key(479, "http.json-get", 3, get_command))
        .needs(Needs::Command("json.get"))
        .null_if_missing(),
];

const fn internal(spec: Spec) -> Spec {
    spec.with(&[F::INTERNAL]).gated(|_| FeatureLevel::V6)
}

/// `http.json-put key path text ttl_ms condition`. An empty path replaces the document and its
/// deadline. The reply is null if the path matches nothing.
fn put_command(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, path) = (args.at(0), args.at(1));
    check(writer, key, args.at(4))?;
    let deadline = deadline(writer, args.at(3))?;
    if !path.is_empty() && writer.get(key).is_none() {
        return Ok(Reply::Null);
    }
    let mut call = Args::default();
    for arg in [key, if path.is_empty() { b"$" } else { path }, args.at(2)] {
        call.push(arg);
    }
    if set(writer, &call)? == Reply::Null {
        return Ok(Reply::Null);
    }
    if path.is_empty() {
        writer.set_deadline(key, deadline);
    }
    Ok(map([("version", number::reply(writer.index))]))
}

/// `http.json-get key path`: as `http.get`, with the reply of JSON.GET as the value.
fn get_command(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let Some(item) = reader.get(args.at(0)) else { return Ok(Reply::Null) };
    Ok(shown_with(reader, item, get(reader, args)?))
}
