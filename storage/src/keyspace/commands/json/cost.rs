//! Estimates of the work and the memory of JSON commands. Work is counted in values visited.
//!
//! They run on the event loop, so they evaluate only paths of names and indexes.

use super::errors::ROOT;
use super::get::{GetOptions, output_bytes_max};
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::PART;
use crate::keyspace::spec::args::{at, from};
use crate::keyspace::values::json::document::Document;
use crate::keyspace::values::json::limits::{MATCHES_MAX, STEPS_MAX};
use crate::keyspace::values::json::path::Path;
use crate::keyspace::values::json::value::Json;

/// Parsing this much text takes as long as visiting a value.
const BYTES_PER_VALUE: usize = 32;
/// A longer path is not inspected.
const PATH_BYTES_MAX: usize = 1 << 10;

fn bytes_of(args: &[&[u8]]) -> usize {
    args.iter().map(|arg| arg.len()).sum()
}

fn is_plain(path: &[u8]) -> bool {
    path.len() <= PATH_BYTES_MAX && Path::is_plain(path)
}

fn passes(path: &[u8]) -> usize {
    if path.len() <= PATH_BYTES_MAX { Path::passes(path) } else { usize::MAX }
}

/// Tests the path of `key path …`.
pub(super) fn has_plain_path(args: &[&[u8]]) -> bool {
    is_plain(at(args, 1))
}

/// Returns whether a write can add much more than its arguments: a value may have many matches, and
/// a long text can take thirty times its length.
pub(super) fn may_multiply(args: &[&[u8]]) -> bool {
    bytes_of(args) > 1 << 10 || !args.iter().skip(1).step_by(3).all(|path| is_plain(path))
}

/// Returns whether JSON.SET replaces a whole document by one that is far below every limit.
pub(super) fn sets_small_document(args: &[&[u8]]) -> bool {
    matches!(at(args, 1), b"$" | b".") && bytes_of(args) <= 1 << 20
}

/// Estimates finding the matches of a path among `values`.
fn of_path(path: &[u8], values: usize) -> usize {
    const FEW_PASSES: usize = 64;
    if is_plain(path) {
        return 0;
    }
    match passes(path) {
        passes @ ..=FEW_PASSES => values.saturating_mul(passes).min(STEPS_MAX),
        // Even a small document, or one that the same entry creates, can take all steps.
        _ => STEPS_MAX,
    }
}

/// Estimates `key path argument…`. The arguments are parsed once, and used at each match.
pub(super) fn of_call(args: &[&[u8]], values: usize) -> usize {
    let each = bytes_of(from(args, 1)) / BYTES_PER_VALUE;
    of_path(at(args, 1), values).saturating_mul(1 + each).saturating_add(each)
}

pub(super) fn of_mset(args: &[&[u8]], values: usize) -> usize {
    args.chunks(3).map(|triple| of_call(triple, values)).fold(0, usize::saturating_add)
}

/// Estimates printing the matches of paths.
pub(super) fn of_reading(paths: &[&[u8]], values: usize) -> usize {
    let each = paths.iter().map(|path| of_call(&[b"", path], values).saturating_add(values));
    each.fold(0, usize::saturating_add)
}

pub(super) fn of_get(args: &[&[u8]], values: usize) -> usize {
    let Ok(options) = GetOptions::parse(args) else { return 0 };
    of_reading(&options.paths, values).saturating_mul(1 + options.space_per_value() / 64)
}

fn root<'a>(reader: &Reader<'a>, key: &[u8]) -> Option<&'a Json> {
    Some(reader.kind::<Document>(key).ok()??.root())
}

/// Returns the match of a plain path, or null if it has none. `None` for any other path.
fn plain_match<'a>(root: &'a Json, path: &[u8]) -> Option<&'a Json> {
    let find = || Path::parse(path).ok()?.select(root).ok()?.pop();
    is_plain(path).then(|| find().unwrap_or(&Json::Null))
}

/// As [`plain_match`], for `key [path] …`.
pub(super) fn target<'a>(reader: &Reader<'a>, args: &[&[u8]]) -> Option<&'a Json> {
    plain_match(root(reader, at(args, 0))?, args.get(1).unwrap_or(&ROOT))
}

/// Counts the values that `key [path] …` selects.
pub(super) fn selected(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    target(reader, args).map(Json::weight)
}

/// Counts the values of the largest match.
pub(super) fn selected_by_get(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let (root, paths) = (root(reader, at(args, 0))?, GetOptions::parse(args).ok()?.paths);
    paths.iter().try_fold(0, |most, path| Some(plain_match(root, path)?.weight().max(most)))
}

/// Estimates the footprint of all matches of a path.
fn matched_bytes(root: &Json, path: &[u8]) -> usize {
    // Looking into a small document would cost more than reserving all of it.
    const SMALL_BYTES: usize = 4 << 10;
    let found = (root.footprint() > SMALL_BYTES).then(|| plain_match(root, path)).flatten();
    found.map_or_else(|| all_bytes(root, passes(path)), Json::footprint)
}

fn all_bytes(root: &Json, passes: usize) -> usize {
    root.footprint().saturating_mul(passes).min(output_bytes_max(root))
}

/// Estimates a reply with the content of each match. A part takes two values' footprint.
pub(super) fn copy_of_matches(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    Some(2 * matched_bytes(root(reader, at(args, 0))?, args.get(1).unwrap_or(&ROOT)))
}

pub(super) fn part_per_match(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let root = (!has_plain_path(args)).then(|| root(reader, at(args, 0)))??;
    Some(root.weight().saturating_mul(passes(at(args, 1))).min(MATCHES_MAX) * 2 * PART)
}

pub(super) fn text_of_get(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let (root, options) = (root(reader, at(args, 0))?, GetOptions::parse(args).ok()?);
    let each = options.paths.iter().map(|path| matched_bytes(root, path));
    let bytes = each.fold(0, usize::saturating_add);
    Some(bytes.saturating_mul(2 + options.space_per_value() / 16).min(output_bytes_max(root)))
}

pub(super) fn text_of_mget(reader: &Reader<'_>, args: &[&[u8]]) -> Option<usize> {
    let (path, keys) = args.split_last()?;
    // Evaluating the path for thousands of keys would stall the event loop.
    let passes = (keys.len() > 64).then(|| passes(path));
    let matched = |root| passes.map_or_else(|| matched_bytes(root, path), |it| all_bytes(root, it));
    Some(keys.iter().map(|key| PART + 2 * root(reader, key).map_or(0, matched)).sum())
}
