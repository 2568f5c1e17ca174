//! A store in a local directory. Files and directories are private to their owner, and synced.

use std::fmt;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tempfile::NamedTempFile;

use super::{Backend, Listing, Pending, Sink, Store, Upload};
use crate::archive::error::Error;

const PARTIAL_PREFIX: &str = ".partial-";
/// A partial file that is unchanged for this long was left by a crash.
const PARTIAL_AGE_MAX: Duration = Duration::from_secs(3_600);

#[derive(Clone, Debug)]
pub(super) struct Directory(pub(super) PathBuf);

impl Directory {
    fn failed(&self, operation: &'static str) -> impl FnOnce(io::Error) -> Error {
        move |error| Error::store(operation, &self.to_string(), error)
    }

    fn read_listing(&self) -> io::Result<Listing> {
        let mut listing = Listing::default();
        for entry in if_present(fs::read_dir(&self.0))?.into_iter().flatten() {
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

    /// Also removes abandoned partial files, and the directory if it is then empty.
    fn remove(&self, names: &[String]) -> io::Result<()> {
        let is_abandoned = |name: &String| {
            let modified = || fs::metadata(self.0.join(name)).ok()?.modified().ok()?.elapsed().ok();
            name.starts_with(PARTIAL_PREFIX) && modified().is_some_and(|age| age > PARTIAL_AGE_MAX)
        };
        let present = self.read_listing()?.objects.into_iter().map(|(name, _)| name);
        for name in names.iter().cloned().chain(present.filter(is_abandoned)) {
            if_present(fs::remove_file(self.0.join(name)))?;
        }
        if_present(sync(&self.0))?;
        let _ = fs::remove_dir(&self.0);
        Ok(())
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.display().fmt(f)
    }
}

impl Backend for Directory {
    fn join(&self, path: &str) -> Store {
        Store(Arc::new(Self(self.0.join(path))))
    }

    fn list(&self) -> Pending<Listing> {
        Pending::ready(self.read_listing().map_err(self.failed("list")))
    }

    fn size(&self) -> Result<Option<u64>, Error> {
        if_present(fs::metadata(&self.0).map(|found| found.len())).map_err(self.failed("read"))
    }

    fn read(&self, _size: u64) -> Result<Box<dyn Read + Send>, Error> {
        let file = if_present(File::open(&self.0)).map_err(self.failed("read"))?;
        Ok(Box::new(file.ok_or_else(|| Error::Missing { object: self.to_string() })?))
    }

    fn create(&self) -> Result<Upload, Error> {
        let dir = parent(&self.0);
        let file = create_dirs(dir)
            .and_then(|()| tempfile::Builder::new().prefix(PARTIAL_PREFIX).tempfile_in(dir))
            .map_err(self.failed("write"))?;
        Ok(Upload::new(PartialFile { file: BufWriter::new(file), target: self.clone() }))
    }

    fn delete(&self, names: Vec<String>) -> Result<(), Error> {
        self.remove(&names).map_err(self.failed("delete from"))
    }
}

struct PartialFile {
    file: BufWriter<NamedTempFile>,
    target: Directory,
}

impl Sink for PartialFile {
    fn append(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.file.write_all(bytes).map_err(self.target.failed("write"))
    }

    fn commit(self: Box<Self>) -> Result<(), Error> {
        let Self { file, target } = *self;
        let commit = || {
            let file = file.into_inner()?;
            file.as_file().sync_all()?;
            file.persist(&target.0)?;
            sync(parent(&target.0))
        };
        commit().map_err(target.failed("write"))
    }
}

fn create_dirs(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    if parent(dir) != dir {
        create_dirs(parent(dir))?;
    }
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ if !dir.is_dir() => Err(ErrorKind::NotADirectory.into()),
        _ => sync(parent(dir)),
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| *parent != "").unwrap_or(".".as_ref())
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
