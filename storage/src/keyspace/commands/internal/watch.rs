//! The commands behind WATCH and EXEC: what a key is like, and a transaction that is carried out
//! only if the keys are still like that.
//!
//! A key is as it was seen if the same entry wrote it last and it dies at the same time; one that
//! is not there, if it is still not there. Both commands have no names that a client could call;
//! the RESP frontend builds them with [`see`] and [`guard`].

use crate::keyspace::db::item::Item;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::{ANY, Spec};
use crate::keyspace::spec::flags::Flags as F;

/// The commands that only the RESP frontend calls.
pub(crate) const ROWS: &[Spec] = &[
    Spec::read(134, "watch.see", -2, see_command).with(&[F::INTERNAL]),
    Spec::write(135, "watch.guard", -3, guard_command)
        .with(&[F::INTERNAL])
        .idles(ANY)
        .guards_entry(),
];

fn likeness(item: Option<&Item>) -> Vec<u8> {
    let Some(item) = item else { return Vec::new() };
    let deadline = item.deadline().unwrap_or(0);
    [item.version().to_le_bytes(), deadline.to_le_bytes()].concat()
}

fn see_command(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let keys = args.from(0).iter();
    Ok(Reply::Array(keys.map(|key| Reply::bulk(likeness(reader.get(key)))).collect()))
}

fn guard_command(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (pairs, _) = args.from(0).as_chunks::<2>();
    let is_same = pairs.iter().all(|[key, seen]| likeness(writer.get(key)) == *seen);
    Ok(if is_same { Reply::Ok } else { Reply::Null })
}
