//! A store in a local directory. Files and directories are private to their owner, and synced.

use std::fmt;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use raftkv_storage::fs::{BulkWriter, DirectReader, FileWriter};
use tempfile::NamedTempFile;

use super::{Backend, Listing, Pending, Sink, Store, Upload};
use crate::error::Error;

const PARTIAL_PREFIX: &str = ".partial-";
/// A partial file that is unchanged for this long was left by a crash.
const PARTIAL_AGE_MAX: Duration = Duration::from_secs(3_600);

#[derive(Clone, Debug)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
    /// Whether writes are throttled and read back; see [`Backend::for_copy`].
    pub(super) is_copy: bool,
}

/// Returns the final name of a backup or base, given the name of its temporary file.
pub(crate) fn target_of_partial(name: &str) -> Option<&str> {
    name.strip_prefix(PARTIAL_PREFIX)?.split_once('-')?.1.strip_suffix(".tmp")
}

impl Directory {
    fn failed(&self, operation: &'static str) -> impl FnOnce(io::Error) -> Error {
        move |error| Error::store(operation, &self.to_string(), error)
    }

    fn read_listing(&self) -> io::Result<Listing> {
        let mut listing = Listing::default();
        for entry in if_present(fs::read_dir(&self.path))?.into_iter().flatten() {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            match if_present(fs::metadata(entry.path()))? {
                Some(found) if found.is_dir() => listing.folders.push(name),
                Some(found) if found.is_file() => listing.objects.push((name, found.len())),
                _ => {}
            }
        }
        Ok(listing)
    }

    /// Removes `names` and abandoned partial files, then the directory if empty, unless `is_copy`.
    fn remove(&self, names: &[String]) -> io::Result<()> {
        let is_abandoned = |name: &String| {
            let modified =
                || fs::metadata(self.path.join(name)).ok()?.modified().ok()?.elapsed().ok();
            name.starts_with(PARTIAL_PREFIX) && modified().is_some_and(|age| age > PARTIAL_AGE_MAX)
        };
        let present = self.read_listing()?.objects.into_iter().map(|(name, _)| name);
        for name in names.iter().cloned().chain(present.filter(is_abandoned)) {
            if_present(fs::remove_file(self.path.join(name)))?;
        }
        if_present(sync_dir(&self.path))?;
        if !self.is_copy {
            let _ = fs::remove_dir(&self.path);
        }
        Ok(())
    }

    fn create_partial(&self) -> io::Result<PartialFile> {
        let (dir, name) = (parent(&self.path), self.path.file_name().filter(|_| self.is_copy));
        create_dirs(dir)?;
        let suffix = format!("-{}.tmp", name.unwrap_or_default().display());
        let file =
            tempfile::Builder::new().prefix(PARTIAL_PREFIX).suffix(&suffix).tempfile_in(dir)?;
        let handle = Box::new(file.as_file().try_clone()?);
        let writer = match self.is_copy {
            true => LocalWriter::Throttled(FileWriter::new(handle)?, crc32fast::Hasher::new()),
            false => LocalWriter::Bulk(BufWriter::new(BulkWriter::new(handle))),
        };
        Ok(PartialFile { writer, file, target: self.clone() })
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.display().fmt(f)
    }
}

impl Backend for Directory {
    fn join(&self, path: &str) -> Store {
        Store(Arc::new(Self { path: self.path.join(path), ..*self }))
    }

    fn for_copy(&self, _data_bytes: u64) -> Store {
        Store(Arc::new(Self { is_copy: true, ..self.clone() }))
    }

    fn list(&self) -> Pending<Listing> {
        Pending::ready(self.read_listing().map_err(self.failed("list")))
    }

    fn size(&self) -> Result<Option<u64>, Error> {
        if_present(fs::metadata(&self.path).map(|found| found.len())).map_err(self.failed("read"))
    }

    fn read(&self, _size: u64) -> Result<Box<dyn Read + Send>, Error> {
        let file = if_present(File::open(&self.path)).map_err(self.failed("read"))?;
        Ok(Box::new(file.ok_or_else(|| Error::Missing { object: self.to_string() })?))
    }

    fn create(&self) -> Result<Upload, Error> {
        self.create_partial().map(Upload::new).map_err(self.failed("write"))
    }

    fn delete(&self, names: Vec<String>) -> Result<(), Error> {
        self.remove(&names).map_err(self.failed("delete from"))
    }
}

struct PartialFile {
    writer: LocalWriter,
    file: NamedTempFile,
    target: Directory,
}

enum LocalWriter {
    Bulk(BufWriter<BulkWriter>),
    /// Writes in small synced steps, because the log may be on the same disk.
    Throttled(FileWriter, crc32fast::Hasher),
}

impl Sink for PartialFile {
    fn append(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let written = match &mut self.writer {
            LocalWriter::Bulk(writer) => writer.write_all(bytes),
            LocalWriter::Throttled(writer, crc) => writer.write(bytes).map(|()| crc.update(bytes)),
        };
        written.map_err(self.target.failed("write"))
    }

    fn commit(self: Box<Self>, bytes: u64) -> Result<u64, Error> {
        let Self { writer, file, target } = *self;
        let commit = || {
            match writer {
                LocalWriter::Bulk(writer) => if_supported(writer.into_inner()?.flush())?,
                LocalWriter::Throttled(writer, crc) => {
                    if_supported(writer.finish())?;
                    read_back(file.reopen()?, crc.finalize())?;
                }
            }
            file.persist(&target.path)?;
            sync_dir(parent(&target.path))
        };
        commit().map(|()| bytes).map_err(target.failed("write"))
    }
}

impl Sink for File {
    fn append(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.write_all(bytes).map_err(|error| Error::store("write", "the output", error))
    }

    fn commit(self: Box<Self>, bytes: u64) -> Result<u64, Error> {
        let is_disk =
            self.metadata().is_ok_and(|it| it.is_file() || it.file_type().is_block_device());
        let synced = if is_disk { if_supported(self.sync_all()) } else { Ok(()) };
        synced.map(|()| bytes).map_err(|error| Error::store("sync", "the output", error))
    }
}

fn read_back(file: File, expected_crc: u32) -> io::Result<()> {
    let (mut input, mut crc) = (DirectReader::new(Box::new(file))?, crc32fast::Hasher::new());
    let mut buffer = vec![0; 64 << 10];
    while let length @ 1.. = input.read(&mut buffer)? {
        crc.update(&buffer[..length]);
    }
    let differs = || io::Error::other("checksum mismatch when it was read back");
    (crc.finalize() == expected_crc).then_some(()).ok_or_else(differs)
}

/// Durably creates a private directory and its parents.
pub fn create_dirs(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    if parent(dir) != dir {
        create_dirs(parent(dir))?;
    }
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ if !dir.is_dir() => Err(ErrorKind::NotADirectory.into()),
        _ => sync_dir(parent(dir)),
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.is_empty()).unwrap_or(".".as_ref())
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    match File::open(dir) {
        // A write-only directory cannot be opened.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        opened => if_supported(opened?.sync_all()),
    }
}

/// Ignores EINVAL, which means that the file system does not support fsync.
fn if_supported(synced: io::Result<()>) -> io::Result<()> {
    synced.or_else(|it| if it.kind() == ErrorKind::InvalidInput { Ok(()) } else { Err(it) })
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
