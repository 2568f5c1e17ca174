//! FT.INFO, FT.TAGVALS and FT._LIST.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::documents::Finder;
use super::estimate::{ELEMENTS_PER_TEST, HIT_BYTES, SearchCost};
use super::manage::unknown_index;
use super::reply::named;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::number;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::catalog::COMPLETE;
use crate::keyspace::search::field::{Field, FieldType, KeyType};
use crate::keyspace::search::index::Index;
use crate::keyspace::search::query::Node;
use crate::keyspace::search::stem::Analyser;
use crate::keyspace::search::terms::StopWords;
use crate::keyspace::search::vector::{ELEMENTS, METRICS};
use crate::keyspace::search::words::shown;
use crate::keyspace::spec::args::{Args, at};

pub(super) fn list(reader: &Reader<'_>, _: &Args<'_>) -> Result<Reply, Reply> {
    let listings = reader.cluster.indexes.of(reader.db);
    Ok(Reply::Set(listings.map(|listing| Reply::bulk(listing.definition.name())).collect()))
}

pub(super) fn work(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let is_exact = |index| Finder::new(reader, index).is_exact();
    let bytes = usize::try_from(reader.store.used_memory()).ok()?;
    Some(if reader.index(at(args, 0)).is_some_and(is_exact) {
        0
    } else {
        bytes / ELEMENTS_PER_TEST
    })
}

pub(super) fn info(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let index = reader.index(args.at(0)).ok_or_else(unknown_index)?;
    let (finder, mut documents) = (Finder::new(reader, index), 0);
    if finder.is_exact() {
        documents = index.documents.len();
    } else {
        finder.visit(&Node::All, |_| documents += 1);
        finder.steps.check()?;
    }
    Ok(Reply::by_protocol(describe(index, documents, false), describe(index, documents, true)))
}

pub(super) fn tag_values(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let index = reader.index(args.at(0)).ok_or_else(unknown_index)?;
    let error = |problem| Reply::error(format!("{problem}: {}", shown(args.at(1))));
    let number = index.definition.field(args.at(1)).ok_or_else(|| error("No such field"))?;
    let field = &index.definition.fields[number];
    if !matches!(field.field_type, FieldType::Tag { .. }) {
        return Err(error("Not a tag field"));
    }
    let (finder, mut tags, mut bytes) = (Finder::new(reader, index), BTreeSet::new(), 0);
    let mut add = |tag: &[u8]| {
        if !tags.contains(tag) {
            bytes += 2 * HIT_BYTES + tag.len();
            tags.insert(Bytes::copy_from_slice(tag));
        }
        reader.check_memory(bytes)
    };
    index.terms(number, &finder.stale()).try_for_each(&mut add)?;
    for (key, source) in finder.unindexed(&Node::All).take_while(|_| field.is_indexed()) {
        finder.matcher(key, source).terms(number).iter().try_for_each(|(tag, _)| add(tag))?;
    }
    finder.steps.check().map(|()| Reply::Set(tags.into_iter().map(Reply::Bulk).collect()))
}

/// Estimates FT.TAGVALS, as if each posting had its own tag.
pub(super) fn tag_needs(reader: &Reader<'_>, args: &[&[u8]]) -> Option<SearchCost> {
    let index = reader.index(at(args, 0))?;
    let postings = index.postings(index.definition.field(at(args, 1))?);
    let scanned = work(reader, args)?;
    let memory = 2 * HIT_BYTES * (postings + scanned) + index.posting_bytes();
    Some(SearchCost { work: postings * ELEMENTS_PER_TEST + scanned, memory })
}

fn describe(index: &Index, documents: usize, is_resp3: bool) -> Reply {
    let definition = &index.definition;
    let key_type = if definition.key_type == KeyType::Json { "JSON" } else { "HASH" };
    let attributes = definition.fields.iter().map(|field| attribute(field, is_resp3));
    let settings = [
        ("key_type", Reply::Simple(key_type)),
        ("prefixes", strings(&definition.prefixes)),
        ("default_score", Reply::Double(definition.score)),
    ];
    let is_english = definition.analyser == Analyser::English;
    let language = is_english.then_some(("default_language", Reply::Simple("english")));
    let mut pairs = vec![
        ("index_name", Reply::bulk(definition.name())),
        ("index_options", strings(&definition.hints)),
        ("index_definition", named(settings.into_iter().chain(language))),
        ("attributes", Reply::Array(attributes.collect())),
    ];
    pairs.extend(statistics(index, documents));
    if let StopWords::Custom(words) = &definition.stop_words {
        pairs.push(("stopwords_list", strings(words)));
    }
    pairs.extend([
        ("total_index_memory_sz_mb", megabytes(index.footprint())),
        ("total_indexing_time", Reply::Double(0.0)),
        ("number_of_uses", Reply::Integer(0)),
    ]);
    named(pairs)
}

/// Returns the statistics in a fixed order, because client libraries read them by position.
/// They also need numbers, so a count that is not kept is zero.
fn statistics(index: &Index, documents: usize) -> [(&'static str, Reply); 20] {
    let average = |sum: usize, count: usize| Reply::Double(sum as f64 / count.max(1) as f64);
    let (records, postings, vectors) =
        (index.records(), index.posting_bytes(), index.vector_bytes());
    [
        ("num_docs", number::reply(documents)),
        ("max_doc_id", number::reply(documents)),
        ("num_terms", Reply::Integer(0)),
        ("num_records", number::reply(records)),
        ("inverted_sz_mb", megabytes(postings)),
        ("vector_index_sz_mb", megabytes(vectors)),
        ("total_inverted_index_blocks", Reply::Integer(0)),
        ("offset_vectors_sz_mb", megabytes(0)),
        ("doc_table_size_mb", megabytes(index.documents.footprint())),
        ("sortable_values_size_mb", megabytes(0)),
        ("key_table_size_mb", megabytes(0)),
        ("records_per_doc_avg", average(records, index.documents.len())),
        ("bytes_per_record_avg", average(postings + vectors, records)),
        ("offsets_per_term_avg", Reply::Double(0.0)),
        ("offset_bits_per_record_avg", Reply::Double(0.0)),
        ("hash_indexing_failures", number::reply(index.failures)),
        ("indexing", Reply::Integer((index.built_until < COMPLETE).into())),
        ("percent_indexed", Reply::Double(index.built_until as f64 / COMPLETE as f64)),
        ("gc_stats", named([])),
        ("cursor_stats", named([])),
    ]
}

fn megabytes(bytes: usize) -> Reply {
    Reply::Double(bytes as f64 / f64::from(1 << 20))
}

fn strings(texts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Reply {
    Reply::Array(texts.into_iter().map(Reply::bulk).collect())
}

/// Describes a field. Client libraries read the RESP2 form by position.
fn attribute(field: &Field, is_resp3: bool) -> Reply {
    let mut pairs = vec![
        ("identifier", Reply::bulk(&field.location.identifier)),
        ("attribute", Reply::bulk(&field.name)),
        ("type", Reply::Simple(field.field_type.name())),
    ];
    match &field.field_type {
        FieldType::Tag { separator } => {
            pairs.push(("SEPARATOR", Reply::bulk(separator.as_slice())))
        }
        FieldType::Text { weight } => pairs.push(("WEIGHT", Reply::Double(*weight))),
        FieldType::Numeric | FieldType::Geo => {}
        FieldType::Vector(space, options) => {
            pairs.extend([
                ("algorithm", Reply::Simple(if options.is_hnsw { "HNSW" } else { "FLAT" })),
                ("data_type", name_of(&ELEMENTS, space.element)),
                ("dim", number::reply(space.dimensions)),
                ("distance_metric", name_of(&METRICS, space.metric)),
            ]);
            if options.is_hnsw {
                pairs.push(("M", number::reply(options.edges)));
                pairs.push(("ef_construction", number::reply(options.ef_construction)));
            }
        }
    }
    let flags = field.options.iter_names().map(|(name, _)| Reply::Simple(name));
    if is_resp3 {
        pairs.push(("flags", Reply::Array(flags.collect())));
        return named(pairs);
    }
    let flat = pairs.into_iter().flat_map(|(name, value)| [Reply::Simple(name), value]);
    Reply::Array(flat.chain(flags).collect())
}

fn name_of<T: PartialEq>(names: &[(&'static str, T)], value: T) -> Reply {
    Reply::Simple(names.iter().find(|(_, named)| *named == value).map_or("", |(name, _)| name))
}
