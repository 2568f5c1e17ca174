//! Online resharding on a source: encodes the changes between views of the keyspace, as chunks for
//! the targets' [`reshard.load`](crate::keyspace::commands::internal::reshard).

use std::io::{self, Write};
use std::ops::RangeInclusive;

use super::offline::obstacle;
use crate::cluster::reshard::{ENDED, Facts, Phase, Record, Step};
use crate::keyspace::commands::internal::reshard::{
    COMPLETE, IDEMPOTENCY, LOAD, REMOVED, STATE, STEP,
};
use crate::keyspace::commands::internal::shard::CLAIM;
use crate::keyspace::db::idempotency::IdempotencyTable;
use crate::keyspace::db::shard::Shard;
use crate::keyspace::db::snapshot::{Preamble, fields, write_head};
use crate::keyspace::db::trie::Store;
use crate::keyspace::engine::batch::Batch;
use crate::keyspace::engine::entry::decode;
use crate::keyspace::engine::view::View;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::digest::digest_of;
use crate::keyspace::primitives::encoding::{invalid, write_bytes};
use crate::keyspace::primitives::hash_slot::slot_of;

/// The chunks are sent once they have this size together, or twice that within a large value.
const BATCH_BYTES: usize = 1 << 20;
/// A target removes a value above this size before it receives the next copy.
const LARGE_BYTES: usize = BATCH_BYTES / 16;
/// The sizes of the new shards are estimated from at most this many keys.
const SAMPLED_KEYS_MAX: usize = 4 << 20;

/// Builds the batch that logs a step.
pub fn step(step: &Step) -> Batch {
    Batch::of_id(STEP.id, &[&serde_json::to_vec(step).expect("a step has a JSON form")])
}

/// Builds the batch that logs a chunk.
pub fn load(chunk: &[u8]) -> Batch {
    Batch::of_id(LOAD.id, &[chunk])
}

/// Returns whether a log entry is a [`step`].
pub fn is_step(payload: &[u8]) -> bool {
    decode(payload).is_ok_and(|(_, mut it)| it.prelude().is_ok() && it.peek_id() == Some(STEP.id))
}

/// Returns whether a batch must run even in a group that serves no clients.
#[inline]
pub fn is_control(batch: &Batch) -> bool {
    batch.written().peek_id().is_some_and(|id| [STEP.id, LOAD.id, CLAIM].contains(&id))
}

/// Returns the position of a slot's owner among `groups` groups.
pub fn owner(slot: u16, groups: usize) -> usize {
    Shard::new(0, groups as u16).map_or(0, |it| it.owner(slot).index().into())
}

/// Returns the facts about the data. With `groups` above zero, this scans the keys.
pub fn describe(view: &View, groups: usize) -> Facts {
    let (state, mut bytes) = (view.cluster(), vec![0; groups]);
    let items = view.state.tables.get(DbIndex::ZERO).store.iter();
    for item in items.take(if groups > 0 { SAMPLED_KEYS_MAX } else { 0 }) {
        bytes[owner(slot_of(item.key()), groups)] += item.footprint() as u128;
    }
    let (sampled, total) = (bytes.iter().sum::<u128>().max(1), u128::from(view.used_memory()));
    let libraries = state.scripts.libraries().iter();
    Facts {
        keys: view.len(),
        is_empty: view.is_empty() && state.has_no_definitions(),
        bytes: bytes.into_iter().map(|it| (it * total / sampled) as u64).collect(),
        libraries: libraries
            .map(|(name, code)| (name.escape_ascii().to_string(), digest_of(code) as u64))
            .collect(),
        obstacle: obstacle_in(view),
        default_maxmemory: state.default_maxmemory,
        configured_maxmemory: state.configured_maxmemory,
        time_ms: view.state.now,
        applied: view.applied(),
        has_password: !state.users.is_open(),
        ..Facts::of(&state.roster, state.reshard.as_deref())
    }
}

fn obstacle_in(view: &View) -> Option<String> {
    obstacle(&Vec::from_iter(view.databases().map(|it| it.db).filter(|db| *db > 0)), view.cluster())
}

/// One chunk for each target. An empty one need not be loaded.
pub type Chunks = Vec<Vec<u8>>;

/// The data that one source has sent in an attempt.
#[derive(Debug, Default)]
pub struct Sent {
    keys: Store,
    idempotency: IdempotencyTable,
    /// The number of chunks, by target.
    counts: Vec<u64>,
}

impl Sent {
    /// Encodes a *round*: the changes up to `view`. Passes the chunks to `send`, except for the
    /// last ones, which it returns. After an error, the attempt cannot continue.
    pub fn round(
        &mut self,
        id: u64,
        view: &View,
        send: &mut dyn FnMut(Chunks) -> io::Result<()>,
    ) -> io::Result<Chunks> {
        let state = view.cluster();
        let is_open =
            |it: &&Record| it.id == id && matches!(it.phase, Phase::Copying | Phase::Paused);
        let record = state.reshard.as_deref().filter(is_open).ok_or_else(|| invalid(ENDED))?;
        obstacle_in(view).map_or(Ok(()), |reason| Err(invalid(reason)))?;
        let (groups, is_last) = (record.others.len().max(1), record.phase == Phase::Paused);
        let (source, slots) =
            state.shard.map_or((0, 0..=16_383), |it| (it.shard.index(), it.shard.slots()));
        self.counts.resize(groups, 0);
        let head = [&id.to_le_bytes()[..], &source.to_le_bytes()].concat();
        let (counts, buffers) = (&mut self.counts[..], vec![Vec::new(); groups]);
        let output = &mut Output { head, counts, buffers, to: 0, bytes: 0, is_split: false, send };
        let all = 0..=groups - 1;
        let near = owner(*slots.start(), groups)..=owner(*slots.end(), groups);
        let preamble = carried_state(view, is_last);
        output.add(all.clone(), &[STATE], |it| preamble.write_to(it))?;
        // An idempotency record names no slot, so every target of this source gets it.
        let records = state.idempotency.encode_since(&self.idempotency)?;
        if !records.is_empty() {
            output.add(near, &[IDEMPOTENCY], |it| write_bytes(&records, it))?;
        }
        let keys = &view.state.tables.get(DbIndex::ZERO).store;
        let owner_of = |key: &[u8]| {
            Some(slot_of(key)).filter(|it| slots.contains(it)).map(|it| owner(it, groups))
        };
        output.add_keys(&self.keys, keys, &owner_of)?;
        if is_last {
            output.add(all, &[COMPLETE], |_| Ok(()))?;
        }
        (self.keys, self.idempotency) = (keys.clone(), (*state.idempotency).clone());
        Ok(output.take(false))
    }
}

/// Returns the state beside the keys. Each round has the settings, because a target needs long to
/// index a cache. The parts that a later round could not take back come only in the last one.
fn carried_state(view: &View, is_last: bool) -> Preamble {
    let mut preamble = view.preamble();
    let state = &mut preamble.cluster;
    preamble.applied += state.version_offset;
    (state.dedup, state.imports, state.idempotency, state.touches) = Default::default();
    (state.roster, state.reshard) = Default::default();
    if !is_last {
        (state.scripts, state.users, state.configured_maxmemory) = Default::default();
    }
    preamble
}

/// The chunks that are being filled.
struct Output<'a> {
    head: Vec<u8>,
    counts: &'a mut [u64],
    buffers: Chunks,
    /// The target of the current change.
    to: usize,
    bytes: usize,
    /// Whether the beginning of the current change has been sent.
    is_split: bool,
    send: &'a mut dyn FnMut(Chunks) -> io::Result<()>,
}

impl Output<'_> {
    /// Adds the changes from `old` to `new`. `owner_of` gives the target of each key that is moved.
    ///
    /// A target checks its `maxmemory` after each chunk, so it must free memory before it gets new
    /// data. Removed keys therefore come first, and so do the earlier copies of large values.
    fn add_keys(
        &mut self,
        old: &Store,
        new: &Store,
        owner_of: &dyn Fn(&[u8]) -> Option<usize>,
    ) -> io::Result<()> {
        let mut frees_large_value = false;
        if old.iter().next().is_some() {
            new.diff(old, &mut |key, item| {
                let is_large = old.get(key).is_some_and(|it| it.footprint() > LARGE_BYTES);
                frees_large_value |= is_large;
                let to = owner_of(key).filter(|_| is_large || item.is_none());
                to.map_or(Ok(()), |to| self.add(to..=to, &[REMOVED], |it| write_bytes(key, it)))
            })?;
        }
        // A target applies nothing of a chunk that ends within a value, until that value is whole.
        if frees_large_value {
            self.send_chunks(false)?;
        }
        new.diff(old, &mut |key, item| {
            let Some((item, to)) = item.zip(owner_of(key)) else { return Ok(()) };
            self.add(to..=to, &[], |it| {
                write_head(key, &fields(item), it).and_then(|()| item.value().write_to(it))
            })
        })
    }

    fn add(
        &mut self,
        targets: RangeInclusive<usize>,
        tag: &[u8],
        write: impl Fn(&mut Self) -> io::Result<()>,
    ) -> io::Result<()> {
        for to in targets {
            if self.is_split || self.bytes >= BATCH_BYTES {
                self.send_chunks(false)?;
            }
            self.to = to;
            self.write_all(tag).and_then(|()| write(self))?;
        }
        Ok(())
    }

    fn send_chunks(&mut self, is_split: bool) -> io::Result<()> {
        let chunks = self.take(is_split);
        (self.send)(chunks)
    }

    fn take(&mut self, is_split: bool) -> Chunks {
        (self.bytes, self.is_split) = (0, is_split);
        let mut chunks = Vec::from_iter(self.buffers.iter_mut().map(std::mem::take));
        for (to, chunk) in chunks.iter_mut().enumerate().filter(|(_, it)| !it.is_empty()) {
            let is_partial = [u8::from(is_split && to == self.to)];
            *chunk = [&self.head[..], &self.counts[to].to_le_bytes(), &is_partial, chunk].concat();
            self.counts[to] += 1;
        }
        chunks
    }
}

impl Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes == 2 * BATCH_BYTES && !bytes.is_empty() {
            self.send_chunks(true)?;
        }
        let length = bytes.len().min(2 * BATCH_BYTES - self.bytes);
        self.buffers[self.to].extend(&bytes[..length]);
        self.bytes += length;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
