//! Searches a log archive for flushes, and replays it to the entry before one.

use std::rc::Rc;

use anyhow::{Context, ensure};
use raftkv_archive::{Access, Archive, Catalog, Group, Location, Target};
use raftkv_storage::types::{ClusterId, Payload};

use super::NEEDS_ARCHIVE;
use super::flushes::{Flush, Place};
use crate::commands::archive::calls;
use crate::commands::backup::source::Content;
use crate::commands::stored::to_rdb;
use crate::commands::target::show_progress;
use crate::import::input::Input;
use crate::import::patterns::Patterns;
use crate::output::{CodedError, print_note};

/// Returns the flushes of all shards. `recent` are those that the nodes know. They supply the
/// sender, and one that is newer than its archive is returned as not stored.
pub(super) fn list(
    location: &Location,
    access: &Access,
    clusters: &[ClusterId],
    recent: &[Flush],
) -> anyhow::Result<Vec<Flush>> {
    let mut flushes = Vec::new();
    for (shard, catalog) in catalogs(location, access, clusters)? {
        let end_ms = catalog.end().map_or(0, |end| end.time_ms);
        scan(&Rc::new(catalog), shard, &mut flushes)?;
        for known in recent.iter().filter(|it| it.shard == shard) {
            if let Some(flush) = flushes.iter_mut().find(|it| it.is_same(known)) {
                *flush = Flush { place: flush.place.clone(), ..known.clone() };
            } else if known.time_ms >= end_ms {
                // The leader uploads once a second. A node's backup is as good as the archive.
                flushes.push(known.clone());
            }
        }
    }
    Ok(flushes)
}

/// Returns the catalog of each shard, in the newest layout that has the named clusters.
fn catalogs(
    location: &Location,
    access: &Access,
    clusters: &[ClusterId],
) -> anyhow::Result<Vec<(Option<u16>, Catalog)>> {
    let root = Group::root(location.clone(), Archive::open(location, access)?);
    let mut layouts = Vec::new();
    for layout in root.layouts()?.into_iter().filter(|layout| layout.has_log) {
        let mut named = Vec::new();
        for group in &layout.groups {
            let folders = group.archive.clusters()?;
            named.push(folders.iter().map(|it| it.id()).find(|id| clusters.contains(id)));
        }
        layouts.push((named.iter().flatten().count(), layout.end_ms()?, layout.groups, named));
    }
    let layout = layouts.into_iter().max_by_key(|(count, end_ms, ..)| (*count, *end_ms));
    let (count, _, groups, named) = layout.context(CodedError::usage(NEEDS_ARCHIVE))?;
    ensure!(count == clusters.len(), "{location} lacks a cluster that --cluster names");
    let catalog = |(group, cluster): (Group, _)| {
        Ok((group.shard.map(|it| it.index()), group.archive.choose(cluster, Target::End)?))
    };
    groups.into_iter().zip(named).map(catalog).collect()
}

fn scan(catalog: &Rc<Catalog>, shard: Option<u16>, flushes: &mut Vec<Flush>) -> anyhow::Result<()> {
    let mut show = show_progress("searched");
    let problems = catalog.scan(0, &mut |entry, time_ms| {
        let index = entry.id.index;
        show(index);
        let Payload::Command(payload) = &entry.payload else { return };
        calls::for_each(payload, &mut |call| {
            let db = match call.spec.name {
                "flushall" => None,
                "flushdb" => Some(call.db),
                _ => return,
            };
            let (command, place) =
                (call.spec.name.to_uppercase(), Place::Archive(Rc::clone(catalog)));
            flushes.push(Flush { index, time_ms, command, db, shard, place, ..Flush::default() });
        });
    })?;
    problems.iter().for_each(|problem| print_note(format_args!("warning: {problem}")));
    catalog.gaps().iter().for_each(|gap| print_note(format_args!("warning: gap: {gap}")));
    Ok(())
}

/// Returns the state before the flushes of one log entry, and notes how many keys each has removed.
pub(super) fn read(
    catalog: &Catalog,
    flushes: &mut [Flush],
    patterns: &Patterns,
) -> anyhow::Result<Input> {
    let mut show = show_progress("replayed");
    let replayed = catalog.replay(Target::Index(flushes[0].index - 1), &mut |index| {
        show(index);
        true
    })?;
    replayed.warnings.iter().for_each(|warning| print_note(format_args!("warning: {warning}")));
    let view = replayed.keyspace.view();
    for flush in flushes {
        let sizes = view.databases().filter(|size| flush.db.is_none_or(|db| db == size.db));
        flush.keys = Some(sizes.map(|size| size.keys as u64).sum());
    }
    to_rdb(catalog.folder().to_string(), Content::Loaded(view.into()), patterns)
}
