//! Finds the newest saved data: among a node's archive and backups, or in a directory of backups.

use anyhow::{Context, bail};
use raftkv_archive::{Access, Archive, Group, Layout, ListedBackup, Location, Target, is_archive};
use raftkv_config::StoreArgs;
use raftkv_storage::types::ClusterId;

use super::source::open_file;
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
        for group in &layout.groups {
            ends.extend(group.archive.backups()?.last().map(|it| it.time_ms));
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
    let mut backups = group.archive.backups()?;
    let oldest = backups.first().map(|it| it.name.clone()).unwrap_or_default();
    // A backup that was taken by hand has no cluster in its name.
    let cluster_of = |it: &ListedBackup| {
        let stored = || open_file(&place.join(&it.name), access).ok();
        it.cluster.or_else(|| stored()?.0.origin.meta.configuration.cluster)
    };
    backups.retain(|it| it.time_ms <= until_ms && (cluster.is_none() || cluster_of(it) == cluster));
    let newest = backups.last().with_context(|| {
        format!("{place} has no backup of that time or cluster; its oldest is {oldest}")
    })?;
    check_successor(place, access, newest, &backups)?;
    Ok(place.join(&newest.name))
}

/// Refuses to guess if another cluster's backups lie beside the newest, and were not replaced.
fn check_successor(
    place: &Location,
    access: &Access,
    newest: &ListedBackup,
    backups: &[ListedBackup],
) -> anyhow::Result<()> {
    let (summary, _) = open_file(&place.join(&newest.name), access)
        .with_context(|| format!("cannot use the newest backup in {place}; name an older one"))?;
    let (own, roster) =
        (summary.origin.meta.configuration.cluster, summary.preamble.cluster.roster);
    let is_unrelated = |id: ClusterId| Some(id) != own && roster.replaced().all(|it| it != id);
    let Some(other) = backups.iter().rfind(|it| it.cluster.is_some_and(is_unrelated)) else {
        return Ok(());
    };
    let id = |cluster: Option<ClusterId>| cluster.map(|id| id.to_string()).unwrap_or_default();
    bail!(
        "{place} has backups of two clusters, of which the newer may be a copy, or may have \
         started empty by mistake. Give --cluster {} for {} ({} keys), or --cluster {} for {}",
        id(own),
        newest.name,
        summary.keys,
        id(other.cluster),
        other.name
    )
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
