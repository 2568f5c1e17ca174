//! Conditional requests: `If-Match` and `If-None-Match` (RFC 9110, section 13).
//!
//! A write carries its whole condition in its log entry, so both 200 and 412 are decided in one
//! atomic step.

use axum::http::HeaderMap;
use axum::http::header::{HeaderName, IF_MATCH, IF_NONE_MATCH};
use raftkv_storage::keyspace::http::Versions;
use raftkv_storage::types::Index;

use crate::http::message::error::Failure;
use crate::http::message::params::number;

/// An entity tag. `None` is one that this server never issues, and matches no version.
type Tag = (Strength, Option<Index>);

/// The versions a condition names.
#[derive(Debug, PartialEq, Eq)]
enum Tags {
    /// `*`: any version at all.
    Any,
    /// The versions in a list.
    List(Vec<Tag>),
}

/// Strong or weak comparison of entity tags. This server issues strong tags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Strength {
    Strong,
    Weak,
}

#[derive(Debug)]
pub(super) struct Preconditions {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

impl Preconditions {
    pub(super) fn parse(headers: &HeaderMap) -> Result<Self, Failure> {
        Ok(Self {
            if_match: tags(headers, &IF_MATCH)?,
            if_none_match: tags(headers, &IF_NONE_MATCH)?,
        })
    }

    /// Parses the conditions of a PUT or DELETE. An empty `If-None-Match`, as an unset shell
    /// variable produces, is refused rather than treated as an unconditional write.
    pub(super) fn parse_for_write(headers: &HeaderMap) -> Result<Self, Failure> {
        let conditions = Self::parse(headers)?;
        if matches!(&conditions.if_none_match, Some(Tags::List(tags)) if tags.is_empty()) {
            return Err(malformed(&IF_NONE_MATCH));
        }
        Ok(conditions)
    }

    /// Returns the versions that may be written. Zero stands for a missing key.
    pub(super) fn versions(&self) -> Versions {
        let listed = |tags: &Option<Tags>| match tags {
            Some(Tags::List(tags)) => tags.iter().filter_map(|(_, version)| *version).collect(),
            _ => Vec::new(),
        };
        let mut excluded: Vec<Index> = listed(&self.if_none_match);
        match (&self.if_match, &self.if_none_match) {
            (None, Some(Tags::Any)) => Versions::OneOf(vec![0]),
            (Some(_), Some(Tags::Any)) => Versions::OneOf(Vec::new()),
            (None, _) => Versions::NoneOf(excluded),
            (Some(Tags::Any), _) => Versions::NoneOf([excluded, vec![0]].concat()),
            (Some(Tags::List(tags)), _) => {
                excluded.sort_unstable();
                let strong = tags.iter().filter(|(strength, _)| *strength == Strength::Strong);
                let versions = strong.filter_map(|(_, version)| *version);
                Versions::OneOf(versions.filter(|it| excluded.binary_search(it).is_err()).collect())
            }
        }
    }

    /// Returns whether a read of this version may go on (`If-Match`).
    pub(super) fn admit(&self, version: Index) -> bool {
        match &self.if_match {
            None | Some(Tags::Any) => true,
            Some(Tags::List(tags)) => tags.contains(&(Strength::Strong, Some(version))),
        }
    }

    /// Returns whether the client has this version already (`If-None-Match`).
    pub(super) fn has(&self, version: Index) -> bool {
        match &self.if_none_match {
            None => false,
            Some(Tags::Any) => true,
            Some(Tags::List(tags)) => tags.iter().any(|(_, tag)| *tag == Some(version)),
        }
    }
}

/// Reads a header that is `*` or a list of entity tags (RFC 9110, section 13.1).
fn tags(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Tags>, Failure> {
    let mut list = Vec::new();
    let values = headers.get_all(name);
    let is_present = values.iter().next().is_some();
    if is_present && values.iter().all(|value| value.as_bytes().trim_ascii() == b"*") {
        return Ok(Some(Tags::Any));
    }
    for value in values {
        let mut rest = value.as_bytes().trim_ascii();
        while !rest.is_empty() {
            // Empty list elements are ignored (RFC 9110, section 5.6.1.2).
            if let Some(after) = rest.strip_prefix(b",") {
                rest = after.trim_ascii_start();
                continue;
            }
            let (tag, after) = tag(rest).ok_or_else(|| malformed(name))?;
            list.push(tag);
            rest = after;
        }
    }
    Ok(is_present.then_some(Tags::List(list)))
}

fn malformed(name: &HeaderName) -> Failure {
    let message = format!("{name} must be * or a quoted version, as in the ETag header");
    Failure::Invalid("invalid_condition", message)
}

/// Parses one entity tag and the comma after it, and returns the remaining text.
fn tag(text: &[u8]) -> Option<(Tag, &[u8])> {
    let (strength, quoted) = match text.strip_prefix(b"W/") {
        Some(rest) => (Strength::Weak, rest),
        None => (Strength::Strong, text),
    };
    let opened = quoted.strip_prefix(b"\"")?;
    let end = opened.iter().position(|byte| *byte == b'"')?;
    let rest = opened[end + 1..].trim_ascii_start();
    let rest = if rest.is_empty() { rest } else { rest.strip_prefix(b",")?.trim_ascii_start() };
    // Tags are compared as text, so one with a leading zero matches no version.
    let version = number(&opened[..end], 1, Index::MAX).filter(|_| opened[0] != b'0');
    Some(((strength, version), rest))
}
