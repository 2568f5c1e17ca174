//! The commands behind the scripts by which clients keep a lock for longer: a key lives on if it
//! still holds their token. The arguments are the key, the token and a time in milliseconds, and
//! maybe `0` if that is to be added to what is left, or `1` if not; with this, a key without an end
//! stays as it is.
//!
//! Both have no names that a client could call; the RESP frontend calls them in the place of the
//! scripts.

use crate::keyspace::commands::expire::PEXPIRE;
use crate::keyspace::db::item::Item;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::number::integer;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::{ANY, Spec};
use crate::keyspace::spec::flags::Flags as F;

pub(crate) const ROWS: &[Spec] = &[
    // A time that is over already ends the lock, as with PEXPIRE.
    Spec::write(137, "lock.expire", -4, |writer, args| live_on(writer, args, i64::MIN))
        .with(&[F::INTERNAL])
        .keys_at(1, 1, 1)
        .idles(ANY),
    // Such a time leaves the lock as it is.
    Spec::write(138, "lock.extend", -4, |writer, args| live_on(writer, args, 1))
        .with(&[F::INTERNAL])
        .keys_at(1, 1, 1)
        .idles(ANY),
];

/// Returns one if the lock is still theirs, else zero.
fn live_on(writer: &mut Writer<'_>, args: &Args<'_>, least_ms: i64) -> Result<Reply, Reply> {
    let key = args.at(0);
    if writer.string(key)?.is_none_or(|token| token.as_bytes() != args.at(1)) {
        return Ok(Reply::Integer(0));
    }
    let mut more_ms = 0;
    if let Some(replaces) = args.from(3).first() {
        let Some(deadline) = writer.get(key).and_then(Item::deadline) else {
            return Ok(Reply::Integer(0));
        };
        if *replaces == b"0" {
            more_ms = i64::try_from(deadline - writer.now).unwrap_or(i64::MAX);
        }
    }
    let ms = integer(args.at(2))?.saturating_add(more_ms);
    if ms < least_ms {
        return Ok(Reply::Integer(1));
    }
    let ms = ms.to_string();
    let mut args = Args::default();
    args.push(key);
    args.push(ms.as_bytes());
    PEXPIRE.apply(writer, &args)
}
