//! Lock renewal: internal commands that releases without Lua log for common lock scripts. They
//! remain so that those log entries replay.
//!
//! The arguments are `key token milliseconds [replace]`. The TTL changes only if the key still
//! holds the token. `replace` is `0` to add to the remaining TTL, or `1` to overwrite it; with
//! either, a key without a TTL is left alone.

use crate::keyspace::commands::expire::PEXPIRE;
use crate::keyspace::db::item::Item;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::number::integer;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::{ANY, Spec};
use crate::keyspace::spec::flags::Flags as F;

pub(crate) const SPECS: &[Spec] = &[
    // A TTL that is zero or negative releases the lock, as with PEXPIRE.
    Spec::write_key(137, "lock.expire", -4, |writer, args| renew(writer, args, i64::MIN))
        .with(&[F::INTERNAL])
        .dry_run_if(ANY),
    // A TTL that is zero or negative leaves the lock unchanged.
    Spec::write_key(138, "lock.extend", -4, |writer, args| renew(writer, args, 1))
        .with(&[F::INTERNAL])
        .dry_run_if(ANY),
];

/// Renews a lock. Replies 1 if the caller still holds it, and otherwise 0.
fn renew(writer: &mut Writer<'_>, args: &Args<'_>, least_ms: i64) -> Result<Reply, Reply> {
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
