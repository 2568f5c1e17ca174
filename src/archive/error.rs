//! Archive errors. Each is one line that names the object.

use std::fmt::Display;
use std::io;

use raftkv_storage::types::Index;

/// An error of an archive, or of a backup in its format.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// A request to the store failed. Repeating it may succeed.
    #[error("cannot {operation} {object}: {reason}")]
    Store {
        /// The request, as a verb.
        operation: &'static str,
        /// The object's path or URL.
        object: String,
        /// The store's error.
        reason: String,
    },
    /// The object does not exist.
    #[error("{object} is missing")]
    Missing {
        /// Its path or URL.
        object: String,
    },
    /// The object is corrupt, truncated or misplaced.
    #[error("{object} is damaged: {reason}")]
    Damaged {
        /// Its path or URL.
        object: String,
        /// The check that failed.
        reason: String,
    },
    /// The object is encrypted with a key that was not given.
    #[error("{object} is encrypted with key {key}: {reason}")]
    Key {
        /// Its path or URL.
        object: String,
        /// The key's id.
        key: String,
        /// The keys that were given instead.
        reason: String,
    },
    /// The object is not encrypted, although keys were given.
    #[error(
        "{object} is not encrypted, so it may be forged (if it is from before the key was added, \
         give --archive-allow-unencrypted)"
    )]
    Unencrypted {
        /// Its path or URL.
        object: String,
    },
    /// Two chunks hold different entries at one index.
    #[error("{object} and a chunk that it overlaps differ at index {index}")]
    Conflict {
        /// The path or URL of the later chunk.
        object: String,
        /// The first index at which they differ.
        index: Index,
    },
    /// The request cannot be met. The text has the cause and the next step.
    #[error("{0}")]
    Refused(String),
    /// The caller has stopped the work.
    #[error("interrupted")]
    Interrupted,
}

impl Error {
    pub(crate) fn store(operation: &'static str, object: &str, reason: impl Display) -> Self {
        Self::Store { operation, object: object.to_owned(), reason: reason.to_string() }
    }

    pub(crate) fn damaged(object: &str, reason: impl Display) -> Self {
        Self::Damaged { object: object.to_owned(), reason: reason.to_string() }
    }

    /// Unwraps the error of one of this module's streams. Any other error counts as damage.
    #[must_use]
    pub fn from_io(object: &str, error: io::Error) -> Self {
        match error.downcast::<Self>().map_err(io::Error::downcast) {
            Ok(error) => error,
            Err(Ok(error)) => Self::from_storage(object, error),
            Err(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Self::damaged(object, "it is truncated")
            }
            Err(Err(error)) if error.raw_os_error().is_some() => Self::store("read", object, error),
            Err(Err(error)) => Self::damaged(object, error),
        }
    }

    /// As [`Error::from_io`], for a stream that was read as a backup.
    pub(crate) fn from_storage(object: &str, error: raftkv_storage::Error) -> Self {
        match error {
            raftkv_storage::Error::Io { source, .. } => Self::from_io(object, source),
            raftkv_storage::Error::Corrupt { reason, .. } => Self::damaged(object, reason),
            other => Self::Refused(other.to_string()),
        }
    }

    /// Returns whether one object cannot be read.
    pub(crate) fn is_about_object(&self) -> bool {
        matches!(
            self,
            Self::Damaged { .. }
                | Self::Missing { .. }
                | Self::Key { .. }
                | Self::Unencrypted { .. }
        )
    }

    /// Returns whether the error concerns the content of the archive, so that other objects may
    /// still be usable.
    pub fn is_about_content(&self) -> bool {
        !matches!(self, Self::Store { .. } | Self::Interrupted)
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}
