//! Finds the newest saved data: among a node's archive and backups, or in a directory of backups.

use anyhow::{Context, bail, ensure};
use raftkv_archive::{Access, Archive, Group, Layout, ListedBackup, Location, Target};
use raftkv_config::StoreArgs;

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
    let until_ms = match target.target() {
        Target::End => u64::MAX,
        Target::Time(time_ms) => time_ms,
        Target::Index(_) => bail!("--to-index needs an archive, and {place} has only backups"),
    };
    let (mut backups, cluster) = (group.archive.backups()?, target.only_cluster()?);
    let oldest = backups.first().map(|it| it.name.clone()).unwrap_or_default();
    backups.retain(|it| it.time_ms <= until_ms && (cluster.is_none() || it.cluster == cluster));
    let newest = backups.last().with_context(|| {
        format!("{place} has no backup of that time or cluster; its oldest is {oldest}")
    })?;
    check_successor(place, access, newest, &backups)?;
    Ok(Some(place.join(&newest.name)))
}

/// Refuses to guess if another cluster's backups lie beside the newest, which may be a drill's.
fn check_successor(
    place: &Location,
    access: &Access,
    newest: &ListedBackup,
    backups: &[ListedBackup],
) -> anyhow::Result<()> {
    let (summary, _) = open_file(&place.join(&newest.name), access)
        .with_context(|| format!("cannot use the newest backup in {place}"))?;
    let (own, roster) =
        (summary.origin.meta.configuration.cluster, summary.preamble.cluster.roster);
    let since_ms = backups.iter().find(|it| it.cluster == own).unwrap_or(newest).time_ms;
    for other in backups.iter().rev().filter(|it| it.cluster != own) {
        let Some(cluster) = other.cluster else { continue };
        let is_replaced = roster.replaced().any(|id| id == cluster);
        let has_ended = other.time_ms < since_ms && roster.ancestors().all(|id| id != cluster);
        ensure!(
            is_replaced || has_ended,
            "{place} has backups of two clusters, of which one may be a copy; name the one to \
             restore: {} or {}",
            place.join(&newest.name),
            place.join(&other.name)
        );
    }
    Ok(())
}
