//! Single backups at a path or URL: plain, compressed with gzip or Zstandard, or in a container.

use std::io::{self, Cursor, Read};
use std::time::Instant;

use flate2::read::MultiGzDecoder;

use crate::error::Error;
use crate::location::Location;
use crate::objects::container::{MAGIC, Unpacker};
use crate::objects::keys::Keys;
use crate::store::{Access, BRIEF_OUTAGE, Store, Upload};

/// Returns whether a location is a directory or a prefix, rather than a single backup.
pub fn is_archive(location: &Location, access: &Access) -> Result<bool, Error> {
    match location {
        Location::Path(path) => Ok(path.is_dir()),
        Location::S3 { prefix, .. } if prefix.is_empty() => Ok(true),
        Location::S3 { .. } => {
            let (store, started) = (Store::open(location, access)?, Instant::now());
            // A policy for `PREFIX/*` refuses HEAD for the prefix itself. That answer has no body,
            // so only a listing explains any other refusal.
            store.size().map(|size| size.is_none()).or_else(|error| {
                if started.elapsed() > BRIEF_OUTAGE {
                    return Err(error);
                }
                let listing = store.list().wait()?;
                let is_empty = listing.folders.is_empty() && listing.objects.is_empty();
                if is_empty { Err(error) } else { Ok(true) }
            })
        }
    }
}

/// Opens a backup in a store, and returns its plain bytes. With keys, it must be encrypted.
pub fn open_backup(location: &Location, access: &Access) -> Result<Unpacked, Error> {
    let (object, store) = (location.to_string(), Store::open(location, access)?);
    let size = store.size()?.ok_or_else(|| Error::Missing { object: object.clone() })?;
    let input = unpack(&object, store.read(size)?, &access.keys)?;
    input.check_encrypted(&access.keys).map(|()| input)
}

/// Returns the size of an object, if it exists.
pub fn object_size(location: &Location, access: &Access) -> Result<Option<u64>, Error> {
    Store::open(location, access)?.size().or_else(|error| {
        // S3 refuses HEAD for a missing object, unless the caller may list the whole bucket.
        let Location::S3 { bucket, prefix } = location else { return Err(error) };
        let (folder, name) = prefix.rsplit_once('/').unwrap_or(("", prefix));
        let folder = Location::S3 { bucket: bucket.clone(), prefix: folder.to_owned() };
        let objects = Store::open(&folder, access)?.list().wait().map_err(|_| error)?.objects;
        Ok(objects.into_iter().find(|it| it.0 == name).map(|it| it.1))
    })
}

/// Returns the plain bytes of an object of `size` bytes, which need not be encrypted.
pub fn open_object(location: &Location, size: u64, access: &Access) -> Result<Unpacked, Error> {
    unpack(&location.to_string(), Store::open(location, access)?.read(size)?, &access.keys)
}

/// Copies an object of `size` bytes as it is stored.
pub fn copy_object(
    (from, size): (&Location, u64),
    to: &Location,
    access: &Access,
) -> Result<(), Error> {
    let mut input = Store::open(from, access)?.read(size)?;
    let mut output = create_object(to, access, size)?;
    io::copy(&mut input, &mut output).map_err(|error| Error::from_io(&from.to_string(), error))?;
    output.finish().map(drop)
}

/// The plain bytes of a file. Its errors wrap an [`Error`].
pub struct Unpacked {
    object: String,
    input: Box<dyn Read + Send>,
    is_encrypted: bool,
}

impl Unpacked {
    pub(super) fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    /// Fails if the keys demand an encryption that the file lacks.
    pub fn check_encrypted(&self, keys: &Keys) -> Result<(), Error> {
        if self.is_encrypted { Ok(()) } else { keys.check_unencrypted(&self.object) }
    }
}

impl Read for Unpacked {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.input.read(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::Interrupted => error,
            _ => Error::from_io(&self.object, error).into(),
        })
    }
}

/// Removes the compression or the container that the first bytes show. Any other input passes
/// unchanged. `object` stands for the input in errors.
pub fn unpack(
    object: &str,
    mut input: impl Read + Send + 'static,
    keys: &Keys,
) -> Result<Unpacked, Error> {
    let failed = |error| Error::from_io(object, error);
    let mut start = Vec::new();
    input.by_ref().take(MAGIC.len() as u64).read_to_end(&mut start).map_err(failed)?;
    let input = Cursor::new(start.clone()).chain(input);
    let mut is_encrypted = false;
    let input: Box<dyn Read + Send> = match start[..] {
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(input)),
        // A Zstandard frame, or the skippable frame with which pzstd begins.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            Box::new(zstd::Decoder::new(input).map_err(failed)?)
        }
        _ if start == MAGIC => {
            let container = Unpacker::new(input, object, keys)?;
            is_encrypted = container.is_encrypted();
            Box::new(container)
        }
        _ => Box::new(input),
    };
    Ok(Unpacked { object: object.to_owned(), input, is_encrypted })
}

/// Begins to write one object, which appears or replaces another only when it is complete.
/// The parts of an S3 upload are sized for about `data_bytes`, which is zero if unknown.
pub fn create_object(
    location: &Location,
    access: &Access,
    data_bytes: u64,
) -> Result<Upload, Error> {
    if matches!(location, Location::S3 { prefix, .. } if prefix.is_empty()) {
        return Err(Error::Refused(format!("{location} is a bucket; add the object's name")));
    }
    let store = Store::open(location, access)?;
    // Only a node throttles local writes, to protect its WAL. The command line need not.
    if location.as_path().is_some() { store.create() } else { store.for_copy(data_bytes).create() }
}
