//! SORT and SORT_RO, for lists, sets and sorted sets.
//!
//! Sorting works on references to the stored elements and weights. As in Redis, equal numeric
//! weights are ordered by element, and equal text weights keep their order. BY and GET patterns
//! look up a key per element, so the bytes that they read are limited.

mod element;
mod options;
mod pattern;

use std::borrow::Cow;
use std::cmp::Ordering;

use bytes::Bytes;

use super::events;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::SORTED;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::float::double;
use crate::keyspace::primitives::reply::{Reply, until_nul};
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::keys::{Find, KeySpec};
use crate::keyspace::spec::work::of_copies;
use crate::keyspace::values::list::List;
use crate::keyspace::values::sequence::Sharer;
use element::{Element, SortSource};
use options::SortOptions;
use pattern::{Finder, Found, Pattern};

pub(super) const SPECS: &[Spec] = &[
    Spec::write_key(77, "sort", -2, sort)
        .limited_if(|_| true)
        .with(&[F::CAT_SET, F::CAT_SORTEDSET, F::CAT_LIST, F::CAT_DANGEROUS])
        .stores_result()
        .key_flags(&["RO access"])
        .more_keys(&[
            KeySpec::unknown("RO access", PATTERN_NOTES),
            KeySpec {
                find: Find::Option { name: "store", others: options::WITH_ARGUMENTS },
                ..KeySpec::unknown(
                    "OW update",
                    "The destination follows STORE, which may appear anywhere",
                )
            },
        ])
        .exact_keys(options::source_and_destination)
        .reads_any_key(options::pattern_option)
        .in_cluster(options::check_slots)
        .counted_by(work::<false>)
        .scratch(cost::<false>)
        .doc("generic", "1.0.0")
        .validated_by(|args| SortOptions::parse(args).map(drop))
        .reads_as(78, |args| SortOptions::parse(args).is_ok_and(|options| options.store.is_none())),
    read_only::<false>().script_variant(&read_only::<true>()),
];

const fn read_only<const IN_SCRIPT: bool>() -> Spec {
    const PATTERN_KEYS: KeySpec = KeySpec::unknown("RO access", PATTERN_NOTES);
    Spec::read_key(78, "sort_ro", -2, sort_ro::<IN_SCRIPT>)
        .with(&[F::CAT_SET, F::CAT_SORTEDSET, F::CAT_LIST, F::CAT_DANGEROUS])
        .more_keys(&[PATTERN_KEYS])
        .reads_any_key(options::pattern_option)
        .in_cluster(options::check_slots)
        .doc("generic", "7.0.0")
        .scratch(cost::<IN_SCRIPT>)
        .walks(work::<IN_SCRIPT>)
}

const PATTERN_NOTES: &str = "BY and GET patterns derive key names from the sorted elements";

/// The sort key of an element.
enum Weight<'a> {
    Number(f64),
    /// A string. A missing one sorts first.
    Text(Option<Cow<'a, [u8]>>),
}

struct Weighed<'a> {
    element: Element<'a>,
    weight: Weight<'a>,
}

/// Estimates the working memory. The values that patterns read have their own limit.
fn cost<const IN_SCRIPT: bool>(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let (key, options) = (args.first()?, SortOptions::parse(args).ok()?);
    let source = SortSource::of(reader, key).ok()?;
    let kept = options.range(source.len()).len();
    let dropped = if is_sorted::<IN_SCRIPT>(&options, source) { source.len() - kept } else { 0 };
    Some(reader.sorting(key, kept)? + dropped * SORTED)
}

/// Counts the elements and the lookups of a call that only takes a range, as with BY nosort.
fn work<const IN_SCRIPT: bool>(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let (key, options) = (args.first()?, SortOptions::parse(args).ok()?);
    let source =
        SortSource::of(reader, key).ok().filter(|it| !is_sorted::<IN_SCRIPT>(&options, *it))?;
    // STORE copies the values that GET finds, whatever their size.
    if options.store.is_some() && !options.gets.is_empty() {
        return None;
    }
    let (range, uses) = (options.range(source.len()), 1 + options.gets.len());
    let pattern_bytes: usize = options.gets.iter().map(|pattern| pattern.len()).sum();
    of_copies(range.len().checked_mul(uses)?, || {
        let elements = source.slice(range, options.is_descending);
        elements.iter().map(|element| element.name().len() * uses + pattern_bytes).sum()
    })
}

fn is_sorted<const IN_SCRIPT: bool>(options: &SortOptions<'_>, source: SortSource<'_>) -> bool {
    !options.is_unsorted || ((IN_SCRIPT || options.store.is_some()) && source.is_set())
}

fn sort_ro<const IN_SCRIPT: bool>(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let options = SortOptions::parse_reading(args.from(0))?;
    let found = sorted(reader, args.at(0), &options, IN_SCRIPT)?;
    Ok(Reply::Array(
        found.into_iter().map(|found| found.map_or(Reply::Null, Reply::Bulk)).collect(),
    ))
}

fn sort(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let options = SortOptions::parse(args.from(0))?;
    let Some(destination) = options.store else { return sort_ro::<false>(&writer.reader(), args) };
    let found = sorted(&writer.reader(), args.at(0), &options, true)?;
    let list: List = found.into_iter().map(Option::unwrap_or_default).collect();
    Ok(events::store(writer, EventClasses::LIST, "sortstore", destination, list))
}

/// Returns the sorted result. `None` stands for a pattern that has found no value.
fn sorted(
    reader: &Reader<'_>,
    key: &[u8],
    options: &SortOptions<'_>,
    orders_sets: bool,
) -> Result<Vec<Option<Bytes>>, Reply> {
    let source = SortSource::of(reader, key)?;
    let range = options.range(source.len());
    let mut finder = Finder::new(reader);
    // As in Redis, STORE and scripts get the members of an unsorted set in alphabetical order.
    let is_by_itself = options.is_unsorted && orders_sets && source.is_set();
    let elements: Vec<Element<'_>> = if options.is_unsorted && !is_by_itself {
        source.slice(range, options.is_descending)
    } else {
        let by = options.by.filter(|_| !is_by_itself).map(Pattern::parse);
        let is_alpha = options.is_alpha || is_by_itself;
        let mut all = Vec::with_capacity(source.len());
        for element in source.slice(0..source.len(), false) {
            let weight = weigh(&element, by.as_ref(), is_alpha, &mut finder)?;
            all.push(Weighed { element, weight });
        }
        all.sort_by(|a, b| {
            let order = compare(a, b, options.store.is_some());
            if options.is_descending { order.reverse() } else { order }
        });
        all.drain(range).map(|weighed| weighed.element).collect()
    };
    project(&elements, &options.gets, &mut finder)
}

/// Returns the weight of an element, or an error if it must be a number and is not.
fn weigh<'a>(
    element: &Element<'a>,
    by: Option<&Pattern<'_>>,
    is_alpha: bool,
    finder: &mut Finder<'a>,
) -> Result<Weight<'a>, Reply> {
    let text = match by {
        None => Some(element.name()),
        Some(pattern) => finder.find(pattern, element)?.map(|found| match found {
            Found::Element => element.name(),
            Found::Str(string) => Cow::Borrowed(string.as_bytes()),
            Found::Field(field) => Cow::Borrowed(field.value()),
        }),
    };
    if is_alpha {
        return Ok(Weight::Text(text));
    }
    let Some(text) = text else { return Ok(Weight::Number(0.0)) };
    let error = "ERR One or more scores can't be converted into double";
    let parse =
        if finder.level().follows_redis_8_4() { double::parse } else { double::parse_weight };
    parse(&text).map(Weight::Number).ok_or(Reply::error(error))
}

/// Compares two elements. As with C strings in Redis, text ends at the first NUL, except with
/// STORE.
fn compare(a: &Weighed<'_>, b: &Weighed<'_>, is_stored: bool) -> Ordering {
    match (&a.weight, &b.weight) {
        (Weight::Number(x), Weight::Number(y)) => {
            let by_number = x.partial_cmp(y).expect("no weight is NaN");
            by_number.then_with(|| a.element.name().cmp(&b.element.name()))
        }
        (Weight::Text(Some(x)), Weight::Text(Some(y))) if !is_stored => {
            until_nul(x).cmp(until_nul(y))
        }
        (Weight::Text(x), Weight::Text(y)) => x.cmp(y),
        (Weight::Number(_), Weight::Text(_)) => Ordering::Less,
        (Weight::Text(_), Weight::Number(_)) => Ordering::Greater,
    }
}

/// Returns the results of the GET patterns for each element, or without patterns the elements.
fn project<'a>(
    elements: &[Element<'a>],
    gets: &[&[u8]],
    finder: &mut Finder<'a>,
) -> Result<Vec<Option<Bytes>>, Reply> {
    let mut sharer = Sharer::default();
    if gets.is_empty() {
        return Ok(elements.iter().map(|element| Some(element.share(&mut sharer))).collect());
    }
    let patterns: Vec<Pattern<'_>> = gets.iter().map(|get| Pattern::parse(get)).collect();
    let mut projected = Vec::new();
    for element in elements {
        for pattern in &patterns {
            let found = finder.find(pattern, element)?.map(|found| match found {
                Found::Element => element.share(&mut sharer),
                Found::Str(string) => string.to_bytes(),
                Found::Field(field) => field.share_value(&mut sharer),
            });
            projected.push(found);
        }
    }
    Ok(projected)
}
