//! Merged batches: the single commands of several clients, which run as one pipeline.
//!
//! A command is merged only if it cannot affect the others' limits or replies. The writes of one
//! batch have different keys, so that each write gives its key a new version. One effect on the
//! others depends on the keys, and so is found later: see `Keyspace::unmerge`.
//!
//! The write of a proxy's client has a deduplication ID. In a merged batch that ID follows the
//! command, so each write is still recorded and fenced by itself.

use std::num::NonZeroU32;

use super::{Batch, Encoder};
use crate::keyspace::db::changes::NOBODY;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags;
use crate::keyspace::spec::memory::Growth;
use crate::keyspace::spec::permission::Needs;

/// The most commands in a merged batch.
const COMMANDS_MAX: usize = 128;

/// Merges single-command batches into the last batch of a queue.
#[derive(Debug, Default)]
pub struct Merger {
    /// The key hashes of the batch being filled, once it has two commands.
    keys: Vec<u32>,
}

impl Merger {
    /// The largest batch that is merged.
    pub const BYTES_MAX: usize = 512;

    /// Moves the command of `batch` to the end of `group`, and returns whether that was possible.
    /// `group` must be an unmerged batch, or the `group` of the last successful call. It loses its
    /// [origin](Batch::set_origin).
    pub fn merge(&mut self, group: &mut Batch, batch: &mut Batch) -> bool {
        let (Some(first), Some(key)) = (group.mergeable_key(), batch.mergeable_key()) else {
            return false;
        };
        let is_alike =
            group.encoder.kind() == batch.encoder.kind() && group.routing.is_like(&batch.routing);
        if !is_alike || group.len() == COMMANDS_MAX {
            return false;
        }
        if batch.has_writes() {
            if group.len() == 1 {
                self.keys.clear();
                self.keys.push(first.get());
            }
            if self.keys.contains(&key.get()) {
                return false;
            }
            self.keys.push(key.get());
        }
        group.set_origin(NOBODY);
        group.routing.protocol = None;
        let encoder = match group.extras.is_some() || batch.extras.is_some() {
            true => group.take_command_with_ids(batch),
            false => group.encoder.take_command(&mut batch.encoder),
        };
        *batch = Batch { encoder, ..Batch::default() };
        true
    }
}

impl Batch {
    /// Takes the command of `batch`, and puts each deduplication ID behind its command. Returns the
    /// emptied encoder.
    #[inline(never)]
    fn take_command_with_ids(&mut self, batch: &mut Self) -> Encoder {
        if let Some(id) = self.dedup_id() {
            self.extras = None;
            self.identify_last(id);
        }
        let encoder = self.encoder.take_command(&mut batch.encoder);
        batch.dedup_id().into_iter().for_each(|id| self.identify_last(id));
        encoder
    }

    /// Returns whether the first write has a deduplication ID of its own. A fork would lose it.
    pub(in crate::keyspace::engine) fn has_command_id(&self) -> bool {
        let mut commands = self.written();
        commands.skip().is_ok() && commands.take_command_id().is_some()
    }

    /// Removes the commands at these positions from a merged batch of writes. At least one command
    /// must remain.
    pub fn remove_merged(&mut self, positions: &[usize]) {
        assert!(self.has_writes() && positions.len() < self.len(), "a write must remain");
        self.encoder.remove_writes(positions);
    }

    #[inline]
    fn mergeable_key(&self) -> Option<NonZeroU32> {
        // Reads that fall back on the leader would share a limit on their replies.
        let is_routed_read = self.is_forwardable() && !self.has_writes();
        let has_extras = self.extras.is_some() && !self.has_only_proxy_id();
        let is_special = self.is_atomic || has_extras || self.predecessor().is_some();
        self.merge_key.filter(|_| !is_special && !is_routed_read)
    }

    /// Returns a hash of the key, if the batch's first command may be merged. A collision only
    /// prevents a merge.
    pub(super) fn merge_key_of(&self, spec: &Spec, args: &[&[u8]]) -> Option<NonZeroU32> {
        // An internal command qualifies if it stands for a public one, as `http.put` does.
        let is_simple = spec.has_one_key()
            && spec.cost.work.is_none()
            && !(spec.is_heavy() || spec.has_memory_estimate())
            && (!spec.flags.contains(Flags::INTERNAL)
                || matches!(spec.access.needs, Needs::Command(_)));
        if !is_simple || !spec.is_write() {
            return is_simple.then_some(NonZeroU32::MIN);
        }
        let only_adds = self.memory.growth == Growth::Arguments
            && !(self.may_be_no_op() || spec.copies() || spec.returns_string(args))
            && !self.properties.needs_permissions;
        NonZeroU32::new(key_hash(args.first().filter(|_| only_adds)?))
    }
}

/// A fast hash, for finding commands with the same key.
#[inline]
pub(in crate::keyspace) fn key_hash(key: &[u8]) -> u32 {
    let mix = |first: u64, second: u64| {
        let (first, second) = (first ^ 0x9e37_79b9_7f4a_7c15, second ^ 0xd1b5_4a32_d192_ed03);
        let product = u128::from(first) * u128::from(second);
        product as u64 ^ (product >> 64) as u64
    };
    let (Some(first), Some(last)) = (key.first_chunk(), key.last_chunk()) else {
        let word = key.iter().fold(1, |word, byte| word << 8 | u64::from(*byte));
        return mix(word, 0) as u32;
    };
    // The last eight bytes may overlap the word before them, which saves a loop over single bytes.
    let mut hash = u64::from_le_bytes(*first);
    if key.len() > 16 {
        let (words, _) = key[8..key.len() - 1].as_chunks();
        hash = words.iter().map(|word| u64::from_le_bytes(*word)).fold(hash, mix);
    }
    (mix(hash, u64::from_le_bytes(*last)) ^ (key.len() as u64) << 4) as u32
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::key_hash;

    #[test]
    fn similar_keys_have_different_hashes_with_different_low_bits() {
        for (before, after) in [(0, 0), (4, 0), (12, 0), (0, 12), (14, 3), (5, 40), (40, 5)] {
            let key = |number| format!("{}{number}{}", "0".repeat(before), "x".repeat(after));
            let hashes = BTreeSet::from_iter((0..2000).map(|it| key_hash(key(it).as_bytes())));
            assert_eq!(hashes.len(), 2000, "{}", key(0));
            let low_bits = BTreeSet::from_iter(hashes.iter().map(|hash| hash % 1024));
            assert!(low_bits.len() > 750, "{}: {} of 1024", key(0), low_bits.len());
        }
    }
}
