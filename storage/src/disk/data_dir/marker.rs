//! Marker files: small texts beside the log, which are replaced atomically and durably.

use std::io::Read;

use crate::disk::error::Error;
use crate::disk::fs::{FileReader, Place, TEMPORARY};

const BYTES_MAX: u64 = 1 << 20;

/// A marker file of a data directory. `docs/internals/storage-formats.md` lists their contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marker {
    /// The replica differs from the majority.
    Diverged,
    /// How often the node's id had been removed before it joined.
    Incarnation,
    /// The keys by which nodes without TLS recognise each other.
    Keyring,
    /// The node was removed from its cluster.
    Removed,
    /// Whether a restored cluster still waits for its peers.
    Restored,
    /// The users that were defined by flags at earlier starts.
    Seeds,
    /// A restored or recovered cluster has fenced this one.
    Superseded,
    /// The node requires TLS of its peers.
    Tls,
    /// The secret that proves access to the directory.
    Token,
    /// The cluster has users, so the node refuses clients while it loads.
    Users,
    /// The last known group of each shard.
    Shards,
    /// The node is restarting to promote its site.
    Promote,
    /// The ID of the cluster that fenced this node's old cluster and took the node as a member.
    Successor,
    /// The node returns to its old cluster if the promotion that it takes part in fails.
    Candidate,
    /// The node is restarting to return to its old cluster.
    Return,
    /// The highest revision that the node knows any cluster of its deployment to have served.
    Served,
    /// The node was restored or recovered with `--replace`, and has not served yet.
    Replace,
    /// The members of the cluster that a restored or recovered node replaces, until it serves.
    Peers,
}

impl Marker {
    /// The markers that are deleted before the data. Without `Tls`, a node that rejoins would
    /// accept plaintext for a time.
    pub(super) const OF_DATA: [Self; 14] = {
        use Marker::*;
        [
            Candidate,
            Diverged,
            Incarnation,
            Keyring,
            Replace,
            Restored,
            Return,
            Seeds,
            Served,
            Shards,
            Successor,
            Superseded,
            Token,
            Users,
        ]
    };

    /// Returns the name of the file.
    #[must_use]
    pub fn name(self) -> String {
        format!("{self:?}").to_uppercase()
    }

    /// Returns the text, or `None` if there is no such file.
    pub fn read(self, dir: impl Into<Place>) -> Result<Option<String>, Error> {
        let (path, mut bytes) = (dir.into().join(self.name()), Vec::new());
        if !path.is_present()? {
            return Ok(None);
        }
        let file = FileReader::new(path.open()?);
        file.take(BYTES_MAX).read_to_end(&mut bytes).map_err(Error::io("read", &path))?;
        Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// Sets the text, or deletes the file. An unchanged file is not written.
    pub fn write(self, dir: impl Into<Place>, text: Option<&str>) -> Result<(), Error> {
        let (dir, name) = (dir.into(), self.name());
        let (path, temporary) = (dir.join(&name), dir.join(name + TEMPORARY));
        temporary.purge()?;
        match text {
            _ if self.read(&dir).is_ok_and(|stored| stored.as_deref() == text) => Ok(()),
            Some(text) => path.replace(&temporary, text),
            None => path.purge().and_then(|()| dir.sync_dir()),
        }
    }
}
