//! Single backups at a path or URL: plain, compressed with gzip or Zstandard, or in a container.

use std::fs::File;
use std::io::{Cursor, Read};

use flate2::read::MultiGzDecoder;

use super::container::{MAGIC, Unpacker};
use super::error::Error;
use super::keys::Keys;
use super::location::Location;
use super::store::{Access, Store, Upload};

/// Returns whether a location is a directory or a prefix, rather than a single backup.
pub fn is_archive(location: &Location, access: &Access) -> Result<bool, Error> {
    match location {
        Location::Path(path) => Ok(path.is_dir()),
        Location::S3 { prefix, .. } if prefix.is_empty() => Ok(true),
        Location::S3 { .. } => {
            let store = Store::open(location, access)?;
            // The answer to a HEAD request has no body, so only a listing explains a refusal.
            store.size().map(|size| size.is_none()).or_else(|error| {
                let listing = store.list().wait()?;
                if listing.folders.is_empty() { Err(error) } else { Ok(true) }
            })
        }
    }
}

/// Opens a backup, and returns its plain bytes.
pub fn open_backup(location: &Location, access: &Access) -> Result<Box<dyn Read + Send>, Error> {
    let object = location.to_string();
    let input: Box<dyn Read + Send> = match location.as_path() {
        Some(path) => Box::new(File::open(path).map_err(|it| Error::store("read", &object, it))?),
        None => {
            let store = Store::open(location, access)?;
            store.read(store.size()?.ok_or_else(|| Error::Missing { object: object.clone() })?)?
        }
    };
    unpack(&object, input, &access.keys)
}

/// Removes the compression or the container that the first bytes show. Any other input passes
/// unchanged. `object` stands for the input in errors.
pub fn unpack(
    object: &str,
    mut input: impl Read + Send + 'static,
    keys: &Keys,
) -> Result<Box<dyn Read + Send>, Error> {
    let failed = |error| Error::from_io(object, error);
    let mut start = Vec::new();
    input.by_ref().take(MAGIC.len() as u64).read_to_end(&mut start).map_err(failed)?;
    let input = Cursor::new(start.clone()).chain(input);
    Ok(match start[..] {
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(input)),
        // A Zstandard frame, or the skippable frame with which pzstd begins.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            Box::new(zstd::Decoder::new(input).map_err(failed)?)
        }
        _ if start == MAGIC => Box::new(Unpacker::new(input, object, keys)?),
        _ => Box::new(input),
    })
}

/// Begins to write one object, which appears or replaces another only when it is complete.
pub fn create_object(location: &Location, access: &Access) -> Result<Upload, Error> {
    if matches!(location, Location::S3 { prefix, .. } if prefix.is_empty()) {
        return Err(Error::Refused(format!("{location} is a bucket; add the object's name")));
    }
    Store::open(location, access)?.create()
}
