//! The destination of a backup or export. An object or a regular file is replaced atomically.
//! Standard output, a pipe or a device is written in place.

use std::fs::{File, Metadata};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::ensure;
use raftkv_storage::Error;
use raftkv_storage::fs::BulkWriter;
use tempfile::TempPath;

use crate::archive::{self, Access, Location, Packer, Upload};

/// An open destination. Its clones write to the same output, which is discarded with the last of
/// them unless it was committed. All methods block.
#[derive(Clone)]
pub(crate) struct Destination(Arc<Mutex<Option<Output>>>);

enum Output {
    Plain(Sink),
    Encrypted(Box<Packer<Sink>>),
}

enum Sink {
    File(OpenFile),
    Object(Box<Upload>),
}

impl Destination {
    /// The output is encrypted if `access` has keys.
    pub(super) fn open(location: &Location, access: &Access) -> anyhow::Result<Self> {
        let sink = match location.as_path() {
            Some(path) => Sink::File(OpenFile::open(path)?),
            None => Sink::Object(archive::create_object(location, access)?.into()),
        };
        let output = match access.keys.is_empty() {
            true => Output::Plain(sink),
            false => Output::Encrypted(Packer::new(sink, "", &access.keys)?.into()),
        };
        Ok(Self(Arc::new(Mutex::new(Some(output)))))
    }

    /// Makes the output durable under its final name, and returns its size.
    pub(super) fn commit(self) -> anyhow::Result<u64> {
        let output = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        let sink = match output.expect("a destination is committed once") {
            Output::Plain(sink) => sink,
            Output::Encrypted(packer) => packer.finish()?,
        };
        match sink {
            Sink::File(file) => Ok(file.commit()?),
            Sink::Object(upload) => Ok(upload.finish()?),
        }
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(Output::Plain(sink)) => sink.write(bytes),
            Some(Output::Encrypted(packer)) => packer.write(bytes),
            None => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    /// Only a commit makes the output visible.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::File(file) => file.write_all(bytes).map(|()| bytes.len()),
            Self::Object(upload) => upload.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Dropping it removes the temporary file.
struct OpenFile {
    file: File,
    output: Box<dyn Write + Send>,
    bytes: u64,
    path: PathBuf,
    temporary: Option<TempPath>,
}

fn stdout() -> io::Result<File> {
    io::stdout().as_fd().try_clone_to_owned().map(File::from)
}

/// Returns whether the path is `-`, or another name of standard output such as `/dev/stdout`.
pub(super) fn is_stdout(path: &Path) -> bool {
    let id = |metadata: io::Result<Metadata>| metadata.ok().map(|found| (found.dev(), found.ino()));
    let own = id(stdout().and_then(|file| file.metadata()));
    path == "-" || own.is_some() && own == id(path.metadata())
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| *dir != "").unwrap_or(".".as_ref())
}

/// Returns whether the path is that of a directory, which need not exist.
pub(super) fn names_directory(path: &Path) -> bool {
    path != "-" && (path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/"))
}

impl OpenFile {
    fn open(path: &Path) -> anyhow::Result<Self> {
        ensure!(!names_directory(path), "it is a directory; give a file name");
        let file = if is_stdout(path) {
            stdout()?
        } else if path.exists() && !path.is_file() {
            File::options().write(true).open(path)?
        } else {
            let path = if path.is_symlink() { path.canonicalize()? } else { path.into() };
            let mut builder = tempfile::Builder::new();
            builder.prefix(".raftkv-backup-").suffix(".tmp");
            let (file, temporary) = builder.tempfile_in(parent(&path))?.into_parts();
            let output = Box::new(BulkWriter::new(Box::new(file.try_clone()?)));
            return Ok(Self { file, output, bytes: 0, path, temporary: Some(temporary) });
        };
        ensure!(!file.is_terminal(), "it is a terminal; give a file name, or redirect the output");
        let output = Box::new(file.try_clone()?);
        Ok(Self { file, output, bytes: 0, path: path.into(), temporary: None })
    }

    /// Names the file in errors, which reach the caller through a reader.
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        self.output
            .write_all(bytes)
            .map_err(Error::io("write", &self.path))
            .map_err(io::Error::other)
    }

    fn commit(self) -> io::Result<u64> {
        sync(&self.file)?;
        let Some(temporary) = self.temporary else { return Ok(self.bytes) };
        temporary.persist(&self.path)?;
        // A write-only directory cannot be opened.
        File::open(parent(&self.path)).map_or(Ok(()), |dir| sync(&dir)).map(|()| self.bytes)
    }
}

fn sync(file: &File) -> io::Result<()> {
    match file.sync_all() {
        // Linux reports a file that cannot be synced with EINVAL. On macOS the error varies.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput || is_stream(file) => Ok(()),
        synced => synced,
    }
}

fn is_stream(file: &File) -> bool {
    let kind = file.metadata().map(|metadata| metadata.file_type());
    kind.is_ok_and(|kind| kind.is_fifo() || kind.is_socket() || kind.is_char_device())
}
