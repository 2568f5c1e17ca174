//! Finds the newest saved data: among a node's archive and backups, or in a directory of backups.

use anyhow::{Context, bail};
use raftkv_archive::{Access, Archive, Group, Layout, Location, Target, is_archive};
use raftkv_config::StoreArgs;
use raftkv_storage::types::ClusterId;

use super::series::Newest;
use crate::commands::target::TargetArgs;
use crate::output::print_note;

/// Returns the place whose data ends last. For a point in time, an archive is preferred.
pub(crate) fn place(
    places: &[Location],
    store: &StoreArgs,
    target: &TargetArgs,
) -> anyhow::Result<Location> {
    let mut found = Vec::new();
    for place in places {
        // An unreadable place may have the newest data, so it is never skipped.
        let end_ms = end_ms(place, &store.resolve(place)?, target)
            .with_context(|| format!("cannot search {place}; to use another source, name it"))?;
        found.extend(end_ms.map(|end_ms| (end_ms, place)));
        if end_ms.is_none() && places.len() > 1 {
            print_note(format_args!("warning: {place} has no archive and no backup"));
        }
    }
    let Some((_, newest)) = found.into_iter().max_by_key(|(end_ms, _)| *end_ms) else {
        bail!(
            "found no archive and no backup in {}; name a backup, or restore on the other servers \
             and start this node with an empty data directory, so that it copies their data",
            Vec::from_iter(places.iter().map(ToString::to_string)).join(" or ")
        );
    };
    Ok(newest.clone())
}

fn layouts(place: &Location, access: &Access) -> anyhow::Result<Vec<Layout>> {
    Ok(Group::root(place.clone(), Archive::open(place, access)?).layouts()?)
}

fn end_ms(place: &Location, access: &Access, target: &TargetArgs) -> anyhow::Result<Option<u64>> {
    if let Some(path) = place.as_path()
        && !path.try_exists()?
    {
        return Ok(None);
    }
    let mut ends = Vec::new();
    for layout in layouts(place, access)? {
        if layout.has_log {
            ends.push(if target.is_given() { u64::MAX } else { layout.end_ms()? });
            continue;
        }
        if target.is_given() {
            ends.push(0);
            continue;
        }
        for group in &layout.groups {
            // An archive's times are log times too.
            let mut backups = Newest::read(group, access, u64::MAX, None)?;
            ends.extend(backups.last()?.map(|it| it.summary.preamble.time_ms));
        }
    }
    Ok(ends.into_iter().max())
}

/// Returns the newest backup up to the target, if `place` holds only backups of one Raft group.
pub(crate) fn backup_in(
    place: &Location,
    access: &Access,
    target: &TargetArgs,
) -> anyhow::Result<Option<Location>> {
    let layouts = layouts(place, access)?;
    let [Layout { groups, has_log: false, .. }] = &layouts[..] else { return Ok(None) };
    let [group] = &groups[..] else { return Ok(None) };
    backup_of(group, access, target, target.only_cluster()?).map(Some)
}

/// Returns a group's newest backup up to the target. If `cluster` is given, only its backups count.
pub(super) fn backup_of(
    group: &Group,
    access: &Access,
    target: &TargetArgs,
    cluster: Option<ClusterId>,
) -> anyhow::Result<Location> {
    let place = &group.location;
    let until_ms = match target.target() {
        Target::End => u64::MAX,
        Target::Time(time_ms) => time_ms,
        Target::Index(_) => bail!("--to-index needs an archive, and {place} has only backups"),
    };
    if let Some(newest) = Newest::read(group, access, until_ms, cluster)?.choose()? {
        return Ok(newest);
    }
    let oldest = group.archive.backups()?.first().map(|it| it.name.clone()).unwrap_or_default();
    bail!("{place} has no backup of that time or cluster; its oldest is {oldest}")
}

/// Returns the newest backup set in `place`, if that holds nothing else to restore.
pub(crate) fn set_in(place: &Location, store: &StoreArgs) -> anyhow::Result<Option<Location>> {
    let access = &store.resolve(place)?;
    if place.as_path().is_some_and(|path| path == "-") || !is_archive(place, access)? {
        return Ok(None);
    }
    let folder = Archive::open(place, access)?;
    let Some(name) = folder.newest_set()? else { return Ok(None) };
    Ok((!folder.has_manifest()? && layouts(place, access)?.is_empty()).then(|| place.join(&name)))
}
