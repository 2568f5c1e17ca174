//! Adoption: moves a restored directory into another cluster that was restored from the same data.
//!
//! Only the header of the first snapshot changes. The node is then a follower that holds the
//! beginning of that cluster's log, and needs no copy of the data.

use std::io::{self, Write};

use raftkv_storage::Error;
use raftkv_storage::data_dir::Survivor;
use raftkv_storage::fs::Place;
use raftkv_storage::snapshot::{self, SnapshotReader};
use raftkv_storage::types::{Configuration, SnapshotMeta};

use super::backup::Tee;
use crate::timeline::Origin;

/// Returns the hash of a snapshot's payload, and copies the payload to `output`.
pub fn hash_payload(snapshot: &Place, output: impl Write) -> Result<u128, Error> {
    let mut input = Tee { input: SnapshotReader::open(snapshot)?, output };
    let mut hasher = Hasher(sha1_smol::Sha1::new());
    io::copy(&mut input, &mut hasher).map_err(Error::reading(snapshot))?;
    let [hash @ .., _, _, _, _] = hasher.0.digest().bytes();
    Ok(u128::from_be_bytes(hash))
}

/// Atomically gives a stopped node the first snapshot of `origin`, and drops its log. Changes
/// nothing unless its own snapshot has the same payload.
pub fn adopt(dir: Place, origin: Origin) -> Result<(), Error> {
    let survivor = Survivor::open(dir, true)?;
    let snapshots = survivor.snapshot_dir();
    let differs = || Error::refused(&snapshots, "the restored snapshot has been replaced");
    let own = snapshot::latest(&snapshots)?.ok_or_else(differs)?;
    let configuration =
        Configuration { cluster: Some(origin.cluster), ..Configuration::bootstrap([origin.voter]) };
    survivor.reseed(&SnapshotMeta { last: origin.last, configuration }, |output| {
        let is_equal = hash_payload(&own.place, output)? == origin.payload_hash;
        is_equal.then_some(()).ok_or_else(differs)
    })
}

struct Hasher(sha1_smol::Sha1);

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
