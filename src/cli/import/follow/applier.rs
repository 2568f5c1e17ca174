//! Applies the replication streams of all shards as one sequence of steps.
//!
//! Each step records the offset of every shard. Shards have no keys in common, so the order between
//! their writes does not matter. Whatever breaks that rule needs a new copy of all shards.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use anyhow::anyhow;
use raftkv_storage::keyspace::import::{self, StepKind};

use super::expiry::Writes;
use super::link::Link;
use super::position::Position;
use crate::import::aof::{self, LibraryChange, Operation, Reader, Unit};
use crate::import::cluster::Limits;
use crate::import::inventory::{NO_SEARCH, describe_index};
use crate::import::source::{Shard, Spool};
use crate::import::steps::Steps;
use crate::import::survey::{describe, name_of};
use crate::output::print_note;

/// How many commands of one shard are read before it is the next one's turn.
const UNITS_PER_SHARD: usize = 256;
/// The commands with which Redis and Valkey move slots.
const MIGRATION_COMMANDS: [&str; 4] = ["RESTORE-ASKING:", "TRIMSLOTS:", "SFLUSH:", "CLUSTER:"];
const NO_REPLAY: &str =
    "With --scan or --read-commands, the importer copies keys instead of replaying commands";
pub(super) const RESHARDED: &str = "the source moves slots between its shards";

/// Something in a stream that only a new copy can reproduce.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NeedsCopy(pub(super) &'static str);

struct Stream {
    reader: Reader<Spool>,
    shard: Shard,
    /// How many of the next units are applied already.
    repeated: u64,
}

pub(super) struct Applier<'a> {
    link: &'a Link,
    /// The position after the collected writes, and the one that the cluster has.
    pub(super) position: Position,
    committed: Option<Position>,
    /// `None` for a shard without a connection.
    streams: Vec<Option<Stream>>,
    writes: Writes,
    has_warned_of_aliases: bool,
}

impl Drop for Applier<'_> {
    fn drop(&mut self) {
        self.link.shared().feeds.clear();
    }
}

impl<'a> Applier<'a> {
    /// Records the position, from which the streams will continue.
    pub(super) fn start(
        link: &'a Link,
        position: Position,
        steps: &mut Steps,
    ) -> anyhow::Result<Self> {
        let streams = position.places.iter().map(|_| None).collect();
        let writes = Writes::default();
        let mut applier =
            Self { link, position, committed: None, streams, writes, has_warned_of_aliases: false };
        applier.commit(steps)?;
        // A resumed import takes the libraries that it finds for its own.
        steps.with_libraries(|_, _| Ok(()))?;
        let (Position { places, slot_map, extras, .. }, mut shared) =
            (&applier.position, link.shared());
        (shared.feeds, shared.slot_map) = (vec![None; places.len()], *slot_map);
        shared.has_stale_keys = extras.has_stale_keys;
        shared.tolerance.others_than = (!extras.has_stale_keys).then_some(steps.id);
        shared.tolerance.other_libraries = extras.has_other_libraries;
        link.is_copied.store(true, SeqCst);
        Ok(applier)
    }

    /// Returns the shards without a connection.
    pub(super) fn disconnected(&self) -> Vec<usize> {
        (0..self.streams.len()).filter(|at| self.streams[*at].is_none()).collect()
    }

    /// Continues a shard with a stream that begins at its offset.
    pub(super) fn attach(&mut self, at: usize, shard: Shard, spool: Spool, limits: Limits) {
        self.link.shared().feeds[at] = Some(spool.feed.clone());
        let place = &self.position.places[at];
        let reader = Reader::new(spool, place.offset, place.db, limits.aof())
            .for_shards(limits.shards)
            .for_version(shard.info.field("redis_version").map(str::as_bytes));
        self.streams[at] = Some(Stream { reader, shard, repeated: place.units });
    }

    /// Returns the offset that a shard has received, if it is connected.
    pub(super) fn received(&mut self, at: usize) -> Option<u64> {
        Some(self.streams[at].as_mut()?.reader.input().feed.received.load(SeqCst))
    }

    /// Reads some of what has arrived. Returns whether there is more, and commits if not.
    pub(super) fn poll(&mut self, steps: &mut Steps) -> anyhow::Result<bool> {
        let mut has_more = false;
        for at in 0..self.streams.len() {
            let Some(mut stream) = self.streams[at].take() else { continue };
            match self.read(at, &mut stream, steps)? {
                None => {
                    has_more |= stream.reader.input().wait(Duration::ZERO);
                    self.streams[at] = Some(stream);
                }
                Some(reason) => {
                    self.link.shared().feeds[at] = None;
                    print_note(format_args!("reconnecting to {}: {reason}", stream.shard.address));
                    // A new connection starts from the committed offset.
                    self.commit(steps)?;
                }
            }
        }
        if !has_more {
            self.commit(steps)?;
        }
        Ok(has_more)
    }

    /// Reads whole commands and transactions. Returns the reason if the connection has ended.
    fn read(
        &mut self,
        at: usize,
        stream: &mut Stream,
        steps: &mut Steps,
    ) -> anyhow::Result<Option<String>> {
        let (mut count, mut is_complete) = (0, true);
        while !is_complete || count < UNITS_PER_SHARD && stream.reader.input().wait(Duration::ZERO)
        {
            let unit = match stream.reader.next_unit() {
                Ok(Some(unit)) => unit,
                Ok(None) | Err(aof::Error::Truncated(_)) => {
                    return Ok(Some(stream.reader.input().end.take().unwrap_or_default()));
                }
                Err(error) => {
                    return Err(self.abandon(steps, anyhow!("the replication stream is {error}")));
                }
            };
            (count, is_complete) = (count + 1, unit.is_complete);
            if stream.repeated > 0 {
                stream.repeated -= 1;
                continue;
            }
            if self.position.slot_map.is_some() {
                self.check_shard(&unit, &stream.shard)?;
            }
            self.add(at, &unit, steps)?;
            let (place, reader) = (&mut self.position.places[at], &stream.reader);
            place.units += 1;
            if unit.is_complete {
                (place.offset, place.db, place.units) = (reader.offset(), reader.db(), 0);
            }
        }
        Ok(None)
    }

    /// Refuses a unit that affects keys of other shards.
    fn check_shard(&self, unit: &Unit, shard: &Shard) -> Result<(), NeedsCopy> {
        for operation in &unit.operations {
            match operation {
                Operation::Write { spec, .. }
                    if spec.name == import::flush().name && self.streams.len() > 1 =>
                {
                    return Err(NeedsCopy("a shard of the source was flushed"));
                }
                Operation::Write { spec, args, .. } => {
                    let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
                    if !spec.keys(&args).all(|at| shard.has_key(args[at])) {
                        return Err(NeedsCopy(RESHARDED));
                    }
                }
                Operation::Unsupported { reason, .. }
                    if MIGRATION_COMMANDS.iter().any(|name| reason.starts_with(name)) =>
                {
                    return Err(NeedsCopy(RESHARDED));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn add(&mut self, at: usize, unit: &Unit, steps: &mut Steps) -> anyhow::Result<()> {
        if steps.batches.is_full_for(unit.bytes) {
            self.commit(steps)?;
        }
        for operation in &unit.operations {
            if self.writes.add(operation) {
                self.link.client_writes.fetch_add(1, SeqCst);
            }
            match operation {
                Operation::Write { .. } => _ = self.link.commands.fetch_add(1, SeqCst),
                Operation::Library(change) => self.change_library(change, steps)?,
                Operation::SearchIndex if !unit.index_changes.is_empty() => {}
                Operation::SearchIndex => {
                    if !std::mem::replace(&mut self.has_warned_of_aliases, true) {
                        print_note("warning: search aliases and dictionaries are not imported");
                    }
                }
                Operation::Unsupported { db, key, reason } => {
                    let cause = anyhow!("{}: {reason}. {NO_REPLAY}", describe(db, key));
                    return Err(self.abandon(steps, cause));
                }
            }
        }
        for change in &unit.index_changes {
            if change.exists && steps.cluster.limits.shards.is_some() {
                let index = describe_index(change.db, &change.name);
                return Err(self.abandon(steps, anyhow!("{index}: {NO_SEARCH}")));
            }
            print_note(format_args!(
                "warning: the source has {} the {}, which is not imported; run {} on the cluster",
                if change.exists { "defined" } else { "dropped" },
                describe_index(change.db, &change.name),
                if change.exists { "FT.CREATE or FT.ALTER" } else { "FT.DROPINDEX" },
            ));
        }
        steps.batches.add(&unit.operations, |group| self.position.ahead(group, at).is_none());
        Ok(())
    }

    /// Libraries do not depend on keys, and repeating their changes in order is harmless. So they
    /// need not be part of a step.
    fn change_library(&self, change: &LibraryChange, steps: &mut Steps) -> anyhow::Result<()> {
        let result = steps.with_libraries(|libraries, cluster| match change {
            LibraryChange::Load(code) => libraries.set(cluster, &name_of(code)?, Some(&code[..])),
            LibraryChange::Delete(name) => libraries.set(cluster, name, None),
            LibraryChange::Flush if self.position.extras.has_other_libraries => {
                print_note(
                    "warning: skipping FUNCTION FLUSH: the cluster has libraries of its own",
                );
                Ok(())
            }
            LibraryChange::Flush => libraries.flush(cluster),
        });
        result.map_err(|error| self.abandon(steps, error))
    }

    /// Gives up a stream that cannot be applied, so that the next run takes a new snapshot.
    fn abandon(&self, steps: &mut Steps, cause: anyhow::Error) -> anyhow::Error {
        let position = self.position.extras.stopped();
        let applied = steps.send(StepKind::Continue, &position);
        let _ = applied.and_then(|()| steps.send(StepKind::Pause, &position));
        cause.context("stopped following; correct the source and run the command again")
    }

    /// Applies the collected writes, if the position has advanced.
    pub(super) fn commit(&mut self, steps: &mut Steps) -> anyhow::Result<()> {
        if self.committed.as_ref() == Some(&self.position) {
            Ok(())
        } else {
            self.send(steps, StepKind::Continue)
        }
    }

    /// Sends a step, even an empty one.
    pub(super) fn send(&mut self, steps: &mut Steps, kind: StepKind) -> anyhow::Result<()> {
        if std::mem::take(&mut self.writes).has_client_deletion(&mut steps.cluster)? {
            self.link.client_writes.fetch_add(1, SeqCst);
        }
        steps.history = self.position.history();
        steps.send_each(kind, |group| self.position.of_group(group).encode())?;
        for (feed, place) in self.link.shared().feeds.iter().zip(&self.position.places) {
            feed.iter().for_each(|feed| feed.committed.store(place.offset, SeqCst));
        }
        self.committed = Some(self.position.clone());
        Ok(())
    }
}
