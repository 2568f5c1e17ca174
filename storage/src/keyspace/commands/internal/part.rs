//! `rdb.part key header payload`: stores one [part](crate::keyspace::rdb::part) of an imported
//! value.
//!
//! The first part replaces the key. A later part adds to it, and creates it if it is missing. The
//! last part sets the deadline, so a key cannot expire while it is incomplete. A later part of a
//! JSON document fails if a client has changed its place. A missing cache key stays missing.
//!
//! `import.restore` takes the same arguments, and is for keys that clients are using. It keeps an
//! existing key unless the step replaces, and from feature level 11 on any key that was written
//! since the import began. It collects the parts of a value under the import's staging key, so that
//! clients neither see nor change an incomplete value.
//!
//! `import.merge` is like `import.restore`, but replaces an existing collection with the
//! [union](crate::keyspace::rdb::part::union) of both values. The key keeps its current deadline.

use super::import;
use crate::keyspace::commands::events;
use crate::keyspace::db::imports::HOLD_MS;
use crate::keyspace::db::item::Item;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::scratch;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::rdb::part::element::Type;
use crate::keyspace::rdb::part::fragment::Fragment;
use crate::keyspace::rdb::part::merge::{Merge, build};
use crate::keyspace::rdb::part::union::{MergeOutcome, union};
use crate::keyspace::rdb::part::validate::{self, PartError};
use crate::keyspace::rdb::part::{Header, KEY_BYTES_MAX};
use crate::keyspace::spec::args::{Args, at};
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::permission::Needs;
use crate::keyspace::spec::work::BYTES_PER_ELEMENT;
use crate::keyspace::values::collection::Collection;
use crate::keyspace::values::hash::Hash;
use crate::keyspace::values::json::document::Document;
use crate::keyspace::values::json::error::JsonError;
use crate::keyspace::values::json::limits::DOCUMENT_BYTES_MAX;
use crate::keyspace::values::list::List;
use crate::keyspace::values::set::Set;
use crate::keyspace::values::stream::Stream;
use crate::keyspace::values::value::Value;
use crate::keyspace::values::zset::Zset;

pub(crate) const SPECS: &[Spec] = &[
    takes_part(Spec::write(import::PART, "rdb.part", 4, store)).gated(|_| FeatureLevel::V4),
    takes_part(Spec::write(import::RESTORE, "import.restore", 4, restore))
        .gated(|_| FeatureLevel::V6),
    takes_part(Spec::write(import::MERGE, "import.merge", 4, restore_or_merge))
        .work(merge_work)
        .gated(|_| FeatureLevel::V11),
];

const fn takes_part(spec: Spec) -> Spec {
    spec.with(&[F::INTERNAL, F::DENYOOM])
        .keys_at(1, 1, 1)
        .key_flags(&["OW update"])
        .needs(Needs::Command("restore"))
        .work(work)
}

/// This many payload bytes of a collection count as one element of work.
const COLLECTION_BYTES_PER_ELEMENT: usize = 16;

fn work(args: &[&[u8]], _: usize) -> usize {
    let is_string = Header::parse(at(args, 1)).is_some_and(|it| it.value_type == Type::String);
    at(args, 2).len() / if is_string { BYTES_PER_ELEMENT } else { COLLECTION_BYTES_PER_ELEMENT }
}

/// The last of several parts may visit all earlier ones, whose number is unknown here.
fn merge_work(args: &[&[u8]], elements: usize) -> usize {
    match Header::parse(at(args, 1)) {
        Some(header) if header.is_last && !header.is_first => usize::MAX,
        _ => work(args, elements).saturating_add(elements),
    }
}

/// Checks the arguments, and returns the header.
fn validated(writer: &Writer<'_>, args: &Args<'_>) -> Result<Header, Reply> {
    let (key, payload) = (args.at(0), args.at(2));
    let has_documents = writer.database.cluster().level.has_json();
    let header = Header::parse(args.at(1))
        .filter(|header| has_documents || header.value_type != Type::Document)
        .ok_or_else(|| refuse(PartError::Damaged("the header is malformed")))?;
    validate::size("a key", key.len(), KEY_BYTES_MAX).map_err(refuse)?;
    if header.value_type == Type::Document {
        // Its payload is checked as it is parsed.
        return Ok(header);
    }
    let budget = writer.database.cluster().working_memory();
    scratch::check(validate::working_memory(header.value_type, payload), budget)?;
    validate::payload(header.value_type, payload, writer.value_bytes_max).map_err(refuse)?;
    validate::level(header.value_type, payload, writer.database.cluster().level).map_err(refuse)?;
    Ok(header)
}

fn store(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, header) = (args.at(0), validated(writer, args)?);
    let is_cache = writer.store().cache.as_ref().is_some_and(|cache| cache.covers(key));
    // The earlier parts may have been evicted, and the rest must not pass for the whole value.
    if is_cache && !header.is_first && writer.get(key).is_none() {
        return Ok(Reply::Ok);
    }
    write(writer, key, header, args.at(2))
}

fn restore(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, header, payload) = (args.at(0), validated(writer, args)?, args.at(2));
    let id = writer.import.id.ok_or(SYNTAX)?;
    if header.is_first && header.is_last {
        return if keeps(writer, key) {
            Ok(Reply::Ok)
        } else {
            write(writer, key, header, payload)
        };
    }
    if let Some(item) = stage(writer, id, header, payload)?
        && !keeps(writer, key)
    {
        writer.put(key, item.value(), final_deadline(header));
        notify_complete(writer, key);
    }
    Ok(Reply::Ok)
}

/// Adds one of several parts to the staging key. After the last, it removes and returns that key.
fn stage(
    writer: &mut Writer<'_>,
    id: u64,
    header: Header,
    payload: &[u8],
) -> Result<Option<Item>, Reply> {
    let staging = &import::staging_key(writer, id);
    if !header.is_first && writer.get(staging).is_none() {
        return Err(Reply::error("ERR its earlier parts have expired, or a client deleted them"));
    }
    write(writer, staging, Header { is_last: false, ..header }, payload)?;
    if header.is_last {
        return Ok(events::delete(writer, staging));
    }
    // The deadline frees the memory if the importer is killed.
    writer.set_deadline(staging, Some(Deadline::relative(writer.now.saturating_add(HOLD_MS))));
    Ok(None)
}

fn restore_or_merge(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (key, payload) = (args.at(0), args.at(2));
    let is_last = Header::parse(args.at(1)).is_some_and(|header| header.is_last);
    if !is_last || writer.get(key).is_none() {
        let reply = restore(writer, args)?;
        return Ok(if is_last { MergeOutcome::Written.encode() } else { reply });
    }
    let (header, now) = (validated(writer, args)?, writer.expiry_time);
    let id = writer.import.id.ok_or(SYNTAX)?;
    let saved = match header.is_first {
        true if header.value_type.is_mergeable() => build(header.value_type, payload, now),
        true => None,
        false => stage(writer, id, header, payload)?.as_ref().and_then(collection_of).cloned(),
    };
    let saved = saved.filter(|_| header.deadline.is_none_or(|deadline| deadline > now));
    let Some((saved, current)) = saved.zip(writer.get(key).and_then(collection_of)) else {
        return Ok(MergeOutcome::Kept.encode());
    };
    let outcome = match union(saved, current, now, writer.database.cluster().working_memory()) {
        Ok(merged) => {
            writer.put_keeping_deadline(key, Value::Collection(&merged));
            notify_complete(writer, key);
            MergeOutcome::Merged
        }
        Err(outcome) => outcome,
    };
    Ok(outcome.encode())
}

fn collection_of(item: &Item) -> Option<&Collection> {
    if let Value::Collection(collection) = item.value() { Some(collection) } else { None }
}

/// Returns whether an existing key stays, and counts it in the import's record.
fn keeps(writer: &mut Writer<'_>, key: &[u8]) -> bool {
    let guards = writer.database.cluster().level.guards_client_writes();
    let record = import::own_record(writer).filter(|_| guards);
    let is_kept = writer.get(key).is_some_and(|item| {
        !writer.import.replaces || record.is_some_and(|record| item.version() >= record.start)
    });
    if is_kept && let Some(record) = import::own_record_mut(writer) {
        record.kept = record.kept.saturating_add(1);
    }
    is_kept
}

fn final_deadline(header: Header) -> Option<Deadline> {
    header.deadline.filter(|_| header.is_last).map(|ms| Deadline::new(ms, true))
}

fn write(
    writer: &mut Writer<'_>,
    key: &[u8],
    header: Header,
    payload: &[u8],
) -> Result<Reply, Reply> {
    let deadline = final_deadline(header);
    if deadline.is_some_and(|deadline| deadline.ms() <= writer.expiry_time) {
        events::delete(writer, key);
        return Ok(Reply::Ok);
    }
    match header.value_type {
        Type::List if !header.is_first => merge::<List>(writer, key, payload)?,
        Type::Set if !header.is_first => merge::<Set>(writer, key, payload)?,
        Type::Zset if !header.is_first => merge::<Zset>(writer, key, payload)?,
        Type::Hash if !header.is_first => merge::<Hash>(writer, key, payload)?,
        Type::Stream if !header.is_first => merge::<Stream>(writer, key, payload)?,
        Type::Document => write_fragment(writer, key, header, payload)?,
        value_type => match build(value_type, payload, writer.expiry_time) {
            None => writer.put_argument(key, payload, deadline),
            Some(empty) if empty.content().should_delete() => drop(events::delete(writer, key)),
            Some(collection) => writer.put(key, Value::Collection(&collection), deadline),
        },
    }
    if header.is_last && !header.is_first {
        writer.set_deadline(key, deadline);
    }
    if header.is_last {
        notify_complete(writer, key);
    }
    Ok(Reply::Ok)
}

fn notify_complete(writer: &mut Writer<'_>, key: &[u8]) {
    if writer.notifies(EventClasses::GENERIC) && writer.get(key).is_some() {
        writer.notify(EventClasses::GENERIC, "restore", key);
    }
}

fn merge<T: Merge>(writer: &mut Writer<'_>, key: &[u8], payload: &[u8]) -> Result<(), Reply> {
    if writer.kind::<T>(key)?.is_some_and(|collection| !collection.accepts(payload)) {
        return Err(Reply::error("ERR the stream has newer entries than the imported ones"));
    }
    let expiry_time = writer.expiry_time;
    writer.edit(key, |collection: &mut T| (collection.merge(payload, expiry_time), true))
}

/// Begins a document, or continues one that is as the earlier fragments have left it.
fn write_fragment(
    writer: &mut Writer<'_>,
    key: &[u8],
    header: Header,
    payload: &[u8],
) -> Result<(), Reply> {
    let footprint_max = writer.database.cluster().working_memory().min(DOCUMENT_BYTES_MAX);
    let damaged = |reason| refuse(PartError::Damaged(reason));
    let fragment = Fragment::parse(payload, footprint_max).map_err(damaged)?;
    if header.is_first {
        let document = Collection::Document(fragment.into_document().map_err(damaged)?);
        writer.put(key, Value::Collection(&document), final_deadline(header));
        return Ok(());
    }
    let root = writer.kind::<Document>(key)?.map(Document::root);
    let Some((root, location)) = root.and_then(|root| Some((root, fragment.locate(root)?))) else {
        return Err(Reply::error("ERR a client has changed the incomplete JSON document"));
    };
    if root.footprint() + fragment.footprint() > DOCUMENT_BYTES_MAX {
        return Err(JsonError::TooLarge(DOCUMENT_BYTES_MAX).into());
    }
    writer.edit(key, |document: &mut Document| {
        (document.edit(|root| fragment.append(root, &location)), true)
    })
}

fn refuse(error: PartError) -> Reply {
    Reply::error(format!("ERR invalid part of an imported value: {error}"))
}
