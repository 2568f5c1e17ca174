//! Reads saved data shard by shard: a backup set, the archive or the scheduled backups of a sharded
//! deployment, or a single backup or archive.
//!
//! A shard can be read repeatedly. Backups are streamed each time. Of the shards that must be
//! loaded into memory, only the last is kept.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, bail, ensure};
use raftkv_archive as archive;
use raftkv_archive::{Access, Archive, BackupId, Catalog, Group, Layout, Location, Target};
use raftkv_replica::persist::backup::{Backup, Origin, Summary};
use raftkv_storage::keyspace::View;
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::types::ClusterId;

use super::newest;
use super::summary::advise;
use super::transfer::unpack_file;
use crate::commands::target::TargetArgs;

const NO_TARGET: &str = "--to-time, --to-index and --cluster do not apply to a backup";

/// The keys of one shard.
pub(crate) enum Content {
    Stream(Box<Backup>),
    Loaded(Box<View>),
}

enum Place {
    File(Location),
    /// A folder of scheduled backups. It becomes `File` once a backup is chosen, as `Archive`
    /// becomes `Catalog` once a cluster is chosen.
    Series(Group),
    Archive(Group),
    Catalog(Box<Catalog>),
}

struct SavedPart {
    /// The shard that the manifest or the folder's name says this part holds.
    shard: Option<Shard>,
    place: Place,
    /// The expected backup, from the manifest or the first read. Later reads must match it.
    id: Option<BackupId>,
}

/// The parts of the saved data, in the order of their shards.
pub(crate) struct SavedData {
    parts: Vec<SavedPart>,
    access: Access,
    target: TargetArgs,
    deployment: Option<ClusterId>,
    loaded: Option<(usize, Summary, View)>,
}

impl SavedData {
    /// Opens a directory or a prefix. Returns `None` unless it holds the data of several shards.
    pub(crate) fn sharded(
        location: &Location,
        access: &Access,
        target: &TargetArgs,
    ) -> anyhow::Result<Option<Self>> {
        let root = Group::root(location.clone(), Archive::open(location, access)?);
        let mut parts = Vec::new();
        if let Some(manifest) = root.archive.manifest(location.as_path().is_some())? {
            ensure!(!target.is_given(), "{location} is a backup set; {NO_TARGET}");
            if let Some(other) = root.layouts()?.iter().find(|it| it.groups.len() > 1) {
                bail!("{location} holds a set too; give {}, or move that away", other.location);
            }
            let count = manifest.shards.len() as u16;
            for (index, file) in (0..count).zip(manifest.shards) {
                let place = Place::File(location.join(&file.file));
                parts.push(SavedPart {
                    shard: Shard::new(index, count),
                    place,
                    id: Some(file.backup),
                });
            }
        } else if let Some(layout) = choose_layout(&root, &target.archived_clusters)? {
            if !layout.has_log
                && layout.groups.len() > 1
                && let Some(set) = root.archive.newest_set()?
            {
                bail!(
                    "{location} holds sets too; give {} or {}",
                    location.join(&set),
                    layout.location
                );
            }
            let place = if layout.has_log { Place::Archive } else { Place::Series };
            let part =
                |group: Group| SavedPart { shard: group.shard, place: place(group), id: None };
            parts.extend(layout.groups.into_iter().map(part));
        } else if root.archive.has_set_files()? {
            bail!("{location} is an incomplete backup set: it has no manifest; use another backup");
        }
        Ok((parts.len() > 1).then(|| Self::new(parts, access, target)))
    }

    /// Opens one backup or archive, which may be that of a shard.
    pub(crate) fn single(
        location: &Location,
        is_archive: bool,
        access: &Access,
        target: &TargetArgs,
    ) -> anyhow::Result<Self> {
        ensure!(is_archive || !target.is_given(), "{location} is not an archive; {NO_TARGET}");
        let place = match is_archive {
            true => Place::Archive(Group::root(location.clone(), Archive::open(location, access)?)),
            false => Place::File(location.clone()),
        };
        Ok(Self::new(vec![SavedPart { shard: None, place, id: None }], access, target))
    }

    fn new(parts: Vec<SavedPart>, access: &Access, target: &TargetArgs) -> Self {
        let (access, target) = (access.clone(), target.clone());
        Self { parts, access, target, deployment: None, loaded: None }
    }

    pub(crate) fn count(&self) -> usize {
        self.parts.len()
    }

    pub(crate) fn is_archive(&self) -> bool {
        matches!(self.parts[0].place, Place::Archive(_) | Place::Catalog(_))
    }

    pub(crate) fn is_series(&self) -> bool {
        matches!(self.parts[0].place, Place::Series(_))
    }

    /// Drops the folders of all other shards. A set stays whole, so that all of it is verified.
    pub(crate) fn retain_shard(&mut self, shard: Shard) {
        if self.parts.iter().any(|part| part.shard == Some(shard) && part.id.is_none()) {
            self.parts.retain(|part| part.shard == Some(shard));
        }
    }

    pub(crate) fn name(&self, at: usize) -> String {
        match &self.parts[at].place {
            Place::File(location) => location.to_string(),
            Place::Series(group) | Place::Archive(group) => group.location.to_string(),
            Place::Catalog(catalog) => catalog.folder().to_string(),
        }
    }

    /// Opens part number `at`, and checks its shard, its deployment and that it was not replaced.
    pub(crate) fn read(
        &mut self,
        at: usize,
        stop: &AtomicBool,
    ) -> anyhow::Result<(Summary, Content)> {
        ensure!(!stop.load(Ordering::Relaxed), "interrupted");
        ensure!(
            self.count() == 1 || !matches!(self.target.target(), Target::Index(_)),
            "each shard has its own indexes, so --to-index needs one shard: give --shard to \
             'raftkv restore', or a folder such as {}; --to-time covers all shards",
            self.name(at)
        );
        self.loaded.take_if(|(loaded, ..)| *loaded != at);
        if let Some((_, summary, view)) = self.loaded.clone() {
            return Ok((summary, Content::Loaded(view.into())));
        }
        let (summary, content) = match (self.open(at, stop), self.parts[at].shard) {
            (opened, Some(shard)) => opened.with_context(|| format!("cannot read {shard}"))?,
            (opened, None) => opened?,
        };
        self.check(at, &summary)?;
        if let Content::Loaded(view) = &content {
            self.loaded = Some((at, summary.clone(), View::clone(view)));
        }
        Ok((summary, content))
    }

    fn open(&mut self, at: usize, stop: &AtomicBool) -> anyhow::Result<(Summary, Content)> {
        self.parts[at].place = match &self.parts[at].place {
            Place::File(location) => return open_file(location, &self.access),
            Place::Catalog(catalog) => {
                let replayed = self.target.replay_catalog(catalog, stop)?;
                let (view, created_ms) = (replayed.keyspace.view(), replayed.keyspace.time_ms());
                let origin =
                    Origin { meta: replayed.meta, created_ms, is_stale: false, unapplied: 0 };
                let summary = Summary::of(origin, &view);
                return Ok((summary, Content::Loaded(view.into())));
            }
            Place::Series(group) => {
                let cluster = named_cluster(group, &self.target.archived_clusters)?;
                Place::File(newest::backup_of(group, &self.access, &self.target, cluster)?)
            }
            Place::Archive(group) => {
                let cluster = match group.shard {
                    Some(_) => named_cluster(group, &self.target.archived_clusters)?,
                    None => self.target.only_cluster()?,
                };
                Place::Catalog(self.target.choose(&group.archive, cluster)?.into())
            }
        };
        self.open(at, stop)
    }

    fn check(&mut self, at: usize, summary: &Summary) -> anyhow::Result<()> {
        let (name, id) = (self.name(at), BackupId::of(&summary.origin));
        let part = &mut self.parts[at];
        ensure!(
            *part.id.get_or_insert_with(|| id.clone()) == id,
            "the source is mixed: {name} has been replaced by other data"
        );
        let Some(shard) = part.shard else { return Ok(()) };
        let Some(record) = summary.preamble.cluster.shard else {
            bail!("{name} is from a group that did not serve {shard} at that point");
        };
        ensure!(record.shard == shard, "{name} holds {}, instead of {shard}", record.shard);
        let first = *self.deployment.get_or_insert(record.deployment);
        ensure!(
            record.deployment == first,
            "the source is mixed: {name} is from deployment {}, and another shard from {first}",
            record.deployment
        );
        Ok(())
    }
}

fn open_file(location: &Location, access: &Access) -> anyhow::Result<(Summary, Content)> {
    let name = location.to_string();
    let input: Box<dyn Read + Send> = match location.as_path() {
        None => Box::new(archive::open_backup(location, access)?),
        Some(path) if path == "-" => {
            ensure!(!io::stdin().is_terminal(), "standard input is a terminal; give a backup file");
            unpack_file(&name, io::stdin(), &access.keys)?
        }
        Some(path) => {
            let file = File::open(path).with_context(|| format!("cannot open {name}"))?;
            unpack_file(&name, file, &access.keys)?
        }
    };
    let backup = Backup::open(name.as_ref(), input).map_err(advise)?;
    let summary = backup.summary().clone();
    // A pipe can be read only once.
    Ok(match location.as_path().is_some_and(|path| path == "-" || !path.is_file()) {
        true => (summary, Content::Loaded(backup.load().map_err(advise)?.keyspace.view().into())),
        false => (summary, Content::Stream(backup.into())),
    })
}

/// Returns the clusters in a group's archive or, without an archive, in its scheduled backups.
fn cluster_ids(group: &Group) -> anyhow::Result<Vec<ClusterId>> {
    let mut ids = Vec::from_iter(group.archive.clusters()?.iter().map(|folder| folder.id()));
    if ids.is_empty() {
        ids.extend(group.archive.backups()?.iter().filter_map(|backup| backup.cluster));
        ids.sort_unstable();
        ids.dedup();
    }
    Ok(ids)
}

/// Returns the shard's cluster among the `--cluster` ids, or `None` if there is no choice to make.
/// The newest is no default: it may be from another restore than those named for other shards.
fn named_cluster(group: &Group, named: &[ClusterId]) -> anyhow::Result<Option<ClusterId>> {
    let mut ids = cluster_ids(group)?;
    if named.is_empty() || ids.len() <= 1 {
        return Ok(None);
    }
    ids.retain(|id| named.contains(id));
    ensure!(
        ids.len() == 1,
        "{} holds several clusters; give --cluster one id for each shard, separated by commas, \
         from 'raftkv archive status' or from the names of the backups",
        group.location
    );
    Ok(ids.pop())
}

/// Returns the only layout, or the one that has the named clusters.
fn choose_layout(root: &Group, named: &[ClusterId]) -> anyhow::Result<Option<Layout>> {
    let mut layouts = root.layouts()?;
    if !named.is_empty() && layouts.iter().any(|it| it.groups.len() > 1) {
        for layout in layouts {
            let ids: Vec<_> = layout.groups.iter().map(cluster_ids).collect::<Result<_, _>>()?;
            if named.iter().all(|id| ids.iter().any(|ids| ids.contains(id))) {
                return Ok(Some(layout));
            }
        }
        let named = Vec::from_iter(named.iter().map(ToString::to_string)).join(" and ");
        bail!("{} has no archive of cluster {named}", root.location);
    }
    let choice = |layout: &Layout| match (layout.groups.len(), layout.has_log) {
        (1, true) => "--cluster ID for the unsharded archive".to_owned(),
        (1, false) => "the name of one backup".to_owned(),
        _ => layout.location.to_string(),
    };
    ensure!(
        layouts.len() <= 1,
        "{} holds data of several numbers of shards; give {}",
        root.location,
        Vec::from_iter(layouts.iter().map(choice)).join(", or ")
    );
    Ok(layouts.pop())
}
