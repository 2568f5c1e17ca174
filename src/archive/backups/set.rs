//! Backup sets: a directory or prefix with one backup for each shard, and a manifest.
//!
//! The manifest is written last, and names its files. Each run has its own file names, so the
//! manifest replaces a set atomically.

use std::io::{Read, Write};

use raftkv_replica::persist::backup::Origin;
use raftkv_storage::keyspace::slots::Shard;
use serde::{Deserialize, Serialize};

use super::object::unpack;
use crate::Archive;
use crate::error::Error;

const MANIFEST: &str = "raftkv-manifest";
const FORMAT: u64 = 1;
const MANIFEST_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub struct Manifest {
    format: u64,
    /// One for each shard, in order.
    pub shards: Vec<SetFile>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SetFile {
    pub file: String,
    pub backup: BackupId,
}

/// The fields that uniquely identify a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupId {
    cluster: Option<String>,
    index: u64,
    created_ms: u64,
}

impl BackupId {
    pub fn of(Origin { meta, created_ms, .. }: &Origin) -> Self {
        let cluster = meta.configuration.cluster.map(|id| id.to_string());
        Self { cluster, index: meta.last.index, created_ms: *created_ms }
    }
}

impl Manifest {
    pub fn new(shards: Vec<SetFile>) -> Self {
        Self { format: FORMAT, shards }
    }

    /// Returns whether this set is from the same clusters as `other`, and has later entries.
    pub fn is_ahead_of(&self, other: &Self) -> bool {
        let mut pairs = self.shards.iter().zip(&other.shards).map(|(a, b)| (&a.backup, &b.backup));
        self.shards.len() == other.shards.len()
            && pairs.clone().all(|(a, b)| a.cluster == b.cluster && a.index >= b.index)
            && pairs.any(|(a, b)| a.index > b.index)
    }

    /// Returns the name of a shard's file: a shard prefix and `name`, the usual name of a backup.
    pub fn file_name(shard: Shard, name: &str) -> String {
        format!("shard-{}-of-{}-{name}", shard.index(), shard.count())
    }
}

fn is_file_name(name: &str) -> bool {
    let is_plain = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-.".contains(&it));
    is_plain && name.starts_with("shard-") && name.ends_with(".backup")
}

impl Archive {
    /// Returns whether a complete set has been written here.
    pub fn has_manifest(&self) -> Result<bool, Error> {
        // S3 refuses HEAD for a missing object, unless the caller may list the whole bucket.
        Ok(self.store.list().wait()?.objects.iter().any(|(name, _)| name == MANIFEST))
    }

    /// Returns whether a file of a set is here.
    pub fn has_set_files(&self) -> Result<bool, Error> {
        Ok(self.store.list().wait()?.objects.iter().any(|(name, _)| is_file_name(name)))
    }

    /// Reads the manifest, if any. A local one may be unencrypted even if keys are configured.
    pub fn manifest(&self, is_local: bool) -> Result<Option<Manifest>, Error> {
        let objects = self.store.list().wait()?.objects;
        let Some((_, size)) = objects.iter().find(|it| it.0 == MANIFEST) else { return Ok(None) };
        let place = self.store.join(MANIFEST);
        let (object, mut text) = (&place.to_string(), Vec::new());
        let input = unpack(object, place.read(*size)?, &self.keys)?;
        if !is_local {
            input.check_encrypted(&self.keys)?;
        }
        let read = input.take(MANIFEST_BYTES_MAX).read_to_end(&mut text);
        read.map_err(|error| Error::from_io(object, error))?;
        let manifest: Manifest =
            serde_json::from_slice(&text).map_err(|error| Error::damaged(object, error))?;
        if manifest.format != FORMAT {
            return Err(Error::Refused(format!("{object} needs a newer version of raftkv")));
        }
        let has_count = (2..=usize::from(Shard::COUNT_MAX)).contains(&manifest.shards.len());
        match has_count && manifest.shards.iter().all(|it| is_file_name(&it.file)) {
            true => Ok(Some(manifest)),
            false => Err(Error::damaged(object, "it does not name one file for each shard")),
        }
    }

    pub fn put_manifest(&self, manifest: &Manifest) -> Result<(), Error> {
        let place = self.store.join(MANIFEST);
        let text = serde_json::to_vec_pretty(manifest).expect("a manifest is valid JSON");
        let mut upload = place.create()?.encrypted(&self.keys)?;
        upload.write_all(&text).map_err(|error| Error::from_io(&place.to_string(), error))?;
        upload.finish().map(drop)
    }

    /// Deletes files of a set, and its directory if that is then empty.
    pub fn delete_set_files(&self, files: Vec<SetFile>) -> Result<(), Error> {
        self.store.delete(files.into_iter().map(|it| it.file).collect())
    }
}
