//! Reseeding: makes a data directory the first node of a new cluster, from one snapshot.
//!
//! 1. Stage the snapshot beside the existing files.
//! 2. Commit, by creating `IDENTITY.new`.
//! 3. Replace the snapshots, the log and VOTE, then rename `IDENTITY.new` to `IDENTITY`.
//!
//! A crash before step 2 leaves the old node. After it, the next process repeats step 3. A restore
//! has no old node, so a `RESTORING` file keeps nodes from starting until all steps are done.
//!
//! No directory is renamed, because each may be a mount point.

use std::io::Write;

use tracing::warn;

use super::identity::{FORMAT_MAX, Identity};
use super::marker::Marker;
use super::replace::KEPT_PREFIX;
use crate::disk::error::Error;
use crate::disk::fs::{Guard, Kind, Place};
use crate::disk::snapshot::staged;
use crate::disk::vote::{FIRST_SEGMENT, VoteFile};
use crate::disk::wal;
use crate::types::{ClusterId, HardState, NodeId, SnapshotMeta};

const NEW_IDENTITY: &str = "IDENTITY.new";
pub(super) const RESTORING: &str = "RESTORING";

pub(super) fn lock(dir: &Place) -> Result<Box<dyn Guard>, Error> {
    dir.join("LOCK").lock()?.ok_or_else(|| Error::refused(dir, "in use by another process"))
}

/// Refuses an interrupted restore, and completes a committed recovery. The caller holds the lock.
pub(super) fn resume(dir: &Place) -> Result<(), Error> {
    check_not_restoring(dir)?;
    if dir.join(NEW_IDENTITY).is_present()? {
        warn!(dir = %dir.display(), "completing an interrupted 'raftkv recover'");
        dir.sync_dir()?;
        replace_files(dir, Identity::load(&dir.join(NEW_IDENTITY))?)?;
    }
    Ok(())
}

fn check_not_restoring(dir: &Place) -> Result<(), Error> {
    if dir.join(RESTORING).is_present()? {
        let reason = "a restore into this directory is incomplete; run 'raftkv restore' again";
        return Err(Error::refused(dir, reason));
    }
    Ok(())
}

/// Steps 2 and 3.
fn commit(dir: &Place, node: NodeId, meta: &SnapshotMeta) -> Result<(), Error> {
    let identity = Identity { node, cluster: meta.configuration.cluster, format: FORMAT_MAX };
    identity.store(&dir.join(NEW_IDENTITY))?;
    replace_files(dir, identity)
}

fn replace_files(dir: &Place, identity: Identity) -> Result<(), Error> {
    let last = staged::install(&dir.join("snapshots"), identity.cluster)?;
    wal::replace(&dir.join("wal"), identity.node, last)?;
    Marker::Diverged.write(dir, None)?;
    Marker::Superseded.write(dir, None)?;
    VoteFile::create(dir.join("VOTE"), HardState { term: last.term, vote: None }, false, 0)?;
    dir.join(NEW_IDENTITY).rename(&dir.join("IDENTITY"))
}

/// Creates a data directory whose only content is the snapshot that `fill` writes.
///
/// The directory must be missing, empty, or left by an interrupted call. After an error, the files
/// written so far are removed.
pub fn create_from_snapshot(
    dir: &Place,
    node: NodeId,
    meta: &SnapshotMeta,
    fill: impl FnOnce(&mut dyn Write) -> Result<(), Error>,
) -> Result<(), Error> {
    let existed = dir.is_present()?;
    check_unused(dir)?;
    dir.create_dir()?;
    let _lock = lock(dir)?;
    // Another process may have used the directory before the lock was taken.
    check_unused(dir)?;
    let marker = dir.join(RESTORING);
    let create = || {
        if !marker.is_present()? {
            marker.create()?;
        }
        dir.sync_dir()?;
        remove_restored_files(dir)?;
        dir.disable_copy_on_write()?;
        staged::write(&dir.join("snapshots"), meta, fill)?;
        commit(dir, node, meta)
    };
    // If the clean-up fails too, the marker remains.
    create().inspect_err(|_| drop(abandon_restore(dir, existed)))?;
    marker.remove()
}

/// Fails if [`create_from_snapshot`] would refuse the directory because of its content.
pub fn check_unused(dir: &Place) -> Result<(), Error> {
    let entries = match dir.kind()? {
        Kind::File => return Err(Error::refused(dir, "not a directory; check --data-dir")),
        Kind::Directory if !dir.join(RESTORING).is_present()? => dir.list()?,
        Kind::Directory | Kind::Absent => return Ok(()),
    };
    // The subdirectories of a node stay in place when its files are moved aside.
    let has_old_data = entries.iter().any(|(name, _)| name.starts_with(KEPT_PREFIX));
    for (name, entry) in &entries {
        let is_unused = match name.as_str() {
            "lost+found" | "LOCK" => true,
            _ if *name == Marker::Replace.name() || *name == Marker::Peers.name() => true,
            "wal" | "snapshots" => has_old_data && !has_files(entry)?,
            _ => has_old_data && entry.kind()? == Kind::Directory,
        };
        if !is_unused {
            let reason = format!(
                "the directory is not empty (it already contains {name:?}); restore into a new or \
                 empty directory"
            );
            return Err(Error::refused(dir, reason));
        }
    }
    Ok(())
}

fn has_files(dir: &Place) -> Result<bool, Error> {
    let kinds: Result<Vec<_>, _> = dir.list()?.iter().map(|(_, entry)| entry.kind()).collect();
    Ok(kinds?.contains(&Kind::File))
}

fn remove_restored_files(dir: &Place) -> Result<(), Error> {
    dir.join("snapshots").purge_files(|_| true)?;
    dir.join("wal").purge_files(|_| true)?;
    let names = ["IDENTITY", NEW_IDENTITY, "IDENTITY.tmp", "VOTE", "VOTE.tmp"];
    dir.purge_files(|name| names.contains(&name))
}

/// Empties a directory that holds an interrupted restore. Leaves any other directory alone.
pub fn discard_interrupted_restore(dir: &Place) -> Result<(), Error> {
    if dir.kind()? != Kind::Directory {
        return Ok(());
    }
    let _lock = lock(dir)?;
    if dir.join(RESTORING).is_present()? { abandon_restore(dir, true) } else { Ok(()) }
}

pub(super) fn abandon_restore(dir: &Place, keeps_dir: bool) -> Result<(), Error> {
    remove_restored_files(dir)?;
    for name in ["snapshots", "wal", RESTORING, "LOCK"] {
        dir.join(name).purge()?;
    }
    if keeps_dir { Ok(()) } else { dir.purge() }
}

/// The data directory of a stopped node, opened for forced recovery.
#[derive(Debug)]
pub struct Survivor {
    /// The node that owns the directory.
    pub node: NodeId,
    /// Its cluster id, if it had one.
    pub cluster: Option<ClusterId>,
    /// The number of its newest log segment.
    pub segment: u64,
    /// Whether it may lack entries that it acknowledged.
    pub is_recovering: bool,
    /// Whether its keyspace differed from the majority's.
    pub is_diverged: bool,
    dir: Place,
    may_write: bool,
    _lock: Option<Box<dyn Guard>>,
}

impl Survivor {
    /// Opens an existing directory that is not in use. Unless `may_write`, nothing in it changes.
    pub fn open(dir: Place, may_write: bool) -> Result<Self, Error> {
        let has = |name| dir.join(name).is_present();
        if dir.kind()? != Kind::Directory {
            return Err(Error::refused(&dir, "no such directory; check --data-dir"));
        }
        check_not_restoring(&dir)?;
        if !has("IDENTITY")? {
            let reason = "not a raftkv data directory: it has no IDENTITY file; check --data-dir";
            return Err(Error::refused(&dir, reason));
        }
        let running = || Error::refused(&dir, "in use by a running node; stop it first");
        let lock = || dir.join("LOCK").lock()?.ok_or_else(running);
        // Locking creates the file. Without one, no node is running.
        let lock = (may_write || has("LOCK")?).then(lock).transpose()?;
        if may_write {
            // A killed recovery may not have synced its last rename.
            dir.sync_dir()?;
            resume(&dir)?;
        } else if has(NEW_IDENTITY)? {
            let reason = "an earlier recovery was interrupted; complete it with --yes";
            return Err(Error::refused(&dir, reason));
        }
        let Identity { node, cluster, .. } = Identity::load(&dir.join("IDENTITY"))?;
        let (segment, is_recovering) = match VoteFile::open(dir.join("VOTE")) {
            Ok(vote) => (vote.segment(), vote.is_recovering()),
            // The new cluster does not need the old vote.
            Err(error) if error.is_damage() => (FIRST_SEGMENT, true),
            Err(error) => return Err(error),
        };
        let is_diverged = Marker::Diverged.read(&dir)?.is_some();
        Ok(Self { node, cluster, segment, is_recovering, is_diverged, dir, may_write, _lock: lock })
    }

    /// Returns the directory of the log.
    #[must_use]
    pub fn wal_dir(&self) -> Place {
        self.dir.join("wal")
    }

    /// Returns the directory of the snapshots.
    #[must_use]
    pub fn snapshot_dir(&self) -> Place {
        self.dir.join("snapshots")
    }

    /// Moves the data aside, as [`DataDir::move_aside`](super::DataDir::move_aside) does.
    pub fn move_aside(self, successor: ClusterId) -> Result<Self, Error> {
        let Self { node, dir, may_write, _lock: lock, .. } = self;
        drop(lock);
        super::DataDir::open(&dir, node)?.move_aside(successor)?;
        Self::open(dir, may_write)
    }

    /// Atomically replaces all state by the snapshot that `fill` writes, which must be newer than
    /// every existing one.
    ///
    /// # Panics
    ///
    /// If the directory was opened without `may_write`.
    pub fn reseed(
        self,
        meta: &SnapshotMeta,
        fill: impl FnOnce(&mut dyn Write) -> Result<(), Error>,
    ) -> Result<(), Error> {
        assert!(self.may_write, "a directory that was opened read-only must not be reseeded");
        let snapshots = self.snapshot_dir();
        staged::write(&snapshots, meta, fill)
            .and_then(|()| staged::verify(&snapshots))
            .inspect_err(|_| drop(staged::remove(&snapshots)))?;
        commit(&self.dir, self.node, meta)
    }
}
