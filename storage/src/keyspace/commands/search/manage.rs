//! The commands that create, change, build and drop indexes.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::documents::Finder;
use super::estimate::ELEMENTS_PER_TEST;
use crate::keyspace::commands::internal::import::check_whole_databases;
use crate::keyspace::db::audit::Audited;
use crate::keyspace::db::indexes;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::catalog::{Catalog, Listing};
use crate::keyspace::search::definition::{Definition, NAME_BYTES_MAX};
use crate::keyspace::search::query::Node;
use crate::keyspace::search::stem::Analyser;
use crate::keyspace::search::words::{Words, check_limit, unknown_argument, unsupported};
use crate::keyspace::spec::args::{Args, at, from};
use crate::keyspace::spec::permission::Prefixes;

/// `ft.build elements`: one step of the build of an index. Only the leader proposes it.
pub(crate) const BUILD: u16 = 499;

const INDEXES_MAX: usize = 1024;
const ALIASES_MAX: usize = 64;
/// The work of the step that a new definition takes at once. It completes a small index.
const FIRST_STEP: usize = 4096;
/// With fewer documents than this, `FT.DROPINDEX DD` deletes them one by one, in place.
const BULK_KEYS_MIN: usize = 64;

/// Client libraries compare the whole text.
pub(super) fn unknown_index() -> Reply {
    Reply::error("Unknown index name")
}

fn listing(writer: &Writer<'_>, name: &[u8]) -> Option<Listing> {
    writer.database.cluster().indexes.find(writer.db, name).cloned()
}

pub(super) fn validate_create(args: &[&[u8]]) -> Result<(), Reply> {
    Definition::parse(args).map(drop)
}

/// Below level 7, refuses newer syntax as older releases do, because one may have logged the call.
fn check_level(writer: &Writer<'_>, definition: Definition) -> Result<Definition, Reply> {
    match definition.level_7_part {
        Some(part) if !writer.database.cluster().level.has_ranked_search() => {
            Err(unsupported(part))
        }
        _ => Ok(definition),
    }
}

pub(super) fn new_prefixes(_: &Catalog, _: DbIndex, args: &[&[u8]]) -> Option<Prefixes> {
    Some(Prefixes::read(&Definition::parse(args).ok()?.prefixes))
}

pub(super) fn create(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    writer.database.cluster().level.require(FeatureLevel::V6)?;
    let mut definition = check_level(writer, Definition::parse(args.from(0))?)?;
    if !definition.has_language && !writer.database.cluster().settings().stems_by_default() {
        definition.analyser = Analyser::Plain;
    }
    if listing(writer, definition.name()).is_some() {
        return Err(Reply::error("Index already exists"));
    }
    check_limit("the number of indexes", writer.database.cluster().indexes.len() + 1, INDEXES_MAX)?;
    define(writer, definition, BTreeSet::new())
}

/// Adds fields, and builds the index again.
pub(super) fn alter(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let old = listing(writer, args.at(0)).ok_or_else(unknown_index)?;
    let mut words = Words(args.from(1));
    if words.accept("SKIPINITIALSCAN") {
        return Err(unsupported("the FT.ALTER option SKIPINITIALSCAN"));
    }
    if !(words.accept("SCHEMA") && words.accept("ADD")) {
        return Err(Reply::error("ALTER must be followed by SCHEMA ADD"));
    }
    let definition = check_level(writer, old.definition.with_fields(words.0)?)?;
    define(writer, definition, old.aliases)
}

fn define(
    writer: &mut Writer<'_>,
    definition: Definition,
    aliases: BTreeSet<Vec<u8>>,
) -> Result<Reply, Reply> {
    let database = writer.database.change().ok_or(Reply::Null)?;
    let listing = Listing { definition: Arc::new(definition), built_until: 0, aliases };
    database.define_index(writer.db, listing.clone());
    database.build_index(writer.db, listing, FIRST_STEP);
    Ok(Reply::Ok)
}

/// A step ends with a whole document, which may be large. Nothing is known of those yet.
pub(super) fn first_step_work(reader: &Reader<'_>) -> usize {
    usize::try_from(reader.store.used_memory()).unwrap_or(usize::MAX)
}

pub(super) fn build(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let elements = number::count(args.from(0).first());
    if let Some((db, listing)) = writer.reader().next_build() {
        let listing = listing.clone();
        writer.database.change().ok_or(Reply::Null)?.build_index(db, listing, elements);
    }
    Ok(Reply::Ok)
}

pub(super) fn build_work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let (db, listing) = reader.next_build()?;
    let reader = reader.select(db);
    let index = reader.index(listing.definition.name())?;
    Some(indexes::step(index, reader.store, number::count(args.first())).1)
}

/// Parses the option `DD`. Older clients send an empty argument in its place.
fn deletes_documents(args: &[&[u8]]) -> Result<bool, Reply> {
    let mut words = Words(from(args, 1));
    let deletes = !words.accept("") && words.accept("DD");
    words.keyword().map_or(Ok(deletes), |word| Err(unknown_argument(&word)))
}

pub(super) fn drop_index(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let definition = listing(writer, args.at(0)).ok_or_else(unknown_index)?.definition;
    let mut found = Vec::new();
    if deletes_documents(args.from(0))? {
        check_whole_databases(writer, std::iter::once(writer.db))?;
        let reader = writer.reader();
        let finder = Finder::new(&reader, reader.index(args.at(0)).ok_or_else(unknown_index)?);
        finder.visit(&Node::All, |key| found.push(key));
        // The order of an index is local, and that of notifications must not be.
        found.sort_unstable();
    }
    // The keys must outlive the index, so they are copied into one buffer.
    let (bytes, lengths) = (found.concat(), Vec::from_iter(found.into_iter().map(<[u8]>::len)));
    let mut rest = &bytes[..];
    let keys = Vec::from_iter(lengths.into_iter().filter_map(|length| rest.split_off(..length)));
    let database = writer.database.change().ok_or(Reply::Null)?;
    database.drop_index(writer.db, definition.name());
    if keys.len() < BULK_KEYS_MIN {
        keys.iter().for_each(|key| drop(database.remove(writer.db, key)));
    } else {
        database.remove_all(writer.db, &keys);
    }
    keys.iter().for_each(|key| writer.notify(EventClasses::GENERIC, "del", key));
    Ok(Reply::Ok)
}

pub(super) fn drop_work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let deletes = deletes_documents(args).ok()?;
    // Other indexes may have to forget the documents too.
    let bytes = usize::try_from(reader.tables.get(reader.db).indexes.used_memory()).ok()?;
    Some(if deletes { reader.store.len() * ELEMENTS_PER_TEST + bytes / 4 } else { 0 })
}

pub(super) fn dropped_prefixes(catalog: &Catalog, db: DbIndex, args: &[&[u8]]) -> Option<Prefixes> {
    let prefixes = Prefixes::read(&catalog.find(db, at(args, 0))?.definition.prefixes);
    Some(Prefixes { writes: deletes_documents(args).unwrap_or(false), ..prefixes })
}

pub(super) fn audit_drop(args: &[&[u8]], db: DbIndex) -> Option<Audited> {
    Some(Audited::new("FT.DROPINDEX", args).in_db(db))
}

pub(super) fn add_alias(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    if listing(writer, args.at(0)).is_some() {
        return Err(Reply::error("Alias already exists"));
    }
    update_alias(writer, args)
}

pub(super) fn update_alias(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let (alias, name) = (args.at(0), args.at(1));
    let target = listing(writer, name).filter(|listing| listing.definition.name() == name);
    let mut target = target.ok_or_else(unknown_index)?;
    target.aliases.insert(alias.to_vec());
    check_limit("the length of the alias in bytes", alias.len(), NAME_BYTES_MAX)?;
    check_limit("the number of aliases of the index", target.aliases.len(), ALIASES_MAX)?;
    match listing(writer, alias) {
        Some(other) if other.definition.name() == alias => {
            return Err(Reply::error("Alias conflicts with an existing index name"));
        }
        Some(_) => drop(delete_alias(writer, args)?),
        None => {}
    }
    writer.database.change().ok_or(Reply::Null)?.cluster_mut().indexes.put(writer.db, target);
    Ok(Reply::Ok)
}

/// Returns the prefixes of the index that loses an alias, and of the one that gets it.
pub(super) fn moved_alias_prefixes(
    catalog: &Catalog,
    db: DbIndex,
    args: &[&[u8]],
) -> Option<Prefixes> {
    let indexes = args.iter().filter_map(|name| catalog.find(db, name));
    Some(Prefixes::read(&Vec::from_iter(indexes.flat_map(|it| it.definition.prefixes.clone()))))
}

pub(super) fn delete_alias(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let owner = listing(writer, args.at(0)).filter(|it| it.aliases.contains(args.at(0)));
    let mut owner = owner.ok_or(Reply::error("Alias does not exist"))?;
    owner.aliases.remove(args.at(0));
    writer.database.change().ok_or(Reply::Null)?.cluster_mut().indexes.put(writer.db, owner);
    Ok(Reply::Ok)
}
