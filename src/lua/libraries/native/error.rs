//! Errors of library functions.

use mlua::Value;

use crate::budget::Exhausted;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// An error to raise in the calling script.
#[derive(Debug)]
pub(crate) enum Error {
    /// A message, which Lua prefixes with the caller's line.
    Message(String),
    /// Like `Message`, but reports that the script has hit a limit that Redis lacks.
    Limit(String),
    /// A message about the argument at this position. Lua adds the line and the function's name.
    Argument(usize, Vec<u8>),
    /// A value to raise unchanged.
    Value(Value),
    Exhausted(Exhausted),
}

impl Error {
    pub(crate) fn message(text: impl Into<String>) -> Self {
        Self::Message(text.into())
    }

    pub(crate) fn argument(position: usize, text: impl Into<Vec<u8>>) -> Self {
        Self::Argument(position, text.into())
    }
}

impl From<Exhausted> for Error {
    fn from(reason: Exhausted) -> Self {
        Self::Exhausted(reason)
    }
}

impl From<mlua::Error> for Error {
    fn from(error: mlua::Error) -> Self {
        match error {
            mlua::Error::MemoryError(_) => Exhausted::Memory.into(),
            // mlua appends a traceback to the first line.
            mlua::Error::RuntimeError(text) => Self::message(text.lines().next().unwrap_or("")),
            other => Self::Message(other.to_string()),
        }
    }
}
