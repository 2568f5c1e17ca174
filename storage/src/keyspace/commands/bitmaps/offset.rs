//! Range checks for bit offsets.

use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::values::value::VALUE_BYTES_MAX;

const OUT_OF_RANGE: &str = "ERR bit offset is not an integer or out of range";

/// Returns a bit offset if it lies within the longest possible string.
pub(super) fn checked_place(place: Option<i64>) -> Result<usize, Reply> {
    let place = place.and_then(|place| usize::try_from(place).ok());
    place.filter(|place| place / 8 < VALUE_BYTES_MAX).ok_or_else(|| Reply::error(OUT_OF_RANGE))
}

/// Fails if a string of this length would exceed the size limit.
pub(super) fn check_length(writer: &Writer<'_>, bytes: usize) -> Result<(), Reply> {
    let limit = writer.value_bytes_max;
    if bytes <= limit {
        Ok(())
    } else if writer.reader().cluster.level < FeatureLevel::V10 {
        // A script can store the text, so it must be the one that older replicas produce.
        Err(Reply::error(OUT_OF_RANGE))
    } else {
        let reason = format!("the string would exceed --max-value-bytes ({limit} bytes)");
        Err(Reply::error(format!("{OUT_OF_RANGE}: {reason}")))
    }
}
