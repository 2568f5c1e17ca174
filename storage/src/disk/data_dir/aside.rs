//! Keeps a node's data in a `superseded-CLUSTER` subdirectory when the node changes its cluster,
//! and takes it back if a promotion is given up.

use std::io::{ErrorKind, Read};

use super::identity::Identity;
use super::{DataDir, Marker};
use crate::disk::error::Error;
use crate::disk::fs::{FileReader, Kind, Place};
use crate::disk::vote::VoteFile;
use crate::types::{ClusterId, HardState};

/// The markers that belong to the data, and move with it.
const MOVED: [Marker; 2] = [Marker::Diverged, Marker::Incarnation];

impl DataDir {
    /// Returns the subdirectory for the data of `old`, when the node leaves it for `successor`.
    fn aside(&self, old: ClusterId, successor: ClusterId) -> Result<Place, Error> {
        let (mut name, mark) = (format!("superseded-{old}"), format!("{successor}\n"));
        // A node can leave one cluster several times.
        while Marker::Successor.read(self.place.join(&name))?.is_some_and(|it| it != mark) {
            name += "-again";
        }
        Ok(self.place.join(name))
    }

    /// Moves the data into a subdirectory, and returns its path. The node becomes a recovering
    /// member of `successor` with an empty log. IDENTITY changes last, so if it is unchanged after
    /// a crash, repeat the call.
    pub fn move_aside(&mut self, successor: ClusterId) -> Result<Place, Error> {
        // Data that was kept from an earlier time in `successor` is final. When the node leaves
        // that cluster again, it must not take such a directory for an interrupted move.
        for (name, kept) in self.place.list()? {
            if name.trim_end_matches("-again") == format!("superseded-{successor}") {
                Marker::Successor.write(&kept, Some("-\n"))?;
            }
        }
        self.leave_for(successor)
    }

    fn leave_for(&mut self, successor: ClusterId) -> Result<Place, Error> {
        let Some(identity @ Identity { cluster: Some(old), .. }) = self.identity else {
            return Err(Error::refused(&self.place, "belongs to no cluster"));
        };
        let aside = self.aside(old, successor)?;
        aside.create_dir()?;
        Marker::Successor.write(&aside, Some(&format!("{successor}\n")))?;
        if !aside.join("IDENTITY").is_present()? {
            Marker::Superseded.write(&aside, Some(""))?;
            for marker in MOVED {
                marker.write(&aside, marker.read(&self.place)?.as_deref())?;
            }
            VoteFile::create(aside.join("VOTE"), self.hard_state(), self.is_recovering(), 0)?;
            identity.store(&aside.join("IDENTITY"))?;
        }
        for name in ["wal", "snapshots"] {
            move_files(&self.place.join(name), &aside.join(name))?;
        }
        for marker in MOVED.into_iter().chain([Marker::Superseded]) {
            marker.write(&self.place, None)?;
        }
        self.create_vote(HardState::default(), true, self.lease_grant_us())?;
        self.write(Identity { cluster: Some(successor), ..identity })?;
        Ok(aside)
    }

    /// Leaves `promoted`, whose data is moved aside, and takes back the data of its `parent`. If
    /// that data is gone, the node becomes a recovering member. After a crash, repeat the call
    /// before the log is opened.
    pub fn move_back(&mut self, promoted: ClusterId, parent: ClusterId) -> Result<(), Error> {
        if self.cluster() == Some(promoted) {
            self.leave_for(parent)?;
        }
        let aside = self.aside(parent, promoted)?;
        if aside.join("IDENTITY").is_present()? {
            let identity = Identity::load(&aside.join("IDENTITY"))?;
            if identity.cluster != Some(parent) {
                return Err(Error::refused(&aside, "it now holds another cluster; move it away"));
            }
            for name in ["wal", "snapshots"] {
                move_files(&aside.join(name), &self.place.join(name))?;
            }
            for marker in MOVED {
                marker.write(&self.place, marker.read(&aside)?.as_deref())?;
            }
            let vote = VoteFile::open(aside.join("VOTE"))?;
            self.create_vote(vote.hard_state(), vote.is_recovering(), self.lease_grant_us())?;
            self.write(identity)?;
            aside.join("IDENTITY").remove()?;
        }
        // Only the emptied directories and the small files remain.
        ["wal", "snapshots"].into_iter().try_for_each(|name| aside.join(name).purge())?;
        aside.purge_files(|_| true)?;
        aside.purge()
    }
}

/// Moves a directory's files. The directory stays, because it may be a mount point or a link.
pub(super) fn move_files(from: &Place, to: &Place) -> Result<(), Error> {
    if !from.is_present()? {
        return Ok(());
    }
    to.create_dir()?;
    for (name, file) in from.list()? {
        if file.kind()? == Kind::Directory {
            continue;
        }
        match file.rename(&to.join(&name)) {
            Err(Error::Io { source, .. }) if source.kind() == ErrorKind::CrossesDevices => {
                copy(&file, &to.join(&name))?;
                file.purge()?;
            }
            result => result?,
        }
    }
    to.sync_dir()?;
    from.sync_dir()
}

/// Copies a file durably, over any partial copy.
fn copy(from: &Place, to: &Place) -> Result<(), Error> {
    to.purge()?;
    let (mut input, output) = (FileReader::new(from.open()?), to.create()?);
    let (mut buffer, mut offset) = (vec![0; 1 << 20], 0);
    while let bytes @ 1.. = input.read(&mut buffer).map_err(Error::io("read", from))? {
        output.write_all_at(&buffer[..bytes], offset).map_err(Error::io("write", to))?;
        offset += bytes as u64;
    }
    output.sync_all().map_err(Error::io("sync", to))?;
    to.dir().sync_dir()
}
