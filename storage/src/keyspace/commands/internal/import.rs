//! The internal commands of `raftkv import`, and the rules for other writes during an import.
//!
//! A step is one atomic log entry: `import.step`, then the source's data or commands. The guard is
//! a compare-and-set on the import's [`Record`], so a repeated step changes nothing.
//!
//! A key is *old* if it was there before the import, or is one of the few *foreign* keys that
//! others have written since. A step never builds on an old key. It deletes the key first, or fails
//! without `--replace`. Any other write by others makes the database *shared*, and then no step
//! may flush it. From feature level 6 on, a step that undoes the import still deletes the keys that
//! it had written by then. [`import_conflicts`] protects the keys that clients have written.

use super::cache;
use super::{import_conflicts, import_queries};
use crate::keyspace::commands::events;
use crate::keyspace::db::imports::{
    DbSet, FOREIGN_KEYS_MAX, POSITION_BYTES_MAX, Record, STAGING_PREFIX, Scope, TEXT_BYTES_MAX,
};
use crate::keyspace::db::key_id::KeyId;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::tables::Tables;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::hash_slot::slot_of;
use crate::keyspace::primitives::number::parse_u64;
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;

pub(crate) const PART: u16 = 140;
pub(crate) const STATE: u16 = 141;
pub(crate) const STEP: u16 = 142;
pub(crate) const FLUSH: u16 = 143;
pub(crate) const CLAIM: u16 = 144;
pub(crate) const END: u16 = 145;
pub(crate) const RESTORE: u16 = 151;
pub(crate) const MERGE: u16 = 154;

/// The step starts a new record.
pub(crate) const BEGINS: u64 = 1;
/// Nothing expires for the step's commands, and active expiry goes on hold.
pub(crate) const HOLDS_EXPIRY: u64 = 2;
/// The step may overwrite old keys.
pub(crate) const REPLACES: u64 = 4;
/// The step may follow a failure, in order to remove the import's keys.
pub(crate) const UNDOES: u64 = 8;
/// The importer stops. Below feature level 11, the record then forgets the earlier client writes.
pub(crate) const PAUSES: u64 = 16;
/// The step copies keys again that the import has copied before.
pub(crate) const REPAIRS: u64 = 32;
/// From feature level 11 on, the step [closes](Record::is_closed) the record.
pub(crate) const CLOSES: u64 = 64;

pub(crate) const SPECS: &[Spec] = &[
    Spec::read(STATE, "import.state", -2, state).with(&[F::INTERNAL]),
    internal(Spec::write(STEP, "import.step", 6, step)).guards_entry(),
    internal(Spec::write(FLUSH, "import.flush", 1, flush)).work(|_, _| usize::MAX),
    internal(Spec::write(CLAIM, "import.claim", 2, |_, _| Ok(Reply::Ok))).keys_at(1, 1, 1),
    internal(Spec::write(END, "import.end", 3, end)),
];

const fn internal(spec: Spec) -> Spec {
    spec.with(&[F::INTERNAL]).gated(|_| FeatureLevel::V4)
}

fn number(args: &Args<'_>, at: usize) -> Result<u64, Reply> {
    parse_u64(args.at(at)).ok_or(SYNTAX)
}

fn occupied(tables: &Tables) -> DbSet {
    tables.iter().filter(|(_, table)| table.store.len() > 0).map(|(db, _)| db).collect()
}

/// Returns the record. An empty database has no keys of others, whatever it once had.
fn current(reader: &Reader<'_>, id: u64) -> Option<Record> {
    let mut record = reader.cluster.imports.get(id)?.clone();
    record.restrict_to(occupied(reader.tables));
    Some(record)
}

/// `import.state id`: the databases that have keys, and the record if there is one.
fn state(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    if import_queries::is_query(args.from(0)) {
        return import_queries::answer(reader, args.from(0));
    }
    let mut bytes = occupied(reader.tables).0.to_le_bytes().to_vec();
    if let Some(record) = current(reader, number(args, 0)?) {
        // Older importers cannot decode these fields, and no importer needs them.
        let contested_dbs = DbSet::default();
        Record { unshared_until: 0, contested_dbs, part_version: 0, ..record }.encode(&mut bytes);
    }
    Ok(Reply::Bulk(bytes.into()))
}

/// `import.step id expected next flags position`. The reply is null if the last token differs from
/// `expected`, which is zero for no record, or if the import has failed.
fn step(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (id, expected, token) = (number(args, 0)?, number(args, 1)?, number(args, 2)?);
    let (flags, position) = (number(args, 3)?, args.at(4));
    let level = writer.database.cluster().level;
    let bytes_max = if level.keeps_long_positions() { POSITION_BYTES_MAX } else { TEXT_BYTES_MAX };
    if token == 0 || token == expected || position.len() > bytes_max {
        return Err(SYNTAX);
    }
    let mut record = match current(&writer.reader(), id) {
        found if found.as_ref().map_or(0, |record| record.token) != expected => {
            return Ok(Reply::Null);
        }
        _ if flags & BEGINS != 0 => {
            let old_dbs = occupied(writer.database.tables());
            // An old hash has this entry's version if one of its fields has just expired.
            Record { start: writer.index + 1, old_dbs, ..Record::default() }
        }
        Some(record) if record.is_closed => return Ok(Reply::Null),
        Some(record) if record.failure.is_none() || flags & UNDOES != 0 => record,
        _ => return Ok(Reply::Null),
    };
    (record.token, record.position, record.stepped_ms) = (token, position.to_vec(), writer.now);
    record.holds_expiry = flags & HOLDS_EXPIRY != 0;
    record.replays |= record.holds_expiry;
    record.has_client_writes &= flags & PAUSES == 0 || level.guards_client_writes();
    record.is_closed = flags & CLOSES != 0 && level.closes_imports();
    if record.holds_expiry {
        writer.expiry_time = 0;
    }
    let tracks_writes = level.tracks_writes_beside_imports();
    if tracks_writes && record.shared_dbs.is_empty() && record.failure.is_none() {
        record.unshared_until = writer.index;
    }
    let database = writer.database.change().ok_or(Reply::Null)?;
    database.cluster_mut().imports.insert(id, record);
    if flags & (PAUSES | CLOSES) != 0 {
        database.audit_trail().has_stopped_import = true;
    }
    if tracks_writes && flags & BEGINS != 0 {
        discard_staged(writer, id);
    }
    let (replaces, undoes) = (flags & REPLACES != 0, tracks_writes && flags & UNDOES != 0);
    let repairs = flags & REPAIRS != 0;
    writer.import = Scope { id: Some(id), replaces, undoes, repairs, ..Scope::default() };
    Ok(Reply::Ok)
}

/// Returns the key under which an import collects the parts of a value until it is complete. In a
/// shard, a suffix puts it into one of the shard's own slots.
pub(super) fn staging_key(writer: &Writer<'_>, id: u64) -> Vec<u8> {
    let key = format!("{STAGING_PREFIX}{id:016x}");
    let tag = writer.database.cluster().shard.and_then(|record| {
        let mut tags = (0..u16::MAX).map(|number| format!("{{{number}}}"));
        tags.find(|tag| record.shard.slots().contains(&slot_of(tag.as_bytes())))
    });
    [key, tag.unwrap_or_default()].concat().into_bytes()
}

/// Deletes the incomplete value that `import.restore` may have left in any database.
fn discard_staged(writer: &mut Writer<'_>, id: u64) {
    let key = staging_key(writer, id);
    for db in DbIndex::all() {
        if writer.database.tables().get(db).store.get(&key).is_some() {
            writer.in_db(db, |writer| events::delete(writer, &key));
        }
    }
}

/// `import.end id token`: forgets a finished import.
fn end(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (id, token) = (number(args, 0)?, number(args, 1)?);
    let database = writer.database.change().ok_or(Reply::Null)?;
    if database.cluster().imports.get(id).is_some_and(|record| record.token == token) {
        database.cluster_mut().imports.remove(id);
        database.audit_trail().has_stopped_import = true;
    }
    Ok(Reply::Ok)
}

pub(super) fn own_record<'a>(writer: &'a Writer<'_>) -> Option<&'a Record> {
    writer.database.cluster().imports.get(writer.import.id?)
}

pub(super) fn own_record_mut<'a>(writer: &'a mut Writer<'_>) -> Option<&'a mut Record> {
    let id = writer.import.id?;
    writer.database.change()?.cluster_mut().imports.get_mut(id)
}

/// `import.flush`: deletes the import's own keys from the selected database.
fn flush(writer: &mut Writer<'_>, _: &Args<'_>) -> Result<Reply, Reply> {
    let (record, db) = (own_record(writer).ok_or(SYNTAX)?.clone(), writer.db);
    let is_shared = record.shared_dbs.contains(db);
    if is_shared && !writer.import.undoes {
        return Err(Reply::error(format!(
            "ERR the source flushes database {db}, which others have written to during the import"
        )));
    }
    // A key whose TTL a client has renewed still has the version that the import gave it.
    if is_shared && record.contested_dbs.contains(db) && !writer.import.replaces {
        return Err(import_conflicts::refuse(writer));
    }
    if is_shared || record.old_dbs.contains(db) {
        let (store, last) = (writer.store().clone(), record.unshared_until);
        let certain = store.iter().filter(|item| !is_shared || item.version() <= last);
        for item in certain.filter(|item| record.owns(db, item)) {
            writer.remove(item.key());
        }
    } else if writer.store().len() > 0 {
        // A flush on the source drops the search indexes, but undoing an import must keep them.
        let cluster = writer.database.cluster();
        let keeps_indexes = writer.import.undoes && cluster.level.keeps_indexes_in_imports();
        let kept: Vec<_> = cluster.indexes.of(db).filter(|_| keeps_indexes).cloned().collect();
        let database = writer.database.change().ok_or(Reply::Null)?;
        database.clear_one(db);
        kept.into_iter().for_each(|listing| database.define_index(db, listing));
    }
    Ok(Reply::Ok)
}

/// Precedes a flush or a swap of these databases. One by a client invalidates every import's
/// position. One by an import must not affect the keys of others.
pub(crate) fn check_whole_databases(
    writer: &mut Writer<'_>,
    dbs: impl Iterator<Item = DbIndex>,
) -> Result<(), Reply> {
    let (dbs, id): (DbSet, _) = (dbs.collect(), writer.import.id);
    if let Some(record) = own_record(writer)
        && let foreign = DbSet(dbs.0 & (record.old_dbs.0 | record.shared_dbs.0))
        && let Some(db) = DbIndex::all().find(|db| foreign.contains(*db))
    {
        return Err(Reply::error(format!(
            "ERR database {db} has keys that are not from the source"
        )));
    }
    if !writer.database.cluster().imports.is_empty()
        && let Some(database) = writer.database.change()
    {
        let level = database.cluster().level;
        for record in database.cluster_mut().imports.others_mut(id) {
            if id.is_none() {
                record.fail("a client has flushed or swapped a database");
                if level.guards_client_writes() {
                    record.contested_dbs.0 |= dbs.0;
                }
                if level.tracks_writes_beside_imports() {
                    // A swap moves the keys of others, and undoing the import must spare them.
                    record.shared_dbs.0 |= dbs.0;
                    if !record.foreign_keys.is_empty() {
                        record.unshared_until = 0;
                    }
                }
            } else {
                record.old_dbs.0 |= dbs.0;
                record.shared_dbs.0 |= dbs.0;
            }
        }
    }
    Ok(())
}

/// Runs the handler of a write, and tells the unfinished imports what it has changed.
#[inline]
pub(crate) fn observe(
    writer: &mut Writer<'_>,
    spec: &Spec,
    args: &Args<'_>,
    handler: fn(&mut Writer<'_>, &Args<'_>) -> Result<Reply, Reply>,
) -> Result<Reply, Reply> {
    let imports = &writer.database.cluster().imports;
    // Like expiry, eviction does not count as a client's write.
    if imports.is_empty() || cache::IDS.contains(&spec.id) {
        return handler(writer, args);
    }
    // The record of a finished import stays for days. It must not slow every write.
    let (db, level) = (writer.db, writer.database.cluster().level);
    let is_settled = level.tracks_writes_beside_imports()
        && imports
            .others(writer.import.id)
            .all(|record| !record.holds_expiry && record.shared_dbs.contains(db));
    if is_settled
        && writer.import.id.is_none()
        && imports.others(None).all(|record| {
            record.has_client_writes
                && (record.contested_dbs.contains(db) || !level.guards_client_writes())
        })
    {
        return run_settled(writer, args, handler);
    }
    let is_foreign = imports.others(writer.import.id).next().is_some();
    let write = is_foreign.then(|| ForeignWrite::begin(writer, spec, args, is_settled));
    let result = claim_keys(writer, spec, args).and_then(|()| handler(writer, args));
    if let Some(write) = write {
        write.end(writer);
    }
    result
}

/// Runs a client's write in a database that every import already counts as written by clients.
fn run_settled(
    writer: &mut Writer<'_>,
    args: &Args<'_>,
    handler: fn(&mut Writer<'_>, &Args<'_>) -> Result<Reply, Reply>,
) -> Result<Reply, Reply> {
    let selected = DbSet::from_iter([writer.db]);
    writer.import.visited = selected;
    let (result, visited) = (handler(writer, args), writer.import.visited);
    if visited != selected
        && let Some(database) = writer.database.change()
    {
        let guards = database.cluster().level.guards_client_writes();
        let records = database.cluster_mut().imports.others_mut(None);
        records.for_each(|record| record.note_client_write(visited, guards));
    }
    result
}

/// A write, from the view of the imports that do not make it.
struct ForeignWrite<'a> {
    /// The import that makes the write, or `None` for a client.
    by: Option<u64>,
    /// Empty if the command names too many to track.
    keys: Vec<&'a [u8]>,
    /// For each of the other imports, whether it has written one of the keys.
    is_owner: Vec<bool>,
    fingerprint: (u64, u64),
}

impl<'a> ForeignWrite<'a> {
    fn begin(writer: &mut Writer<'_>, spec: &Spec, args: &Args<'a>, is_settled: bool) -> Self {
        writer.import.visited = DbSet::from_iter([writer.db]);
        let tracked = if is_settled { 0 } else { FOREIGN_KEYS_MAX + 1 };
        let keys = spec.keys(args.from(0)).take(tracked);
        let mut keys: Vec<&[u8]> = keys.map(|place| args.at(place)).collect();
        if keys.len() > FOREIGN_KEYS_MAX {
            keys.clear();
        }
        let items = || keys.iter().filter_map(|key| writer.store().get(key));
        let others = writer.database.cluster().imports.others(writer.import.id);
        let is_owner = others.map(|it| items().any(|item| it.owns(writer.db, item))).collect();
        Self { by: writer.import.id, keys, is_owner, fingerprint: Self::fingerprint(writer) }
    }

    /// The count of changes omits consumer groups and expired hash fields. Memory use has both.
    /// That of search indexes is left out, because their builds change no key.
    fn fingerprint(writer: &Writer<'_>) -> (u64, u64) {
        let stores = writer.database.tables().iter().map(|(_, table)| table.store.used_memory());
        (writer.database.changed(), stores.sum())
    }

    fn end(self, writer: &mut Writer<'_>) {
        if Self::fingerprint(writer) == self.fingerprint {
            return;
        }
        let (db, visited) = (writer.db, writer.import.visited);
        let is_trackable = !self.keys.is_empty() && visited == DbSet::from_iter([db]);
        let state = |key: &&[u8]| (KeyId::new(db, key), writer.store().get(key).is_some());
        let keys: Vec<_> = self.keys.iter().map(state).collect();
        let Some(database) = writer.database.change() else { return };
        let guards = database.cluster().level.guards_client_writes();
        let others = database.cluster_mut().imports.others_mut(self.by);
        for (record, is_owner) in others.zip(self.is_owner) {
            if is_owner || !is_trackable || !record.track(db, &keys) {
                match self.by {
                    None => record.note_client_write(visited, guards),
                    Some(_) => record.shared_dbs.0 |= visited.0,
                }
            }
        }
    }
}

/// Deletes the old keys that a command of an import names. `import.restore` and `import.merge`
/// decide for themselves.
fn claim_keys(writer: &mut Writer<'_>, spec: &Spec, args: &Args<'_>) -> Result<(), Reply> {
    let db = writer.db;
    if matches!(spec.id, RESTORE | MERGE) {
        return Ok(());
    }
    import_conflicts::check(writer, spec, args)?;
    if !own_record(writer).is_some_and(|it| it.old_dbs.contains(db)) {
        return Ok(());
    }
    for key in spec.keys(args.from(0)).map(|place| args.at(place)) {
        let record = own_record(writer).ok_or(SYNTAX)?;
        if let Some(item) = writer.store().get(key).filter(|item| !record.owns(db, item)) {
            if item.is_live(writer.now) && !writer.import.replaces {
                let advice = "' already exists in the cluster; --replace overwrites it";
                return Err(Reply::error_quoting("BUSYKEY the key '", key, advice));
            }
            events::delete(writer, key);
        }
        if let Some(record) = own_record_mut(writer).filter(|it| !it.foreign_keys.is_empty()) {
            record.foreign_keys.remove(&KeyId::new(db, key));
        }
    }
    Ok(())
}

/// Fails the import if `reply` is an error of one of its commands. Returns whether it is.
#[inline]
pub(crate) fn fails_on(
    writer: &mut Writer<'_>,
    spec: &Spec,
    args: &Args<'_>,
    reply: &Reply,
) -> bool {
    const KEY_BYTES_SHOWN: usize = 128;
    let (Some(_), Reply::Error(text)) = (writer.import.id, reply) else { return false };
    let key = spec.keys(args.from(0)).next().map(|place| args.at(place));
    let key = key.map(|key| key[..key.len().min(KEY_BYTES_SHOWN)].escape_ascii());
    let key = key.map(|key| format!(" of the key \"{key}\" in database {}", writer.db));
    let text = String::from_utf8_lossy(text);
    let reason = format!("{}{} failed: {text}", spec.name, key.unwrap_or_default());
    if let Some(record) = own_record_mut(writer) {
        record.fail(&reason);
    }
    true
}

/// Ends a step. Any later changes of the entry are made for blocked clients.
pub(crate) fn leave(writer: &mut Writer<'_>) {
    if writer.import.id.take().is_some() {
        writer.expiry_time = writer.now;
    }
}
