//! Keeps the reads of large strings out of a routed write, by shortening its pipeline.
//!
//! All of a routed write is logged, and every replica copies its replies for a retry. The reads
//! that are left to a later batch run on the client's own node instead, and share the stored value.

use super::batch::Batch;
use super::keyspace::Keyspace;
use crate::keyspace::spec::args::Args;

/// A batch ends before its reads return more than this.
const READ_BYTES_MAX: usize = 1 << 20;
/// Looking up more keys than this would stall the event loop.
const KEYS_MAX: usize = 4 << 10;

impl Keyspace {
    /// Truncates a batch before large reads would enter the log, if [`Batch::allow_prefix`] was
    /// called. Returns whether it did. Outdated value sizes only move the cut, and change no reply.
    pub fn shorten_for_routing(&self, batch: &mut Batch) -> bool {
        // The repeat of a request with an idempotency key must form the same batches.
        if !batch.may_be_shortened() || batch.idempotency_key().is_some() {
            return false;
        }
        let Some(count) = self.count_before_large_reads(batch) else { return false };
        let whole = std::mem::replace(batch, batch.rebuilt(0..count));
        whole.dedup_id().into_iter().for_each(|id| batch.set_dedup_id(id));
        true
    }

    /// Returns the position of the first logged command at which the reads so far are large.
    fn count_before_large_reads(&self, batch: &Batch) -> Option<usize> {
        let (mut args, mut position) = (Args::default(), 0);
        let (mut bytes, mut keys_left) = (0, KEYS_MAX);
        for (mut commands, is_logged) in batch.commands().into_iter().zip([false, true]) {
            while let Ok(Some(spec)) = commands.next(&mut args) {
                let (reader, args) = (self.reader().select(commands.db()), args.from(0));
                if !spec.is_write() && spec.returns_string(args) && !spec.memory.returns_slice {
                    for key in spec.keys(args).take(keys_left).filter_map(|at| args.get(at)) {
                        bytes += reader.string(key).ok().flatten().map_or(0, |it| it.len());
                        keys_left -= 1;
                    }
                }
                if is_logged && bytes > READ_BYTES_MAX {
                    return Some(position).filter(|position| *position > 0);
                }
                position += 1;
            }
        }
        None
    }
}
