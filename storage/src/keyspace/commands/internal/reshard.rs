//! The internal commands of online resharding, from feature level 8: `reshard.step` changes the
//! [`Record`], and `reshard.load` stores a chunk of a source's changes in a target.
//!
//! ```text
//! chunk  = attempt u64 | source u16 | number u64 | ends within a change u8 | bytes of changes
//! change = item                           as in a snapshot
//!        | 251 u8 | preamble              the source's state; the first change of each round
//!        | 252 u8 | length u32 | records  new idempotency records
//!        | 253 u8 | length u32 | key      a removed key
//!        | 254 u8                         the paused source has sent everything
//! ```

use std::io;
use std::sync::Arc;

use crate::cluster::reshard::{ENDED, Phase, Record, Step};
use crate::cluster::timeline::REVISION_MAX;
use crate::keyspace::db::database::Database;
use crate::keyspace::db::idempotency::IdempotencyTable;
use crate::keyspace::db::imports::STAGING_PREFIX;
use crate::keyspace::db::item::Written;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::snapshot::{Preamble, read_item};
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::encoding::{invalid, read_array, read_bytes, read_u64};
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;
use crate::types::Index;

pub(crate) const STEP: Spec =
    Spec::write(434, "reshard.step", 2, step).with(&[F::INTERNAL]).gated(|_| FeatureLevel::V8);
/// Even a small chunk can complete a large value, so a worker thread applies each.
pub(crate) const LOAD: Spec = Spec::write(435, "reshard.load", 2, load)
    .with(&[F::INTERNAL])
    .work(|_, _| usize::MAX)
    .gated(|_| FeatureLevel::V8);

pub(crate) const STATE: u8 = 251;
pub(crate) const IDEMPOTENCY: u8 = 252;
pub(crate) const REMOVED: u8 = 253;
pub(crate) const COMPLETE: u8 = 254;
const DB: DbIndex = DbIndex::ZERO;
/// A paused source still logs the expiry of keys, and its watches can see those revisions.
const REVISION_GAP: u64 = 1 << 20;

fn step(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let step: Step = serde_json::from_slice(args.at(0)).map_err(|_| SYNTAX)?;
    let database = writer.database.change().ok_or(Reply::Null)?;
    let stored = database.cluster().reshard.as_deref();
    let next = step.apply(stored).map_err(Reply::error)?;
    let was_target = stored.is_some_and(|it| it.phase.is_loading());
    let is_empty = database.tables().keys() == 0 && database.cluster().has_no_definitions();
    match (was_target, next.phase) {
        (false, Phase::Loading) if !is_empty => {
            return Err(Reply::error("the target is not empty"));
        }
        (true, Phase::Aborted) => {
            database.clear();
            let state = database.cluster_mut();
            (state.scripts, state.idempotency) = Default::default();
        }
        // A watch must not resume here from a revision of a source.
        (true, Phase::Active) => database.recorder.feed.restart(),
        _ => {}
    }
    database.cluster_mut().reshard = Some(next.into());
    Ok(Reply::Ok)
}

fn load(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let database = writer.database.change().ok_or(Reply::Null)?;
    load_chunk(database, &mut writer.now, writer.log_index, args.at(0))
        .map_err(|it| Reply::error(it.to_string()))?;
    let (tables, limit) = (database.tables(), database.cluster().maxmemory());
    if (1..tables.used_memory() - tables.cache_bytes()).contains(&limit) {
        return Err(Reply::error(format!("the target is too small: maxmemory is {limit} bytes")));
    }
    Ok(Reply::Ok)
}

fn load_chunk(
    database: &mut Database,
    now: &mut u64,
    log_index: Index,
    mut input: &[u8],
) -> io::Result<()> {
    let (id, source) = (read_u64(&mut input)?, u16::from_le_bytes(read_array(&mut input)?));
    let (number, is_partial) = (read_u64(&mut input)?, read_array(&mut input)? == [1]);
    let is_open = |it: &&Record| it.id == id && it.phase.is_loading();
    let stored = database.cluster().reshard.as_deref().filter(is_open);
    let mut record = stored.ok_or_else(|| invalid(ENDED))?.clone();
    let progress = record.progress.entry(source).or_default();
    if number != progress.received {
        return if number < progress.received {
            Ok(())
        } else {
            Err(invalid("a chunk is missing"))
        };
    }
    progress.received += 1;
    // A value may exceed a log entry. Its chunks wait under these keys until the last one arrives.
    let staging = |number| format!("{STAGING_PREFIX}{id}:{source}:{number}").into_bytes();
    if is_partial {
        let chunk = Written { value: input.into(), version: 0, deadline: None };
        database.put(DB, &staging(number), chunk);
    } else {
        let mut bytes = Vec::new();
        for staged in std::mem::replace(&mut progress.decoded, number + 1)..number {
            let item = database.remove(DB, &staging(staged));
            let chunk = item.as_ref().and_then(|item| item.value().as_str().ok());
            bytes.extend(chunk.ok_or_else(|| invalid("a chunk is missing"))?.as_bytes());
        }
        bytes.extend(input);
        progress.is_complete = apply_changes(database, now, log_index, source, &mut &bytes[..])?;
    }
    if record.progress.values().filter(|it| it.is_complete).count() == record.others.len() {
        record.phase = Phase::Loaded;
    }
    database.cluster_mut().reshard = Some(record.into());
    Ok(())
}

/// Returns whether these were the source's last changes.
fn apply_changes(
    database: &mut Database,
    now: &mut u64,
    log_index: Index,
    source: u16,
    input: &mut &[u8],
) -> io::Result<bool> {
    while let Some(&tag) = input.split_off_first() {
        match tag {
            COMPLETE => return Ok(true),
            REMOVED => drop(database.remove(DB, &read_bytes(input, usize::MAX)?)),
            STATE => {
                let state = Preamble::read_from(input)?;
                // A key that has expired in the source must not return.
                *now = state.time_ms.max(*now);
                adopt(database, log_index, source == 0, &state)?;
            }
            IDEMPOTENCY => {
                let records = IdempotencyTable::decode(&mut &read_bytes(input, usize::MAX)?[..])?;
                let bounds = database.cluster().idempotency_bounds();
                Arc::make_mut(&mut database.cluster_mut().idempotency).merge(&records, bounds);
            }
            _ => {
                let (key, value, version, deadline) = read_item(tag, input)?;
                database.put(DB, &key, Written { value: value.as_value(), version, deadline });
            }
        }
    }
    Ok(false)
}

/// Takes over a source's state. As in a restore, the users and settings are the first source's.
fn adopt(
    database: &mut Database,
    log_index: Index,
    is_first: bool,
    source: &Preamble,
) -> io::Result<()> {
    let (own, theirs) = (database.cluster_mut(), &source.cluster);
    // The log of a restored target is high already. Adding a high offset to it would put the
    // versions above the clock index, at which a later restore of an older backup starts.
    let reached = if own.level.raises_versions() { log_index } else { 0 };
    let offset = (source.applied + REVISION_GAP).saturating_sub(reached);
    own.version_offset = own.version_offset.max(offset).min(REVISION_MAX);
    own.scripts.merge(&theirs.scripts).map_err(invalid)?;
    if is_first {
        if theirs.users.revision() > 0 {
            own.users = own.users.with_accounts_of(&theirs.users).into();
        }
        let fits =
            |limit: &u64| own.default_maxmemory == 0 || (1..=own.default_maxmemory).contains(limit);
        own.configured_maxmemory =
            own.configured_maxmemory.or(theirs.configured_maxmemory.filter(fits));
        if let Some(limits) = &theirs.limits {
            Arc::make_mut(own.limits.get_or_insert_default()).merge(limits);
        }
        own.notified_events = theirs.notified_events;
        own.subkey_channels = theirs.subkey_channels;
        let settings = own.stored_settings().with_values_of(theirs.stored_settings());
        database.set_settings(settings);
    }
    Ok(())
}
