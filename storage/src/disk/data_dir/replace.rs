//! The steps with which a restore takes the place of a node's data, without deleting that data.

use super::aside::move_files;
use super::identity::Identity;
use super::marker::Marker;
use super::reseed::{RESTORING, abandon_restore, check_unused, lock};
use crate::disk::error::Error;
use crate::disk::fs::{Guard, Kind, Place};

/// The start of the name of each subdirectory that holds a node's earlier data.
pub(super) const KEPT_PREFIX: &str = "superseded-";
/// The name of such a subdirectory until all files are in it.
const INCOMPLETE: &str = "superseded-incomplete";

/// Returns whether the directory has files of a node, which may be damaged or partly moved.
fn has_node(dir: &Place) -> Result<bool, Error> {
    if dir.kind()? != Kind::Directory || dir.join(RESTORING).is_present()? {
        return Ok(false);
    }
    let names = dir.list()?;
    let has = |wanted: &str| names.iter().any(|(name, _)| name == wanted);
    let is_used = ["IDENTITY", "VOTE", "LOCK", "wal"].into_iter().any(has);
    Ok(has(INCOMPLETE) || is_used && check_unused(dir).is_err())
}

fn lock_stopped(dir: &Place) -> Result<Box<dyn Guard>, Error> {
    let running = || Error::refused(dir, "in use by a running node; stop it first");
    dir.join("LOCK").lock()?.ok_or_else(running)
}

/// Fails unless the directory is unused, or that of a stopped node. Returns whether it is a node's.
pub fn check_replaceable(dir: &Place) -> Result<bool, Error> {
    if !has_node(dir)? {
        return check_unused(dir).map(|()| false);
    }
    // Locking creates the file. Without one, no node is running.
    if dir.join("LOCK").is_present()? {
        lock_stopped(dir)?;
    }
    Ok(true)
}

/// Moves a stopped node's files into a new subdirectory, and returns that. It is a complete data
/// directory. After a crash the node refuses to start, and the call can be repeated.
pub fn keep_old_data(dir: &Place) -> Result<Option<Place>, Error> {
    if !has_node(dir)? {
        return Ok(None);
    }
    let (_lock, incomplete) = (lock_stopped(dir)?, dir.join(INCOMPLETE));
    incomplete.create_dir()?;
    for name in ["wal", "snapshots"] {
        move_files(&dir.join(name), &incomplete.join(name))?;
    }
    // IDENTITY moves last. Without it, the remaining files would look like a new node.
    let mut files = dir.list()?;
    files.sort_by_key(|(name, _)| name == "IDENTITY");
    for (name, file) in files {
        if name != "LOCK" && file.kind()? == Kind::File {
            file.rename(&incomplete.join(name))?;
        }
    }
    dir.sync_dir()?;
    let cluster = Identity::load(&incomplete.join("IDENTITY")).ok().and_then(|it| it.cluster);
    let mut name = KEPT_PREFIX.to_owned() + &cluster.map_or("unknown".into(), |id| id.to_string());
    while dir.join(&name).is_present()? {
        name += "-again";
    }
    incomplete.rename(&dir.join(&name))?;
    Ok(Some(dir.join(name)))
}

/// Makes a node refuse the unused directory until a restore has filled it. Otherwise the nodes of a
/// cluster whose restore has failed could be started, and would found an empty cluster.
pub fn await_restore(dir: &Place) -> Result<(), Error> {
    check_unused(dir)?;
    if !dir.join(RESTORING).is_present()? {
        dir.join(RESTORING).create()?;
    }
    dir.sync_dir()
}

/// Sets or deletes the marker `REPLACE`. Call it before the new cluster is created, so that a crash
/// cannot leave a node that takes over without looking for its parent.
pub fn set_takeover(dir: &Place, text: Option<&str>) -> Result<(), Error> {
    set_marker(dir, Marker::Replace, text)
}

/// Sets or deletes the marker `PEERS`, also before the new cluster is created.
pub fn set_old_members(dir: &Place, text: Option<&str>) -> Result<(), Error> {
    set_marker(dir, Marker::Peers, text)
}

fn set_marker(dir: &Place, marker: Marker, text: Option<&str>) -> Result<(), Error> {
    if text.is_some() {
        dir.create_dir()?;
    }
    if dir.kind()? == Kind::Directory { marker.write(dir, text) } else { Ok(()) }
}

/// Empties a restored directory whose data has never been served. After a crash, the directory
/// counts as an interrupted restore.
pub fn discard_restore(dir: &Place) -> Result<(), Error> {
    let _lock = lock(dir)?;
    dir.join(RESTORING).create()?;
    dir.sync_dir()?;
    Marker::OF_DATA.iter().try_for_each(|marker| marker.write(dir, None))?;
    abandon_restore(dir, true)
}
