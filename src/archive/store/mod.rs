//! Blocking access to a tree of immutable objects, in a directory or in an object store.
//!
//! An object appears atomically, and is durable when its upload has finished. Listings have no
//! order. No conditional write is needed, and no modification time decides what is restored.

mod directory;
mod lookup;
mod objects;
mod policy;
mod runtime;
mod s3;
mod transport;

use std::fmt::{self, Debug};
use std::io::{self, Read, Write};
use std::sync::Arc;

use object_store::ObjectStore;
use tokio::sync::watch;

use self::directory::Directory;
pub use self::directory::create_dirs;
pub(crate) use self::directory::target_of_partial;
use self::objects::Objects;
pub(crate) use self::policy::BRIEF_OUTAGE;
use self::runtime::EXITING;
pub(crate) use self::runtime::Pending;
pub use self::runtime::abort_uploads;
pub use self::s3::{Credentials, S3Settings};
use crate::error::Error;
use crate::location::Location;
use crate::objects::container::Packer;
use crate::objects::keys::Keys;

/// The keys and credentials for a location. The default has none.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// The keys that encrypt and decrypt objects.
    pub keys: Keys,
    pub s3: Option<S3Settings>,
}

impl Access {
    /// Adapts the settings to a server node, which logs outages and retries failed calls itself.
    pub fn on_node(self) -> Self {
        Self { s3: self.s3.map(|s3| S3Settings { is_on_node: true, ..s3 }), ..self }
    }

    /// Describes a request that keeps failing, while it is still being repeated.
    #[must_use]
    pub fn outage(&self) -> Option<Arc<String>> {
        self.s3.as_ref()?.contact.outage()
    }
}

/// One place in a tree of objects: a folder or an object, which need not exist.
#[derive(Clone, Debug)]
pub(crate) struct Store(Arc<dyn Backend>);

/// The direct children of a folder.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub(crate) folders: Vec<String>,
    /// Names and sizes.
    pub(crate) objects: Vec<(String, u64)>,
}

/// The operations of a [`Store`]. It displays as its path or URL.
pub(crate) trait Backend: Debug + fmt::Display + Send + Sync {
    /// Returns the place at a relative path.
    fn join(&self, path: &str) -> Store;
    /// Returns this place, set up to write a backup or base of about `data_bytes`. A directory
    /// throttles the writes and verifies them. An object store chooses the upload part size.
    fn for_copy(&self, data_bytes: u64) -> Store;
    /// Begins to list this folder. A missing folder is empty.
    fn list(&self) -> Pending<Listing>;
    /// Returns the size of this object, if it exists.
    fn size(&self) -> Result<Option<u64>, Error>;
    /// Begins to download this object, which has `size` bytes.
    fn read(&self, size: u64) -> Result<Box<dyn Read + Send>, Error>;
    /// Begins to write this object.
    fn create(&self) -> Result<Upload, Error>;
    /// Deletes objects from this folder. Missing ones are ignored.
    fn delete(&self, names: Vec<String>) -> Result<(), Error>;
}

impl Store {
    pub(crate) fn open(location: &Location, access: &Access) -> Result<Self, Error> {
        let url = location.to_string();
        match location {
            Location::Path(path) => {
                Ok(Self(Arc::new(Directory { path: path.clone(), is_copy: false })))
            }
            Location::S3 { bucket, prefix } => {
                let settings = access.s3.as_ref().ok_or_else(|| anyhow::anyhow!("no credentials"));
                let clients = settings.and_then(|settings| settings.clients(bucket));
                let (client, single) =
                    clients.map_err(|it| Error::Refused(format!("cannot use {url}: {it}")))?;
                let root = Objects::new(Arc::new(client), &format!("s3://{bucket}"));
                Ok(root.with_single_deletes(Arc::new(single)).join(prefix))
            }
        }
    }

    /// Returns the root of an object store. `url` stands for it in errors.
    pub(crate) fn in_objects(store: Arc<dyn ObjectStore>, url: &str) -> Self {
        Self(Arc::new(Objects::new(store, url)))
    }
}

impl std::ops::Deref for Store {
    type Target = dyn Backend;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

/// An object that is being written. Dropping it discards the object.
pub struct Upload {
    sink: Box<dyn Sink>,
    bytes: u64,
    /// An upload with a failed write must not be completed.
    failure: Option<Error>,
    /// Declared last, so dropped after `sink`: an exiting process waits until this is dropped.
    exiting: watch::Receiver<bool>,
}

trait Sink: Send {
    fn append(&mut self, bytes: &[u8]) -> Result<(), Error>;
    /// Completes the object after `bytes` were appended, and returns its stored size.
    fn commit(self: Box<Self>, bytes: u64) -> Result<u64, Error>;
}

impl Sink for Packer<Upload> {
    fn append(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.write_all(bytes).map_err(packing_failed)
    }

    fn commit(self: Box<Self>, _: u64) -> Result<u64, Error> {
        self.finish().map_err(packing_failed)?.finish()
    }
}

fn packing_failed(error: io::Error) -> Error {
    Error::from_io("the backup", error)
}

impl Upload {
    fn new(sink: impl Sink + 'static) -> Self {
        Self { sink: Box::new(sink), bytes: 0, failure: None, exiting: EXITING.subscribe() }
    }

    /// Writes to standard output, a pipe or a device, which cannot be replaced atomically.
    pub fn in_place(file: std::fs::File) -> Self {
        Self::new(file)
    }

    /// Compresses and encrypts a backup, if there are keys.
    pub fn encrypted(self, keys: &Keys) -> Result<Self, Error> {
        match keys.is_empty() {
            true => Ok(self),
            false => Packer::new(self, "", keys).map(Self::new).map_err(packing_failed),
        }
    }

    /// Makes the object durable and visible. Returns its size.
    pub fn finish(self) -> Result<u64, Error> {
        self.failure.map_or_else(|| self.sink.commit(self.bytes), Err)
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if *self.exiting.borrow() {
            self.failure = Some(Error::Interrupted);
        }
        self.failure = self.failure.take().or_else(|| self.sink.append(bytes).err());
        self.bytes += bytes.len() as u64;
        self.failure.clone().map_or(Ok(bytes.len()), |error| Err(error.into()))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
