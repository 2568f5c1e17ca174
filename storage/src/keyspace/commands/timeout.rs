//! Validation of the timeout argument of the blocking list and sorted set commands.

use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::timeout::{NEGATIVE, timeout_ms};

/// Redis refuses a timeout whose deadline overflows. This limit does not depend on the time.
const TIMEOUT_MS_MAX: u64 = i64::MAX as u64 - 1_700_000_000_000;

/// Checks a timeout in seconds. Below level 4, one that overflows is reported as negative.
pub(super) fn check_timeout(text: &[u8], level: FeatureLevel) -> Result<(), Reply> {
    let timeout = timeout_ms(text);
    let is_too_large = match &timeout {
        Ok(milliseconds) => *milliseconds > TIMEOUT_MS_MAX,
        Err(error) => *error == NEGATIVE && !text.starts_with(b"-"),
    };
    if is_too_large && level.follows_redis_8_4() {
        return Err(Reply::error("ERR timeout is out of range"));
    }
    timeout.map(drop)
}
