//! Refuses each command of an import that could overwrite or undo a client's write. It applies from
//! feature level 11 on, and also to a step that may replace old keys.
//!
//! An import's record lists a few keys that others have written. Once a client has changed an
//! imported key, or the list is full, the record only knows the database, which is then
//! *contested*. Versions cannot tell which keys a client has changed there, because neither a new
//! TTL nor a deletion leaves one. In a contested database an import may therefore only go on with
//! its first copy of each key.

use super::import::{PART, own_record, own_record_mut};
use crate::keyspace::db::imports::{DbSet, Record};
use crate::keyspace::db::key_id::KeyId;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::rdb::part::Header;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;

/// Checks the keys that a command of the current step names.
pub(super) fn check(writer: &mut Writer<'_>, spec: &Spec, args: &Args<'_>) -> Result<(), Reply> {
    let Some(record) = own_record(writer) else { return Ok(()) };
    if !writer.database.cluster().level.guards_client_writes() {
        return Ok(());
    }
    let is_copy = spec.id == PART && !writer.import.repairs;
    let part = is_copy.then(|| Header::parse(args.at(1))).flatten();
    let is_written = |place| may_be_written(writer, record, args.at(place), part);
    if (record.contested_dbs.contains(writer.db) || !record.foreign_keys.is_empty())
        && spec.keys(args.from(0)).any(is_written)
    {
        return Err(refuse(writer));
    }
    let index = writer.index;
    if part.is_some_and(|part| !part.is_last)
        && let Some(record) = own_record_mut(writer)
    {
        record.part_version = index;
    }
    Ok(())
}

/// Returns whether a client may have written a key since the import began. `part` is present if the
/// command belongs to the first copy of the key.
fn may_be_written(writer: &Writer<'_>, record: &Record, key: &[u8], part: Option<Header>) -> bool {
    let item = writer.store().get(key).filter(|item| item.is_live(writer.now));
    if item.is_some() && record.foreign_keys.contains(&KeyId::new(writer.db, key)) {
        return true;
    }
    record.contested_dbs.contains(writer.db)
        && match (part, item) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(part), Some(item)) if part.is_first => item.version() >= record.start,
            // Only the last part of a value sets its deadline.
            (Some(_), Some(item)) => {
                item.version() != record.part_version || item.deadline().is_some()
            }
        }
}

/// Returns the error for a conflict. It also marks the selected database as written by clients, so
/// that a later run does not delete the imported keys that those clients are using.
pub(super) fn refuse(writer: &mut Writer<'_>) -> Reply {
    let db = writer.db;
    if let Some(record) = own_record_mut(writer) {
        record.note_client_write(DbSet::from_iter([db]), true);
    }
    Reply::error(Record::CLIENT_CONFLICT)
}
