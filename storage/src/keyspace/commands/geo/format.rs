//! Formatting of coordinates and distances.

use crate::keyspace::primitives::geohash::Point;
use crate::keyspace::primitives::reply::Reply;

/// Formats a distance with four decimals, as Redis does.
pub(super) fn distance_text(distance: f64) -> String {
    format!("{distance:.4}")
}

/// Formats a position as Redis does.
pub(super) fn coordinates(point: Point) -> Reply {
    Reply::Array(vec![Reply::Decimal(point.longitude), Reply::Decimal(point.latitude)])
}
