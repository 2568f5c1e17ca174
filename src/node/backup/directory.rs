//! The files of scheduled backups: names, encryption, atomic creation and retention.
//!
//! A name is `raftkv-TIME-NODE-CLUSTER.backup`. A schedule touches only the files with its own node
//! and cluster id, so nodes and clusters can share a directory.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;
use bytes::Bytes;
use raftkv_ops::archive::{self, Keys, Packer};
use raftkv_ops::persist::backup::Backup;
use raftkv_storage::fs::{DirectReader, FileWriter};
use raftkv_storage::types::{ClusterId, NodeId};
use tokio::sync::mpsc;

const PREFIX: &str = "raftkv-";

/// Creates the directory if it is missing.
pub(super) fn create(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// The backups of one node of one cluster. All methods block.
#[derive(Clone, Debug)]
pub(super) struct Directory {
    dir: PathBuf,
    suffix: String,
    /// Without any, the files are plain backups.
    keys: Keys,
}

impl Directory {
    pub(super) fn new(dir: PathBuf, node: NodeId, cluster: ClusterId, keys: Keys) -> Self {
        Self { dir, suffix: format!("-{node}-{cluster}.backup"), keys }
    }

    fn name(&self, time: SystemTime) -> String {
        // Some file systems and tools reject colons.
        let time = humantime::format_rfc3339_millis(time.max(UNIX_EPOCH)).to_string();
        format!("{PREFIX}{}{}", time.replace(':', "-"), self.suffix)
    }

    fn time_of(&self, name: &str) -> Option<SystemTime> {
        let (date, time) =
            name.strip_prefix(PREFIX)?.strip_suffix(&self.suffix)?.split_once('T')?;
        let time = humantime::parse_rfc3339(&format!("{date}T{}", time.replace('-', ":"))).ok()?;
        (self.name(time) == name).then_some(time)
    }

    /// Returns the times of the backups, newest first.
    pub(super) fn list(&self) -> io::Result<Vec<SystemTime>> {
        let mut times = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            times.extend(entry?.file_name().to_str().and_then(|name| self.time_of(name)));
        }
        times.sort_unstable_by(|one, other| other.cmp(one));
        Ok(times)
    }

    /// Stores a backup stream. The file gets its name once it is durable and has been read back.
    pub(super) fn store(
        &self,
        time: SystemTime,
        mut chunks: mpsc::Receiver<Bytes>,
    ) -> anyhow::Result<PathBuf> {
        create(&self.dir)?;
        // With a fixed name, crashes leave at most one temporary file.
        let name = format!(".partial{}.tmp", self.suffix);
        let _ = fs::remove_file(self.dir.join(&name));
        let mut builder = tempfile::Builder::new();
        let temporary = builder.prefix(&name).rand_bytes(0).tempfile_in(&self.dir)?;
        // The log may be on the same disk, so write in small synced steps.
        let mut file = Paced(FileWriter::new(Box::new(temporary.reopen()?))?);
        let mut chunks = std::iter::from_fn(|| chunks.blocking_recv());
        if self.keys.is_empty() {
            chunks.try_for_each(|chunk| file.write_all(&chunk))?;
        } else {
            let mut packer = Packer::new(&mut file, "", &self.keys)?;
            chunks.try_for_each(|chunk| packer.write_all(&chunk))?;
            packer.finish()?;
        }
        file.0.finish()?;
        let written = DirectReader::new(Box::new(temporary.reopen()?))?;
        let written = archive::unpack(&temporary.path().to_string_lossy(), written, &self.keys)?;
        Backup::open(temporary.path(), written)?.verify_checksums()?;
        let path = self.dir.join(self.name(time));
        temporary.persist(&path).map_err(|failed| failed.error)?;
        File::open(&self.dir)?.sync_all()?;
        Ok(path)
    }

    /// Deletes all but `count` backups. `latest` stays even if the clock was set back.
    pub(super) fn retain(&self, count: usize, latest: &Path) -> anyhow::Result<()> {
        let paths = self.list()?.into_iter().map(|time| self.dir.join(self.name(time)));
        for path in paths.filter(|path| path != latest).skip(count.saturating_sub(1)) {
            match fs::remove_file(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed.with_context(|| format!("cannot delete {}", path.display()))?,
            }
        }
        Ok(())
    }
}

/// Lets a [`Packer`] write to a [`FileWriter`].
struct Paced(FileWriter);

impl Write for Paced {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raftkv_storage::keyspace::Keyspace;
    use raftkv_storage::types::{Configuration, EntryId, SnapshotMeta};

    use super::*;
    use raftkv_ops::persist::backup::{self, Origin};

    fn directory(dir: &Path, node: &str, cluster: u128) -> Directory {
        Directory::new(dir.into(), node.parse().unwrap(), ClusterId(cluster), Keys::default())
    }

    #[test]
    fn retention_keeps_the_latest_backup_and_all_foreign_files() {
        let dir = tempfile::tempdir().unwrap();
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let [own, others @ ..] = [("A", 1), ("B", 1), ("B-A", 1), ("A", 2)]
            .map(|(node, cluster)| directory(dir.path(), node, cluster));
        let mut foreign = others.map(|other| other.name(at(1))).to_vec();
        foreign.push(own.name(at(1)) + ".keep");
        for name in (1..=4).map(|seconds| own.name(at(seconds))).chain(foreign.clone()) {
            fs::write(dir.path().join(name), "").unwrap();
        }
        own.retain(2, &dir.path().join(own.name(at(2)))).unwrap();
        assert_eq!(own.list().unwrap(), [at(4), at(2)]);
        assert!(foreign.iter().all(|name| dir.path().join(name).exists()));
    }

    #[test]
    fn backup_is_encrypted_if_there_are_keys() {
        let (dir, keys) = (tempfile::tempdir().unwrap(), Keys::parse(&[7; 32]).unwrap());
        let (sender, chunks) = mpsc::channel(8);
        let voters = Configuration::bootstrap(["A".parse().unwrap()]);
        let configuration = Configuration { cluster: Some(ClusterId(1)), ..voters };
        let meta = SnapshotMeta { last: EntryId { index: 1, term: 1 }, configuration };
        let origin = Origin { meta, created_ms: 0, is_stale: false, unapplied: 0 };
        let send = move |chunk: Vec<u8>| sender.try_send(chunk.into()).map_err(io::Error::other);
        backup::write(&origin, Keyspace::default().view(), send).unwrap();
        let directory = Directory { keys: keys.clone(), ..directory(dir.path(), "A", 1) };
        let path = directory.store(UNIX_EPOCH, chunks).unwrap();
        let unpack = |keys| archive::unpack("backup", File::open(&path).unwrap(), keys);
        Backup::open(&path, unpack(&keys).unwrap()).unwrap().verify().unwrap();
        assert!(matches!(unpack(&Keys::default()), Err(archive::Error::Key { .. })));
    }

    #[test]
    fn incomplete_stream_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let (sender, chunks) = mpsc::channel(1);
        sender.try_send(Bytes::from_static(b"raftkvBK")).unwrap();
        drop(sender);
        assert!(directory(dir.path(), "A", 1).store(UNIX_EPOCH, chunks).is_err());
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
    }
}
