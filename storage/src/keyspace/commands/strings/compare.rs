//! Conditions on a string's value, and the commands DIGEST, DELEX and DELIFEQ.
//!
//! SET and DELEX take the conditions of Redis 8.4. DELIFEQ comes from Valkey 9.0.

use xxhash_rust::xxh3::xxh3_64;

use crate::keyspace::commands::events;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::reply::{Reply, wrong_arity};
use crate::keyspace::spec::args::{Args, upper};

const DIGEST_DIGITS: usize = 16;

/// IFEQ, IFNE, IFDEQ or IFDNE.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Comparison {
    pub(super) wants_equal: bool,
    pub(super) by_digest: bool,
}

impl Comparison {
    pub(super) const IFEQ: Self = Self { wants_equal: true, by_digest: false };

    pub(super) fn parse(name: &[u8]) -> Option<Self> {
        let (wants_equal, by_digest) = match upper(name, &mut [0; 16]) {
            b"IFEQ" => (true, false),
            b"IFNE" => (false, false),
            b"IFDEQ" => (true, true),
            b"IFDNE" => (false, true),
            _ => return None,
        };
        Some(Self { wants_equal, by_digest })
    }

    /// Compares a stored string with the condition's argument.
    pub(super) fn holds(self, value: &[u8], argument: &[u8]) -> Result<bool, Reply> {
        let is_equal = if !self.by_digest {
            value == argument
        } else if argument.len() == DIGEST_DIGITS {
            argument.eq_ignore_ascii_case(digest_of(value).as_bytes())
        } else {
            return Err(Reply::error("ERR must be exactly 16 hexadecimal characters"));
        };
        Ok(is_equal == self.wants_equal)
    }
}

fn digest_of(value: &[u8]) -> String {
    format!("{:0DIGEST_DIGITS$x}", xxh3_64(value))
}

pub(super) fn digest(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let string = reader.string(args.at(0))?;
    Ok(string.map_or(Reply::Null, |string| Reply::bulk(digest_of(string.as_bytes()))))
}

pub(super) fn delifeq(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let matches = writer.string(args.at(0))?.is_some_and(|string| string.as_bytes() == args.at(1));
    Ok(delete_if(writer, args.at(0), matches))
}

/// Without a condition, DELEX deletes a key of any type.
pub(super) fn delex(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    validate_delex(args.from(0))?;
    let (key, comparison) = (args.at(0), Comparison::parse(args.at(1)));
    if args.len() == 1 {
        return Ok(delete_if(writer, key, true));
    }
    if !writer.database.cluster().level.follows_redis_8_4()
        && comparison.is_none_or(|comparison| comparison.by_digest)
    {
        return Err(Reply::error("ERR Invalid condition. Use IFEQ or IFNE"));
    }
    // Redis checks the key before the name of the condition.
    let wrong_type = "ERR Key should be of string type if conditions are specified";
    let Some(string) = writer.string(key).map_err(|_| Reply::error(wrong_type))? else {
        return Ok(Reply::Integer(0));
    };
    let invalid = Reply::error("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    let holds = comparison.ok_or(invalid)?.holds(string.as_bytes(), args.at(2))?;
    Ok(delete_if(writer, key, holds))
}

pub(super) fn validate_delex(args: &[&[u8]]) -> Result<(), Reply> {
    if matches!(args.len(), 1 | 3) { Ok(()) } else { Err(wrong_arity("delex")) }
}

fn delete_if(writer: &mut Writer<'_>, key: &[u8], condition: bool) -> Reply {
    Reply::Integer((condition && events::delete(writer, key).is_some()).into())
}
