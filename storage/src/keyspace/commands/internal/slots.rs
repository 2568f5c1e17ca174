//! The handlers of the CLUSTER subcommands that look at keys.
//!
//! There is no index by slot, so they scan all keys on a worker thread.

use crate::keyspace::commands::scan;
use crate::keyspace::db::item::Item;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::COPIED_PART;
use crate::keyspace::primitives::hash_slot::{SLOTS, slot_of};
use crate::keyspace::primitives::number::{self, parse_u64};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::demand::Demand;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::permission::Needs;

/// The commands that only the RESP frontend calls.
pub(crate) const SPECS: &[Spec] = &[
    Spec::read(132, "slot.count", 2, count_command)
        .with(&[F::INTERNAL, F::HEAVY])
        .needs(Needs::Subcommand("cluster", "countkeysinslot")),
    Spec::read(133, "slot.keys", 3, keys_command)
        .names_keys()
        .demand(Demand::AtMost(keys_cost))
        .with(&[F::INTERNAL, F::HEAVY])
        .needs(Needs::Subcommand("cluster", "getkeysinslot")),
    Spec::read(139, "slot.counts", 1, counts_command)
        .with(&[F::INTERNAL, F::HEAVY])
        .needs(Needs::Subcommand("cluster", "slot-stats")),
];

fn count_command(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(number::reply(in_slot(*reader, args.at(0)).count()))
}

fn counts_command(reader: &Reader<'_>, _: &Args<'_>) -> Result<Reply, Reply> {
    let mut counts = vec![0; SLOTS.into()];
    for item in reader.store.iter().filter(|item| item.is_live(reader.expiry_time)) {
        counts[usize::from(slot_of(item.key()))] += 1;
    }
    Ok(Reply::Array(counts.into_iter().map(Reply::Integer).collect()))
}

fn keys_command(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let limit = key_limit(args.from(0)).unwrap_or(0);
    scan::key_replies(reader, || {
        in_slot(*reader, args.at(0)).filter(|item| reader.shows(item.key())).take(limit)
    })
}

fn key_limit(args: &[&[u8]]) -> Option<usize> {
    parse_u64(args.get(1)?)?.try_into().ok()
}

fn keys_cost(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    Some(key_limit(args)?.min(reader.store.len()) * COPIED_PART)
}

fn in_slot<'a>(reader: Reader<'a>, slot: &[u8]) -> impl Iterator<Item = &'a Item> + use<'a> {
    let slot = parse_u64(slot);
    let is_wanted = move |item: &&Item| {
        Some(u64::from(slot_of(item.key()))) == slot && item.is_live(reader.expiry_time)
    };
    reader.store.iter().filter(is_wanted)
}
