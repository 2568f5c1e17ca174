//! Adapts operations to a sharded cluster, in which each write must stay within one shard.

use std::collections::BTreeMap;

use raftkv_storage::keyspace::command::lookup;
use raftkv_storage::keyspace::slots::{Shard, slot_of};
use raftkv_storage::keyspace::{DbIndex, import};

use super::operation::Operation;

/// Appends an operation to `output`: unchanged, split into one write for each shard, or marked as
/// unsupported. `shards` is any shard of the cluster, and supplies the slot map.
pub(super) fn split(operation: Operation, shards: Shard, output: &mut Vec<Operation>) {
    let Operation::Write { db, spec, ref args } = operation else { return output.push(operation) };
    let words: Vec<_> = args.iter().map(Vec::as_slice).collect();
    let Err(problem) = import::owner(db, spec, &words, shards) else {
        return output.push(operation);
    };
    let (spec, words_per_key) = match (spec.name, db == DbIndex::ZERO) {
        // Shards use only database 0. In other databases a flush has nothing to delete. A claim of
        // a key there is dropped, so that the error names the write that follows the claim.
        (name, false) if name == import::flush().name || name == import::claim().name => return,
        ("del" | "unlink", true) => (spec, 1),
        // MSETNX is logged only if it has set all of its keys.
        ("mset" | "msetnx", true) => (lookup(b"mset").expect("a command"), 2),
        ("json.mset", true) => (spec, 3),
        (name, _) => {
            let key = args.get(spec.keys(&words).next().unwrap_or(0)).cloned().unwrap_or_default();
            let reason = format!("{}: {problem}", name.to_ascii_uppercase());
            return output.push(Operation::Unsupported { db: db.get().into(), key, reason });
        }
    };
    let mut pieces = BTreeMap::<_, Vec<_>>::new();
    for item in args.chunks(words_per_key) {
        pieces.entry(shards.owner(slot_of(&item[0])).index()).or_default().extend_from_slice(item);
    }
    output.extend(pieces.into_values().map(|args| Operation::Write { db, spec, args }));
}
