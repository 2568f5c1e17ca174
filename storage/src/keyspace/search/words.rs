//! A cursor over the arguments of a search command, and the errors that all its parsers share.

use std::borrow::Cow;

use crate::keyspace::primitives::float::double;
use crate::keyspace::primitives::number::parse_u64;
use crate::keyspace::primitives::reply::{Reply, SHOWN_BYTES};

/// The arguments that remain to be parsed.
#[derive(Debug)]
pub(crate) struct Words<'s, 'a>(pub(crate) &'s [&'a [u8]]);

impl<'s, 'a> Words<'s, 'a> {
    pub(crate) fn next(&mut self) -> Option<&'a [u8]> {
        self.0.split_off_first().copied()
    }

    /// Takes the next argument, in upper case.
    pub(crate) fn keyword(&mut self) -> Option<String> {
        self.next().map(|word| shown(word).to_ascii_uppercase())
    }

    /// Takes the next argument if it is this keyword.
    pub(crate) fn accept(&mut self, keyword: &str) -> bool {
        let is_next = self.0.first().is_some_and(|it| it.eq_ignore_ascii_case(keyword.as_bytes()));
        is_next && self.next().is_some()
    }

    pub(crate) fn value(&mut self, option: &str) -> Result<&'a [u8], Reply> {
        self.next().ok_or_else(|| bad_arguments(option, "Expected an argument, but none provided"))
    }

    pub(crate) fn count(&mut self, option: &str) -> Result<usize, Reply> {
        count(option, self.value(option)?)
    }

    pub(crate) fn number(&mut self, option: &str) -> Result<f64, Reply> {
        let text = self.value(option)?;
        let error = || bad_arguments(option, &format!("`{}` is not a number", shown(text)));
        double::parse(text).ok_or_else(error)
    }

    /// Takes the value of LANGUAGE.
    pub(crate) fn language(&mut self) -> Result<(), Reply> {
        match self.value("LANGUAGE")? {
            name if name.eq_ignore_ascii_case(b"english") => Ok(()),
            name => Err(unsupported(&format!("the LANGUAGE {}", shown(name)))),
        }
    }

    /// Takes a count, and that many arguments.
    pub(crate) fn list(&mut self, option: &str) -> Result<&'s [&'a [u8]], Reply> {
        let count = self.count(option)?;
        let error = || bad_arguments(option, &format!("Expected {count} arguments"));
        self.0.split_off(..count).ok_or_else(error)
    }
}

/// Parses a value that must be a natural number.
pub(crate) fn count(option: &str, text: &[u8]) -> Result<usize, Reply> {
    let error = || bad_arguments(option, &format!("`{}` is not a natural number", shown(text)));
    parse_u64(text).and_then(|count| usize::try_from(count).ok()).ok_or_else(error)
}

/// Returns the start of a client's text, for an error.
pub(crate) fn shown(text: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&text[..text.len().min(SHOWN_BYTES)])
}

pub(crate) fn bad_arguments(option: &str, reason: &str) -> Reply {
    Reply::error(format!("Bad arguments for {option}: {reason}"))
}

pub(crate) fn unknown_argument(word: &str) -> Reply {
    Reply::error(format!("Unknown argument `{word}`"))
}

/// Returns the error for a feature of Redis that raftkv does not have.
pub(crate) fn unsupported(feature: &str) -> Reply {
    Reply::error(format!("ERR {feature} is not supported; docs/reference/search.md lists what is"))
}

/// Refuses a quantity above its limit.
pub(crate) fn check_limit(what: &str, value: usize, limit: usize) -> Result<(), Reply> {
    if value > limit { Err(limit_error(what, limit)) } else { Ok(()) }
}

pub(crate) fn limit_error(what: &str, limit: usize) -> Reply {
    Reply::error(format!("ERR {what} exceeds the limit of {limit}"))
}
