//! The folders of shards below `--archive` and `--backup-dir`: `N-shards/shard-I-of-N`.
//!
//! A shard's folder has the same structure as the root of an unsharded cluster. A *layout* is the
//! set of folders for one shard count. Layouts are separate, so resharding never mixes histories.

use std::collections::BTreeSet;

use raftkv_storage::keyspace::slots::Shard;

use crate::Archive;
use crate::error::Error;
use crate::location::Location;

fn layout_name(count: u16) -> String {
    format!("{count}-shards")
}

fn shard_name(shard: Shard) -> String {
    format!("shard-{}-of-{}", shard.index(), shard.count())
}

fn parse_layout(name: &str) -> Option<u16> {
    let count = Shard::new(0, name.strip_suffix("-shards")?.parse().ok()?)?.count();
    (layout_name(count) == name).then_some(count)
}

fn parse_shard(name: &str) -> Option<Shard> {
    let (index, count) = name.strip_prefix("shard-")?.split_once("-of-")?;
    Shard::new(index.parse().ok()?, count.parse().ok()?).filter(|it| shard_name(*it) == name)
}

/// The folder of one shard, or the root.
#[derive(Clone, Debug)]
pub struct Group {
    pub shard: Option<Shard>,
    pub location: Location,
    pub archive: Archive,
}

/// The folders for one shard count (some may not exist), or only the root if unsharded.
#[derive(Debug)]
pub struct Layout {
    pub location: Location,
    pub groups: Vec<Group>,
    /// Whether a folder has a log archive. Otherwise there are only backups.
    pub has_log: bool,
}

impl Group {
    pub fn root(location: Location, archive: Archive) -> Self {
        Self { shard: None, location, archive }
    }

    fn join(&self, name: &str, shard: Option<Shard>) -> Self {
        let Archive { store, keys } = &self.archive;
        let archive = Archive { store: store.join(name), keys: keys.clone() };
        Self { shard, location: self.location.join(name), archive }
    }

    /// Returns the path of a shard's folder from the root.
    pub fn path_of(shard: Shard) -> String {
        format!("{}/{}", layout_name(shard.count()), shard_name(shard))
    }

    /// Returns the folder of `shard` below this root, or the root itself for `None`.
    pub fn of_shard(&self, shard: Option<Shard>) -> Self {
        shard.map_or_else(|| self.clone(), |it| self.join(&Self::path_of(it), shard))
    }

    /// Lists the layouts that hold data, the unsharded one first. `self` may be the root or an
    /// `N-shards` folder.
    pub fn layouts(&self) -> Result<Vec<Layout>, Error> {
        let names = self.archive.store.list().wait()?.folders;
        let own = BTreeSet::from_iter(names.iter().filter_map(|it| Some(parse_shard(it)?.count())));
        let below = BTreeSet::from_iter(names.iter().filter_map(|it| parse_layout(it)));
        let own = own.into_iter().map(|count| (self.clone(), count));
        let below = below.into_iter().map(|count| (self.join(&layout_name(count), None), count));
        let mut layouts = Vec::from_iter(self.layout(vec![self.clone()])?);
        for (parent, count) in own.chain(below) {
            let shards = Shard::new(0, count).into_iter().flat_map(Shard::all);
            let groups = shards.map(|shard| parent.join(&shard_name(shard), Some(shard)));
            layouts.extend(parent.layout(groups.collect())?);
        }
        Ok(layouts)
    }

    /// Returns whether this holds an archive, or the scheduled backups of shards.
    pub fn holds_source(&self) -> Result<bool, Error> {
        Ok(self.layouts()?.iter().any(|layout| layout.has_log || layout.groups.len() > 1))
    }

    fn layout(&self, groups: Vec<Self>) -> Result<Option<Layout>, Error> {
        let (mut has_log, mut has_data) = (false, false);
        for Self { archive, .. } in &groups {
            has_log = has_log || !archive.clusters()?.is_empty();
            has_data = has_data || has_log || archive.newest_backup(u64::MAX)?.is_some();
        }
        Ok(has_data.then(|| Layout { location: self.location.clone(), groups, has_log }))
    }
}

impl Layout {
    /// Returns the latest time in its archives, in Unix milliseconds.
    pub fn end_ms(&self) -> Result<u64, Error> {
        let mut end_ms = 0;
        for group in &self.groups {
            for folder in group.archive.clusters()? {
                end_ms = end_ms.max(folder.catalog()?.lifetime_ms().1);
            }
        }
        Ok(end_ms)
    }
}
