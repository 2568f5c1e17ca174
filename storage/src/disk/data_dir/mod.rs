//! Data directory: belongs to one node of one cluster, and is locked by one process.
//!
//! ```text
//!   data/A/            mode 0700
//!     LOCK             locked for the lifetime of the process
//!     IDENTITY         format, node id and cluster id, as checksummed text
//!     VOTE             term, vote, recovery mark, newest segment, longest lease grant
//!     wal/             the write-ahead log
//!     snapshots/       the snapshots
//!     *.damaged-1      data quarantined by a repair
//!     superseded-ID/   the data directory that the node had in a fenced cluster
//!     RESTORING        present during a restore
//!     IDENTITY.new     present while a forced recovery replaces the other files
//! ```

mod aside;
mod identity;
mod marker;
mod replace;
mod reseed;

use tracing::warn;

use self::identity::{FORMAT, FORMAT_MAX, Identity};
pub use self::marker::Marker;
pub use self::replace::{
    await_restore, check_replaceable, discard_restore, keep_old_data, set_old_members, set_takeover,
};
pub use self::reseed::{Survivor, check_unused, create_from_snapshot, discard_interrupted_restore};
use super::error::Error;
use super::fs::{Check, Guard, Place};
use super::snapshot;
use super::vote::{FIRST_SEGMENT, UNKNOWN_LEASE_GRANT, VoteFile};
use crate::types::{ClusterId, HardState, NodeId};

/// A locked data directory. The lock is held until this is dropped.
#[derive(Debug)]
pub struct DataDir {
    place: Place,
    /// `None` if IDENTITY is damaged and not yet repaired.
    identity: Option<Identity>,
    /// The lowest format in which IDENTITY is written.
    format_floor: u8,
    node: NodeId,
    /// `None` if VOTE is unreadable and not yet repaired.
    vote: Option<VoteFile>,
    _lock: Box<dyn Guard>,
}

impl DataDir {
    /// Opens or creates the data directory of this node. One that belongs to another node, is in
    /// use, or is damaged, is refused.
    pub fn open(place: impl Into<Place>, node: NodeId) -> Result<Self, Error> {
        Self::open_with(place.into(), node, Err)
    }

    /// Opens the directory even if IDENTITY or VOTE is damaged. Nothing changes until
    /// [`DataDir::record_vote`] and [`DataDir::record_identity`] rewrite them.
    pub fn open_for_repair(place: impl Into<Place>, node: NodeId) -> Result<Self, Error> {
        Self::open_with(place.into(), node, |error| {
            if !error.is_damage() {
                return Err(error);
            }
            warn!(%error, "found corruption; attempting repair");
            Ok(())
        })
    }

    /// `on_error` decides whether an unreadable IDENTITY or VOTE is tolerated.
    fn open_with(
        place: Place,
        node: NodeId,
        on_error: impl Fn(Error) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        place.create_dir()?;
        let lock = reseed::lock(&place)?;
        reseed::resume(&place)?;
        place.join("LOCK").watch(Check::EverySync);
        place.take_over(|name| ["IDENTITY.tmp", "VOTE.tmp"].contains(&name))?;
        place.disable_copy_on_write()?;
        let mut dir =
            Self { place, identity: None, format_floor: FORMAT, node, vote: None, _lock: lock };
        if dir.is_new()? {
            // IDENTITY is written last: it marks the directory as initialised.
            dir.create_vote(HardState::default(), false, 0)?;
            dir.record_identity(None)?;
        } else {
            let tolerated = |error| on_error(error).map(|()| None);
            dir.identity = dir.read_identity().map(Some).or_else(tolerated)?;
            dir.vote_file().disable_copy_on_write()?;
            let tolerated = |error| on_error(error).map(|()| None);
            dir.vote = VoteFile::open(dir.vote_file()).map(Some).or_else(tolerated)?;
            if dir.identity.is_some() {
                dir.identity_file().watch(Check::EverySync);
            }
            if dir.vote.is_some() {
                dir.vote_file().watch(Check::EverySync);
            }
        }
        let snapshots = dir.snapshot_dir();
        if snapshots.is_present()? {
            snapshots.take_over(snapshot::is_temporary)?;
        }
        Ok(dir)
    }

    /// Fails if a file that recovery needs was removed, renamed, replaced or truncated.
    /// Call it between a sync and its acknowledgement.
    pub fn check_files(&self, check: Check) -> Result<(), Error> {
        self.place.check_watched(check)
    }

    /// Returns the directory of the log.
    #[must_use]
    pub fn wal_dir(&self) -> Place {
        self.place.join("wal")
    }

    /// Returns the directory of the snapshots.
    #[must_use]
    pub fn snapshot_dir(&self) -> Place {
        self.place.join("snapshots")
    }

    /// Returns the cluster id, once it is known. It never changes.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.identity.and_then(|identity| identity.cluster)
    }

    /// Returns the term and vote in VOTE, or the defaults if it is unreadable.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.vote.as_ref().map_or(HardState::default(), VoteFile::hard_state)
    }

    /// Returns whether the node may lack entries that it has acknowledged.
    #[must_use]
    pub fn is_recovering(&self) -> bool {
        // An intact log may have been recreated after a loss, which only VOTE would show.
        self.vote.as_ref().is_none_or(VoteFile::is_recovering)
    }

    /// Returns the longest lease grant that this node may have given, in microseconds; `u64::MAX`
    /// if VOTE is unreadable.
    #[must_use]
    pub fn lease_grant_us(&self) -> u64 {
        self.vote.as_ref().map_or(UNKNOWN_LEASE_GRANT, VoteFile::lease_grant_us)
    }

    /// Durably records the duration of lease grants. Call it before giving the first one.
    pub fn record_lease_grant(&mut self, lease_grant_us: u64) -> Result<(), Error> {
        self.vote.as_mut().map_or(Ok(()), |vote| vote.record_lease_grant(lease_grant_us))
    }

    /// Returns the number of the newest log segment that VOTE records.
    #[must_use]
    pub fn segment(&self) -> u64 {
        self.vote.as_ref().map_or(FIRST_SEGMENT, VoteFile::segment)
    }

    /// Durably records the number of the newest log segment. Call it before acknowledging anything
    /// in that segment. Older formats have no field for it.
    pub fn record_segment(&mut self, segment: u64) -> Result<(), Error> {
        if self.identity.is_none_or(|identity| identity.format < FORMAT) {
            return Ok(());
        }
        self.vote.as_mut().map_or(Ok(()), |vote| vote.record_segment(segment))
    }

    /// Returns whether IDENTITY exists and is intact.
    #[must_use]
    pub fn has_identity(&self) -> bool {
        self.identity.is_some()
    }

    /// Fails unless VOTE is intact, so that the term and vote are known without the log.
    pub fn check_vote(&self) -> Result<(), Error> {
        match &self.vote {
            Some(vote) => vote.check(),
            None => VoteFile::open(self.vote_file())?.check(),
        }
    }

    /// Durably records the node id and the cluster id. Fails if another cluster id is already
    /// recorded.
    pub fn record_identity(&mut self, cluster: Option<ClusterId>) -> Result<(), Error> {
        let cluster_now = cluster.or(self.cluster());
        let identity = Identity { node: self.node, cluster: cluster_now, format: self.format() };
        match (self.cluster(), cluster) {
            (Some(known), Some(cluster)) if known != cluster => {
                let reason = format!("belongs to cluster {known}, not {cluster}; check --data-dir");
                Err(Error::refused(&self.place, reason))
            }
            _ if self.identity == Some(identity) => Ok(()),
            _ => self.write(identity),
        }
    }

    /// Returns the highest cluster feature level whose entries and snapshots may be written here.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        u32::from(self.format().saturating_sub(FORMAT)) + 1
    }

    /// Durably raises the format so that the directory may hold data of this feature level, which
    /// makes older versions refuse it. The format is never lowered. If IDENTITY is damaged, the
    /// next [`DataDir::record_identity`] writes it. A no-space error can be retried.
    pub fn record_feature_level(&mut self, level: u32) -> Result<(), Error> {
        let format = FORMAT + level.saturating_sub(1).min((FORMAT_MAX - FORMAT).into()) as u8;
        if format > self.format() {
            match self.identity {
                Some(identity) => self.write(Identity { format, ..identity })?,
                None => self.format_floor = format,
            }
        }
        Ok(())
    }

    fn format(&self) -> u8 {
        self.identity.map_or(0, |identity| identity.format).max(self.format_floor)
    }

    /// Durably records the term, the vote and the recovery mark.
    pub fn record_vote(&mut self, hard_state: HardState, is_recovering: bool) -> Result<(), Error> {
        match &mut self.vote {
            Some(vote) => vote.record(hard_state, is_recovering),
            None => self.create_vote(hard_state, is_recovering, self.lease_grant_us()),
        }
    }

    /// Quarantines a corrupt log or snapshot directory by renaming it. Stores the recovery mark
    /// first, because acknowledged data is lost. Fails unless VOTE is intact.
    pub fn quarantine(&mut self, damaged: &Place) -> Result<Place, Error> {
        self.check_vote()?;
        // Replace VOTE atomically: without the log, a torn slot would look like corruption.
        let (hard_state, lease_grant_us) = (self.hard_state(), self.lease_grant_us());
        self.create_vote(hard_state, true, lease_grant_us)?;
        for number in 1_u32.. {
            let mut name = damaged.file_name().unwrap_or_default().to_owned();
            name.push(format!(".damaged-{number}"));
            let quarantined = self.place.join(name);
            if !quarantined.is_present()? {
                damaged.rename(&quarantined)?;
                return Ok(quarantined);
            }
        }
        unreachable!("ran out of quarantine directory names")
    }

    /// Deletes the log, the snapshots, the identity and the markers. After a crash, the directory
    /// either counts as new or still has its identity, so the call can be repeated.
    pub fn discard(mut self) -> Result<(), Error> {
        Marker::OF_DATA.iter().try_for_each(|marker| marker.write(&self.place, None))?;
        for dir in [self.wal_dir(), self.snapshot_dir()] {
            dir.purge_files(|_| true)?;
            dir.purge()?;
        }
        self.create_vote(HardState::default(), false, 0)?;
        self.identity_file().remove()?;
        self.vote_file().remove()?;
        // This marker goes last: it keeps the node from starting on partly deleted data.
        Marker::Removed.write(&self.place, None)
    }

    /// Returns the node that owns a directory, which may be in use.
    pub fn owner(place: &Place) -> Result<NodeId, Error> {
        if !place.join("IDENTITY").is_present()? {
            return Err(Error::refused(
                place,
                "not a raftkv data directory: it has no IDENTITY file",
            ));
        }
        Ok(Identity::load(&place.join("IDENTITY"))?.node)
    }

    fn create_vote(
        &mut self,
        hard_state: HardState,
        is_recovering: bool,
        lease_grant_us: u64,
    ) -> Result<(), Error> {
        self.vote =
            Some(VoteFile::create(self.vote_file(), hard_state, is_recovering, lease_grant_us)?);
        self.vote_file().watch(Check::EverySync);
        Ok(())
    }

    fn identity_file(&self) -> Place {
        self.place.join("IDENTITY")
    }

    fn vote_file(&self) -> Place {
        self.place.join("VOTE")
    }

    /// Returns whether the directory was never initialised. An empty VOTE may exist, because it is
    /// created before IDENTITY.
    fn is_new(&self) -> Result<bool, Error> {
        if self.identity_file().is_present()?
            || self.wal_dir().is_present()?
            || self.snapshot_dir().is_present()?
        {
            return Ok(false);
        }
        let vote = self.vote_file();
        Ok(!vote.is_present()? || VoteFile::open(vote)?.hard_state() == HardState::default())
    }

    fn read_identity(&self) -> Result<Identity, Error> {
        let identity = Identity::load(&self.identity_file())?;
        if identity.node != self.node {
            let (owner, node) = (identity.node, self.node);
            let reason =
                format!("belongs to node {owner}, not {node}; check --data-dir and --node-id");
            return Err(Error::refused(&self.place, reason));
        }
        Ok(identity)
    }

    fn write(&mut self, identity: Identity) -> Result<(), Error> {
        let path = self.identity_file();
        identity.store(&path)?;
        path.watch(Check::EverySync);
        self.identity = Some(identity);
        Ok(())
    }
}
