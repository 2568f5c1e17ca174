//! Storage errors, with the path and, where there is one, the offset.

use std::io;
use std::path::{Path, PathBuf};

use crate::types::EntryId;

/// An error of the log, the snapshots, or the data directory.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An I/O call failed. After a failed sync, nothing written since the last successful one is
    /// known to be durable.
    #[error("{operation} {}: {source}", path.display())]
    Io {
        /// The operation, as a verb: `open`, `sync`, …
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// Durable data is corrupt.
    #[error("{} is corrupt at offset {offset}: {reason}", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The first bad byte.
        offset: u64,
        /// The nature of the corruption.
        reason: String,
    },
    /// Durable data is missing.
    #[error("{}: {reason}", path.display())]
    Missing {
        /// The incomplete or missing file or directory.
        path: PathBuf,
        /// A description of the missing data.
        reason: String,
    },
    /// The entry can never be written: it does not fit into a segment. Nothing was written.
    #[error("entry {id} is too large for the log: {bytes} bytes, limit {limit}")]
    TooLarge {
        /// The entry.
        id: EntryId,
        /// Its size on disk.
        bytes: usize,
        /// The maximum size of a record.
        limit: usize,
    },
    /// The data is intact but unusable: it belongs to another node, cluster or version, or is in
    /// use.
    #[error("{}: {reason}", path.display())]
    Refused {
        /// The file or directory.
        path: PathBuf,
        /// Why it is refused, and what to do.
        reason: String,
    },
}

impl Error {
    /// Returns a closure for `map_err` that adds the operation and the path to an I/O error.
    pub fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { operation, path: path.to_path_buf(), source }
    }

    /// Returns a closure for `map_err` that unwraps a storage error from an [`io::Error`], and adds
    /// the path to any other I/O error.
    pub fn reading(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| error.downcast().unwrap_or_else(Self::io("read", path))
    }

    pub(crate) fn corrupt(path: &Path, offset: u64, reason: impl Into<String>) -> Self {
        Self::Corrupt { path: path.to_path_buf(), offset, reason: reason.into() }
    }

    /// Returns an error for missing data.
    pub fn missing(path: &Path, reason: impl Into<String>) -> Self {
        Self::Missing { path: path.to_path_buf(), reason: reason.into() }
    }

    /// Returns an error for a file that is intact but must not be used.
    pub fn refused(path: &Path, reason: impl Into<String>) -> Self {
        Self::Refused { path: path.to_path_buf(), reason: reason.into() }
    }

    /// Copies the error, so that a poisoned log can return it from every call.
    pub(crate) fn duplicate(&self) -> Self {
        match self {
            Self::Io { operation, path, source } => {
                let source = match source.raw_os_error() {
                    Some(code) => io::Error::from_raw_os_error(code),
                    None => io::Error::new(source.kind(), source.to_string()),
                };
                Self::Io { operation, path: path.clone(), source }
            }
            Self::Corrupt { path, offset, reason } => Self::corrupt(path, *offset, reason),
            Self::Missing { path, reason } => Self::missing(path, reason),
            Self::TooLarge { id, bytes, limit } => {
                Self::TooLarge { id: *id, bytes: *bytes, limit: *limit }
            }
            Self::Refused { path, reason } => Self::refused(path, reason),
        }
    }

    /// Returns whether data on disk is corrupt, missing or unreadable.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Corrupt { .. } | Self::Missing { .. } => true,
            Self::Io { operation: "read", source, .. } => {
                os_error(source) == Some(rustix::io::Errno::IO.raw_os_error())
            }
            Self::Io { .. } | Self::TooLarge { .. } | Self::Refused { .. } => false,
        }
    }

    /// Returns the file or directory that the error concerns.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::Io { path, .. }
            | Self::Corrupt { path, .. }
            | Self::Missing { path, .. }
            | Self::Refused { path, .. } => Some(path),
            Self::TooLarge { .. } => None,
        }
    }

    /// Returns whether disk space, a quota or the file descriptors are exhausted. A retry may
    /// succeed.
    #[must_use]
    pub fn is_no_space(&self) -> bool {
        use rustix::io::Errno;

        let Self::Io { source, .. } = self else { return false };
        let exhausted = [Errno::NOSPC, Errno::DQUOT, Errno::MFILE, Errno::NFILE, Errno::AGAIN];
        exhausted.iter().any(|errno| os_error(source) == Some(errno.raw_os_error()))
    }
}

/// A read error with its file offset, which an operator needs to find the bad block.
#[derive(Debug, thiserror::Error)]
#[error("at offset {offset}: {source}")]
pub(crate) struct Unreadable {
    pub(crate) offset: u64,
    pub(crate) source: io::Error,
}

/// Returns the errno of an error, also if it is wrapped in [`Unreadable`].
fn os_error(error: &io::Error) -> Option<i32> {
    let wrapped = || error.get_ref()?.downcast_ref::<Unreadable>()?.source.raw_os_error();
    error.raw_os_error().or_else(wrapped)
}
