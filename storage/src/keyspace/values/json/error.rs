//! Errors of JSON text and paths. Their texts are the replies to clients.

use super::limits::{DEPTH_MAX, FILTERS_MAX, PARENTHESES_MAX, PATH_BYTES_MAX, STEPS_MAX};
use crate::keyspace::primitives::reply::Reply;

/// As in Redis, the two syntax errors have no error code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum JsonError {
    #[error("{0}")]
    Syntax(String),
    #[error("Error occurred on position {position} of the path, expected {expected}")]
    PathSyntax { position: usize, expected: &'static str },
    #[error("ERR recursion limit exceeded: a JSON document can be nested {DEPTH_MAX} levels deep")]
    TooDeep,
    #[error("ERR the JSON document would take more than {0} bytes; split it into several keys")]
    TooLarge(usize),
    #[error("ERR the reply would be larger than {0} bytes; select fewer values or indent less")]
    OutputTooLarge(usize),
    #[error("ERR the path is longer than {PATH_BYTES_MAX} bytes")]
    PathTooLong,
    #[error(
        "ERR the path is nested too deeply: the limits are {FILTERS_MAX} filters and \
         {PARENTHESES_MAX} parentheses"
    )]
    PathTooDeep,
    #[error("ERR the path takes more than {STEPS_MAX} steps; use a more specific path")]
    TooManySteps,
    #[error("ERR the path has more than {0} matches; use a more specific path")]
    TooManyMatches(usize),
    #[error("ERR invalid regular expression in the path: {0}")]
    Regex(String),
}

impl From<JsonError> for Reply {
    fn from(error: JsonError) -> Self {
        Self::error(error.to_string())
    }
}
