//! Verifies and decodes a snapshot received from the leader, before Raft decides to install it.

use std::fmt::Debug;

use raftkv_raft::Envelope;
use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::snapshot::Received;

/// A snapshot from the leader: verified and decoded, but not yet installed.
#[derive(Debug)]
pub struct ReceivedSnapshot {
    /// The `InstallSnapshot` message to pass to Raft.
    pub envelope: Envelope,
    /// The temporary file.
    pub file: Received,
    /// The decoded contents.
    pub keyspace: Keyspace,
    _permit: Box<dyn Debug + Send + Sync>,
}

impl ReceivedSnapshot {
    /// Takes a file that [`restore`](super::recovery::restore) has decoded. `permit` is dropped
    /// with the result, which lets the caller limit how many snapshots are in memory.
    pub fn new(
        (mut file, keyspace): (Received, Keyspace),
        envelope: Envelope,
        permit: impl Debug + Send + Sync + 'static,
    ) -> Self {
        file.feature_level = keyspace.cluster().level.0;
        Self { envelope, file, keyspace, _permit: Box::new(permit) }
    }
}
