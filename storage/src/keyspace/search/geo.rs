//! The points of GEO fields, and the ranges of terms that cover a circle.
//!
//! ```text
//! term = geohash u64 | longitude f64 | latitude f64      big-endian
//! ```
//!
//! The geohash only finds candidates. Distances use the coordinates, so they lose no precision.

use std::ops::RangeInclusive;

use super::words::shown;
use crate::keyspace::primitives::float::double;
use crate::keyspace::primitives::geohash::{
    self, Cell, DEGREE, EARTH_RADIUS, LATITUDE_MAX, LONGITUDE_MAX, Point, STEP_MAX,
};
use crate::keyspace::primitives::reply::Reply;

/// Parses `lon,lat` or `lon lat`.
pub(crate) fn point(text: &[u8]) -> Option<Point> {
    let text = text.trim_ascii();
    let find = |separator: u8| text.iter().position(|byte| *byte == separator);
    let (longitude, latitude) = text.split_at(find(b',').or_else(|| find(b' '))?);
    let degrees = |text: &[u8]| double::parse(text.trim_ascii());
    let point = Point { longitude: degrees(longitude)?, latitude: degrees(&latitude[1..])? };
    point.is_valid().then_some(point)
}

pub(super) fn term(point: Point) -> Vec<u8> {
    let hash = cell(point, STEP_MAX).scores().start as u64;
    // Adding 0.0 turns -0.0 into 0.0: they are equal, so they need the same term.
    let [longitude, latitude] = [point.longitude, point.latitude].map(|it| (it + 0.0).to_bits());
    [hash, longitude, latitude].map(u64::to_be_bytes).concat()
}

/// Returns the cell nearest to a point. The map's eastern and northern edges belong to no cell.
fn cell(Point { longitude, latitude }: Point, step: u32) -> Cell {
    const INSET: f64 = 1e-7;
    let (longitude, latitude) =
        (longitude.min(LONGITUDE_MAX - INSET), latitude.min(LATITUDE_MAX - INSET));
    Cell::at(Point { longitude, latitude }, step)
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Circle {
    center: Point,
    meters: f64,
}

impl Circle {
    pub(super) fn parse([longitude, latitude, radius, unit]: [&[u8]; 4]) -> Result<Self, Reply> {
        let center = geohash::point(longitude, latitude)?;
        let invalid = || Reply::error(format!("Invalid GeoFilter radius `{}`", shown(radius)));
        let radius = double::parse(radius).filter(|radius| *radius >= 0.0).ok_or_else(invalid)?;
        Ok(Self { center, meters: radius * geohash::unit(unit)? })
    }

    pub(super) fn contains(&self, term: &[u8]) -> bool {
        let ([_, longitude, latitude], _) = term.as_chunks() else { return false };
        let [longitude, latitude] = [*longitude, *latitude].map(f64::from_be_bytes);
        self.center.distance(Point { longitude, latitude }) <= self.meters
    }

    /// Returns disjoint ranges of geohashes that cover the circle. GEOSEARCH's cells would not do:
    /// like those of Redis, they miss points near the poles.
    pub(super) fn ranges(&self) -> Vec<RangeInclusive<u64>> {
        // One meter more covers all rounding.
        let angle = (self.meters + 1.0) / EARTH_RADIUS;
        let Point { longitude, latitude } = self.center;
        let along = (angle / DEGREE).min(180.0);
        let across = match latitude.abs() + along < 89.0 {
            true => libm::asin(libm::sin(angle) / libm::cos(latitude * DEGREE)) / DEGREE,
            false => 180.0,
        };
        // The cells that the bounding box extends beyond its first one, to the east and north.
        let extent = |step: u32| {
            let parts = [across / LONGITUDE_MAX, along / LATITUDE_MAX];
            parts.map(|part| (part * f64::from(1 << step)).ceil() as i32)
        };
        let step = (1..=STEP_MAX).rfind(|step| extent(*step).iter().all(|it| *it <= 4));
        let step = step.unwrap_or(1);
        let west = (longitude - across + 180.0).rem_euclid(360.0) - 180.0;
        let first = cell(Point { longitude: west, latitude: latitude - along }, step);
        let [east, north] = extent(step);
        let cells = (0..=east).flat_map(|x| (0..=north).map(move |y| first.neighbor(x, y)));
        let mut ranges = Vec::from_iter(cells.map(|cell| {
            let scores = cell.scores();
            scores.start as u64..=scores.end as u64 - 1
        }));
        ranges.sort_unstable_by_key(|range| *range.start());
        ranges.dedup_by(|next, kept| {
            let is_joined = *next.start() <= kept.end() + 1;
            if is_joined {
                *kept = *kept.start()..=*next.end();
            }
            is_joined
        });
        ranges
    }
}
