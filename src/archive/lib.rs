//! The log archive: periodic bases and all committed entries, for point-in-time recovery.
//!
//! An [`Archive`] has a [`Folder`] for each cluster. A leader adds bases, and chunks through a
//! [`LogWriter`]. The tools list a folder into a [`Catalog`], which replays it to a [`Target`].
//! Every call blocks. docs/internals/storage-formats.md describes the objects.

#![allow(missing_docs, reason = "most items are public only for the crates above this one")]

mod backups;
mod catalog;
mod error;
mod folder;
mod location;
mod log;
mod maintenance;
mod objects;
mod replay;
mod shards;
mod store;

use std::sync::Arc;

use object_store::ObjectStore;
use raftkv_replica::timeline::choice::choose_history;
use raftkv_storage::types::ClusterId;

pub use backups::flushes::{FlushSeries, QUIET_MS, StoredFlush};
pub use backups::object::{
    Unpacked, copy_object, create_object, is_archive, object_size, open_backup, open_object, unpack,
};
pub use backups::rotation::{Amount, Generation};
pub use backups::series::{ListedBackup, Series, backup_name};
pub use backups::set::{BackupId, Manifest, SetFile};
pub use catalog::{Catalog, Gap, Period, Target};
pub use error::Error;
pub use folder::{BaseWriter, Folder};
pub use location::Location;
pub use log::evidence::LocalLog;
pub use log::survey::{Survey, Verdict};
pub use log::writer::LogWriter;
pub use maintenance::audit::Verified;
pub use maintenance::relatives::Relatives;
pub use maintenance::retention::Pruned;
pub use maintenance::scrub::{ScrubCost, ScrubProgress};
pub use objects::container::{MAGIC, Packer};
pub use objects::keys::Keys;
pub use objects::names::{Base, Point, parse_cluster, timestamp};
pub use replay::{Progress, Replayed};
pub use shards::{Group, Layout};
use store::Store;
pub use store::{Access, Credentials, S3Settings, Upload, abort_uploads, create_dirs};

/// A directory or a prefix that holds the folders of clusters.
#[derive(Clone, Debug)]
pub struct Archive {
    store: Store,
    keys: Keys,
}

impl Archive {
    /// Prepares the access to an archive, without a request. The archive need not exist.
    pub fn open(location: &Location, access: &Access) -> Result<Self, Error> {
        Ok(Self { store: Store::open(location, access)?, keys: access.keys.clone() })
    }

    /// Returns the archive at the root of any object store.
    #[must_use]
    pub fn in_store(store: Arc<dyn ObjectStore>, keys: Keys) -> Self {
        Self { store: Store::in_objects(store, "store:"), keys }
    }

    /// Returns the folder of a cluster, which need not exist.
    #[must_use]
    pub fn cluster(&self, id: ClusterId) -> Folder {
        Folder { store: self.store.join(&id.to_string()), keys: self.keys.clone(), id }
    }

    /// Lists the folders that hold a base or a chunk. The location may itself be such a folder.
    pub fn clusters(&self) -> Result<Vec<Folder>, Error> {
        let mut names = self.store.list().wait()?.folders;
        names.sort_unstable();
        let url = self.store.to_string();
        let own = url.trim_end_matches('/').rsplit('/').next().and_then(parse_cluster);
        let own = own.map(|id| Folder { store: self.store.clone(), keys: self.keys.clone(), id });
        let children = names.iter().filter_map(|name| parse_cluster(name));
        let mut folders = Vec::new();
        for folder in children.map(|id| self.cluster(id)).chain(own) {
            if !folder.is_empty()? {
                folders.push(folder);
            }
        }
        Ok(folders)
    }

    /// Lists one cluster, or all, in the order in which they began. Fails if there is none.
    pub fn catalogs(&self, cluster: Option<ClusterId>) -> Result<Vec<Catalog>, Error> {
        let (url, folders) = (&*self.store, self.clusters()?);
        let chosen = folders.iter().filter(|folder| cluster.is_none_or(|id| id == folder.id));
        let mut catalogs = chosen.map(Folder::catalog).collect::<Result<Vec<_>, _>>()?;
        catalogs.sort_by_key(Catalog::lifetime_ms);
        let ids = Vec::from_iter(folders.iter().map(|folder| folder.id.to_string())).join(", ");
        match cluster {
            _ if !catalogs.is_empty() => Ok(catalogs),
            Some(id) if !folders.is_empty() => {
                Err(Error::Refused(format!("{url} has no cluster {id}, only {ids}")))
            }
            _ => Err(Error::Refused(format!(
                "found no archive or backup at {url}; give the location that 'raftkv serve \
                 --archive' was given, or the full name of one backup"
            ))),
        }
    }

    /// Returns the catalog from which to restore a target. Among several clusters, that is the only
    /// one that has the target, or else the one that supersedes all others.
    pub fn choose(&self, cluster: Option<ClusterId>, target: Target) -> Result<Catalog, Error> {
        let mut catalogs = self.catalogs(cluster)?;
        let replaced = |catalog: &Catalog| {
            let roster = catalog.bases().last().and_then(|base| catalog.folder().roster(*base));
            Vec::from_iter(roster.iter().flat_map(|roster| roster.replaced()))
        };
        let successor = || {
            let history = |it: &Catalog| (it.folder().id, it.lifetime_ms(), replaced(it));
            choose_history(&Vec::from_iter(catalogs.iter().map(history)))
        };
        let having: Vec<_> =
            (0..catalogs.len()).filter(|at| catalogs[*at].plan(target).is_ok()).collect();
        let chosen = match (target, &having[..]) {
            _ if catalogs.len() == 1 => Some(0),
            (Target::End, _) => successor(),
            (_, [only]) => Some(*only),
            _ => None,
        };
        if let Some(at) = chosen {
            return Ok(catalogs.swap_remove(at));
        }
        let describe = |catalog: &Catalog| {
            let id = catalog.folder().id;
            match (catalog.plan(target), catalog.periods().first().zip(catalog.end())) {
                (Ok(_), Some((period, end))) => format!("{id} is from {} to {end}", period.first),
                (result, _) => {
                    format!("{id}: {}", result.err().map(|it| it.to_string()).unwrap_or_default())
                }
            }
        };
        let (url, clusters) = (&*self.store, Vec::from_iter(catalogs.iter().map(describe)));
        Err(Error::Refused(format!(
            "{url} holds {} clusters; choose one with --cluster ID, a flag of 'raftkv restore' \
             that takes one ID per shard. {}",
            clusters.len(),
            clusters.join(". ")
        )))
    }
}
