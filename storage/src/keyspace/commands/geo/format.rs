//! Formatting of coordinates and distances.

use crate::keyspace::primitives::geohash::Point;
use crate::keyspace::primitives::reply::Reply;

/// Formats a distance with four decimals, as Redis does.
pub(super) fn distance_text(distance: f64) -> String {
    // Exact formatting is several times slower, and only differs where the product is near a tie.
    let scaled = distance * 1e4;
    let units = (scaled + 0.5) as u64;
    if distance.is_sign_negative()
        || !(..1e12).contains(&scaled)
        || (scaled - units as f64).abs() > 0.499
    {
        return format!("{distance:.4}");
    }
    let (mut whole, mut fraction) = (itoa::Buffer::new(), itoa::Buffer::new());
    [whole.format(units / 10_000), ".", &fraction.format(10_000 + units % 10_000)[1..]].concat()
}

/// Formats a position as Redis does.
pub(super) fn coordinates(point: Point) -> Reply {
    Reply::Array(vec![Reply::Decimal(point.longitude), Reply::Decimal(point.latitude)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distances_are_rounded_as_by_exact_formatting() {
        let ties = (0..20_000).map(|it| f64::from(it) * 0.000_05);
        let others = (0..2_000).map(|it| 1.02_f64.powi(it) / 32.0);
        for distance in ties.chain(others).chain([-0.0, f64::INFINITY, f64::NAN]) {
            assert_eq!(distance_text(distance), format!("{distance:.4}"));
        }
    }
}
