//! DUMP payload framing: a value, the RDB version and a checksum.
//!
//! ```text
//! payload = type u8 | value | version u16 | checksum u64        little-endian
//! ```

use super::crc64::crc64;
use super::decode::types::{Dialect, TEMPLATES_VERSION};
use super::stream;
use super::value::{self, HASH_WITH_DEADLINES, MODULE};
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::primitives::reply::{Reply, TOO_LONG};
use crate::keyspace::values::value::Value;

/// The version of Redis 7.0: the one that is written, and the last one below feature level 4.
pub(super) const VERSION: u16 = 10;
/// The version of Redis 7.4, which is written only for a hash with field deadlines.
const DEADLINES_VERSION: u16 = 12;
/// The version of Redis 8.8, for a stream with released entries or idempotent producers.
const STREAM_VERSION: u16 = 14;
const CHECKSUM_BYTES: usize = 8;
/// The largest payload: no Redis takes a longer argument.
pub(super) const PAYLOAD_BYTES_MAX: usize = 512 << 20;

/// Returns the DUMP payload of a value, without hash fields that have expired at `expiry_time`.
pub(crate) fn serialize(
    value: Value<'_>,
    expiry_time: u64,
    level: FeatureLevel,
) -> Result<Vec<u8>, Reply> {
    /// A collection's content is never this many times its footprint.
    const CONTENT_PER_FOOTPRINT_MAX: usize = 16;
    let capacity = match value {
        Value::Str(string) => string.len(),
        Value::Collection(collection) => collection.content().footprint(),
    };
    // Measuring the content takes a pass over it.
    let may_be_too_long = capacity > PAYLOAD_BYTES_MAX / CONTENT_PER_FOOTPRINT_MAX;
    let capacity = match may_be_too_long.then(|| value.content_bytes()) {
        Some(bytes) if bytes > PAYLOAD_BYTES_MAX => return Err(TOO_LONG),
        bytes => bytes.map_or(capacity, |bytes| bytes.min(capacity)),
    };
    let mut payload = Vec::with_capacity(capacity + 4 * CHECKSUM_BYTES);
    value::put(&mut payload, value, expiry_time, level.clamps_dumped_counters());
    let version = match payload[0] {
        // Escapes can make a document's text longer than its content.
        MODULE if payload.len() > PAYLOAD_BYTES_MAX => return Err(TOO_LONG),
        HASH_WITH_DEADLINES => DEADLINES_VERSION,
        stream::FULL_RDB_TYPE => STREAM_VERSION,
        _ => VERSION,
    };
    Ok(seal(payload, version))
}

/// Appends the version and checksum.
pub(super) fn seal(mut payload: Vec<u8>, version: u16) -> Vec<u8> {
    payload.extend(version.to_le_bytes());
    payload.extend(crc64(&payload).to_le_bytes());
    payload
}

/// Returns the bytes before the footer, and the version.
fn split(payload: &[u8]) -> Option<(&[u8], u16)> {
    let (body, version) = payload.split_last_chunk::<CHECKSUM_BYTES>()?.0.split_last_chunk()?;
    Some((body, u16::from_le_bytes(*version)))
}

/// Returns the feature level that a payload needs, by its version.
fn payload_level(payload: &[u8]) -> FeatureLevel {
    match split(payload) {
        Some((_, TEMPLATES_VERSION)) => FeatureLevel::V9,
        Some((_, version)) if version > VERSION && Dialect::of(version).is_some() => {
            FeatureLevel::V4
        }
        _ => FeatureLevel::V1,
    }
}

/// Checks the version and checksum, and returns the payload without them. Redis 8.10 replicates
/// HIMPORT as a RESTORE with a checksum of zero, which means none.
pub(crate) fn verify(payload: &[u8], level: FeatureLevel) -> Result<(&[u8], Dialect), Reply> {
    if let Some((body, version)) = split(payload)
        && let Some(dialect) = Dialect::of(version)
        && payload_level(payload) <= level
        && let Some((checked, checksum)) = payload.split_last_chunk::<CHECKSUM_BYTES>()
        && (version == TEMPLATES_VERSION && *checksum == [0; CHECKSUM_BYTES]
            || *checksum == crc64(checked).to_le_bytes())
    {
        return Ok((body, dialect));
    }
    Err(Reply::error("ERR DUMP payload version or checksum are wrong"))
}
