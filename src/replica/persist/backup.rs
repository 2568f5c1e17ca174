//! Backup files: writing, verification and restore. Each streams, and holds one key at a time.
//!
//! A backup has the checksummed framing of a snapshot file. Its payload is:
//!
//! ```text
//! payload = format u64 | created_ms u64 | keys u64 | is_stale u64 | unapplied u64 | keyspace
//! ```

use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use raftkv_storage::fs::Place;
use raftkv_storage::keyspace::rdb_file::ExportOptions;
use raftkv_storage::keyspace::reshard::ShardBuilder;
use raftkv_storage::keyspace::{Keyspace, Preamble, View};
use raftkv_storage::snapshot::{Encoder, SnapshotReader};
use raftkv_storage::timeline::Purpose;
use raftkv_storage::types::{EntryId, NodeId, SnapshotMeta};
use raftkv_storage::{Error, data_dir};

use super::new_cluster::{self, NewCluster};
use super::state::State;

/// The version of the payload.
pub const FORMAT: u64 = 1;
const BUFFER_BYTES: usize = 64 << 10;

/// Metadata about when and how a backup was taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The last entry that it contains, the cluster id and the members.
    pub meta: SnapshotMeta,
    /// The node's wall clock, in Unix milliseconds.
    pub created_ms: u64,
    /// Whether it was taken without a read barrier.
    pub is_stale: bool,
    /// The number of entries that the node had logged but not applied.
    pub unapplied: u64,
}

/// Encodes a backup, and passes it to `sink` in non-empty chunks of about 256 KiB.
pub fn write(
    origin: &Origin,
    view: View,
    sink: impl FnMut(Vec<u8>) -> io::Result<()>,
) -> io::Result<()> {
    let mut encoder = Encoder::backup(&origin.meta, sink)?;
    let keys = view.len() as u64;
    let fields = [FORMAT, origin.created_ms, keys, origin.is_stale.into(), origin.unapplied];
    encoder.write_all(fields.map(u64::to_le_bytes).as_flattened())?;
    view.write_to(&mut encoder)?;
    encoder.finish()
}

/// The part of a backup that precedes its keys.
#[derive(Clone, Debug)]
pub struct Summary {
    /// When and how the backup was taken.
    pub origin: Origin,
    /// The number of keys in all databases.
    pub keys: u64,
    /// The log time and the cluster state.
    pub preamble: Preamble,
}

impl Summary {
    /// Returns the summary that a backup of `view` would have.
    #[must_use]
    pub fn of(origin: Origin, view: &View) -> Self {
        Self { origin, keys: view.len() as u64, preamble: view.preamble() }
    }
}

/// A backup whose keys have yet to be read.
pub struct Backup {
    summary: Summary,
    name: PathBuf,
    reader: SnapshotReader,
}

impl Backup {
    /// Reads the beginning of a backup. `name` stands for the input in errors.
    pub fn open(name: &Path, input: impl Read + Send + 'static) -> Result<Self, Error> {
        let mut reader = SnapshotReader::open_backup(name, input)?;
        let summary = read_summary(&mut reader).map_err(Error::reading(name))?;
        Ok(Self { summary, name: name.into(), reader })
    }

    /// Returns its summary.
    #[must_use]
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Verifies the remaining checksums, without decoding the keys.
    pub fn verify_checksums(mut self) -> Result<(), Error> {
        io::copy(&mut self.reader, &mut io::sink()).map(drop).map_err(Error::reading(&self.name))
    }

    /// Verifies the remaining checksums and every key. Returns the keyspace digest.
    pub fn verify(self) -> Result<u128, Error> {
        let mut input = BufReader::with_capacity(BUFFER_BYTES, self.reader);
        let decoded = self.summary.preamble.digest_keys(&mut input);
        decoded
            .and_then(|(keys, digest)| check_end(input, keys, self.summary.keys).map(|()| digest))
            .map_err(Error::reading(&self.name))
    }

    /// Reads all keys into memory.
    pub fn load(self) -> Result<State, Error> {
        let Self { summary: Summary { origin, keys, preamble }, name, reader } = self;
        let load = || {
            let mut start = Vec::new();
            preamble.write_to(&mut start)?;
            let mut input = BufReader::with_capacity(BUFFER_BYTES, start.chain(reader));
            let keyspace = Keyspace::read_from(&mut input)?;
            check_end(input, keyspace.view().len() as u64, keys).map(|()| keyspace)
        };
        Ok(State::new(load().map_err(Error::reading(&name))?, Some(origin.meta)))
    }

    /// Encodes the wanted keys as an RDB file. The output is valid only if this succeeds.
    pub fn export(
        self,
        options: ExportOptions,
        is_wanted: impl FnMut(&[u8]) -> bool,
        sink: impl FnMut(Vec<u8>) -> io::Result<()>,
    ) -> Result<(), Error> {
        let mut input = BufReader::with_capacity(BUFFER_BYTES, self.reader);
        let exported = self.summary.preamble.export_keys(&mut input, options, is_wanted, sink);
        exported
            .and_then(|keys| check_end(input, keys, self.summary.keys))
            .map_err(Error::reading(&self.name))
    }

    /// Adds the keys that belong to a new shard.
    pub fn add_to(self, shard: &mut ShardBuilder) -> Result<(), Error> {
        let mut input = BufReader::with_capacity(BUFFER_BYTES, self.reader);
        shard
            .add_encoded(&self.summary.preamble, &mut input)
            .and_then(|keys| check_end(input, keys, self.summary.keys))
            .map_err(Error::reading(&self.name))
    }

    /// Creates the data directory of a one-node cluster. Returns the entry that its log follows.
    /// With `fences`, the new cluster stops the old cluster's nodes.
    pub fn create(
        self,
        dir: &Place,
        node: NodeId,
        new: NewCluster,
        fences: bool,
    ) -> Result<EntryId, Error> {
        let Self { summary: Summary { origin, keys, mut preamble }, name, reader } = self;
        let old = new_cluster::take_version_offset(&mut preamble.cluster, origin.meta.last);
        let meta = new.first_snapshot(node, old, &name)?;
        preamble.cluster =
            new_cluster::inherit(preamble.cluster, &origin.meta, Purpose::of_request(fences));
        // The keys are validated as they pass, and copied without being encoded again.
        let copy = |mut output: &mut dyn Write| {
            preamble.write_to(&mut output)?;
            let mut input = BufReader::with_capacity(BUFFER_BYTES, Tee { input: reader, output });
            let found = preamble.check_keys(&mut input)?;
            check_end(input, found, keys)
        };
        data_dir::create_from_snapshot(dir, node, &meta, |output| {
            copy(output).map_err(Error::reading(&name))
        })?;
        Ok(meta.last)
    }
}

fn read_summary(reader: &mut SnapshotReader) -> io::Result<Summary> {
    let mut fields = [[0; 8]; 5];
    reader.read_exact(fields.as_flattened_mut())?;
    let [format, created_ms, keys, is_stale, unapplied] = fields.map(u64::from_le_bytes);
    if format != FORMAT {
        let reason = format!("backup format {format} needs a newer version of raftkv");
        return Err(io::Error::other(reason));
    }
    let (preamble, meta) = (Preamble::read_from(reader)?, reader.meta().clone());
    if preamble.applied > meta.last.index {
        return Err(io::Error::other("corrupt backup: its applied index is beyond its last entry"));
    }
    let origin = Origin { meta, created_ms, is_stale: is_stale != 0, unapplied };
    Ok(Summary { origin, keys, preamble })
}

/// Reads the end of the payload, which verifies the footer.
fn check_end(mut input: impl Read, found: u64, expected: u64) -> io::Result<()> {
    if input.read(&mut [0])? > 0 {
        return Err(io::Error::other("corrupt backup: trailing bytes after the keyspace"));
    }
    if found != expected {
        let reason = format!("corrupt backup: found {found} keys, expected {expected}");
        return Err(io::Error::other(reason));
    }
    Ok(())
}

/// A reader that copies the bytes that it reads.
pub struct Tee<R, W> {
    pub input: R,
    pub output: W,
}

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(bytes)?;
        self.output.write_all(&bytes[..length])?;
        Ok(length)
    }
}
