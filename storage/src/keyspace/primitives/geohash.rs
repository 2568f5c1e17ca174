//! Geohash cells: conversion between coordinates and scores, and distances.
//!
//! ```text
//! score = column 25 | row 25 | column 24 | … | column 0 | row 0      a bit each, the low one last
//! ```
//!
//! At step `n` the Mercator map has 2ⁿ columns and 2ⁿ rows. Members are stored at step 26. A cell
//! contains four cells of the next step, so its members form one range of scores. Scores match
//! Redis bit for bit.
//!
//! GEORADIUS STORE saves results, so they must be equal on all replicas. Trigonometry therefore
//! uses the `libm` crate instead of the C library, and all replicas need a version of it with the
//! same results. IEEE 754 fixes sums, products and square roots.

use std::ops::Range;

use super::float::double;
use super::reply::{NOT_A_FLOAT, Reply};

/// The precision of stored positions.
pub(crate) const STEP_MAX: u32 = 26;
pub(crate) const LONGITUDE_MAX: f64 = 180.0;
pub(crate) const LATITUDE_MAX: f64 = 85.051_128_78;
/// The latitude limit of standard geohashes.
const POLE: f64 = 90.0;
/// The mean radius of the earth in meters.
pub(crate) const EARTH_RADIUS: f64 = 6_372_797.560_856;
/// One degree, in radians.
pub(crate) const DEGREE: f64 = std::f64::consts::PI / 180.0;
const TWO_TO_63: f64 = 9_223_372_036_854_775_808.0;

/// A point, in degrees.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Point {
    pub(crate) longitude: f64,
    pub(crate) latitude: f64,
}

/// A cell of the grid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cell {
    column: u32,
    row: u32,
    step: u32,
}

/// The edges of a cell, in degrees.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Edges {
    pub(crate) west: f64,
    pub(crate) south: f64,
    pub(crate) east: f64,
    pub(crate) north: f64,
}

impl Point {
    /// Decodes a score into the center of its cell.
    pub(crate) fn of_score(score: f64) -> Self {
        let bits = bits_of(score);
        let cell = Cell { column: every_other(bits >> 1), row: every_other(bits), step: STEP_MAX };
        let Edges { west, south, east, north } = cell.edges();
        Self {
            longitude: f64::midpoint(west, east).clamp(-LONGITUDE_MAX, LONGITUDE_MAX),
            latitude: f64::midpoint(south, north).clamp(-LATITUDE_MAX, LATITUDE_MAX),
        }
    }

    /// Returns whether the coordinates are within the map's limits.
    pub(crate) fn is_valid(self) -> bool {
        let is_within = |degrees: f64, max: f64| (-max..=max).contains(&degrees);
        is_within(self.longitude, LONGITUDE_MAX) && is_within(self.latitude, LATITUDE_MAX)
    }

    pub(crate) fn score(self) -> f64 {
        Cell::at(self, STEP_MAX).bits() as f64
    }

    /// Returns the distance in meters by the haversine formula.
    pub(crate) fn distance(self, other: Self) -> f64 {
        let half = |from: f64, to: f64| libm::sin((to * DEGREE - from * DEGREE) / 2.0);
        let across = half(self.longitude, other.longitude);
        if across == 0.0 {
            return self.distance_along(other);
        }
        let along = half(self.latitude, other.latitude);
        let cosines = libm::cos(self.latitude * DEGREE) * libm::cos(other.latitude * DEGREE);
        // For antipodal points, rounding could push the value above 1.
        let square = (along * along + cosines * across * across).min(1.0);
        2.0 * EARTH_RADIUS * libm::asin(square.sqrt())
    }

    /// Returns the north-south distance between the points.
    pub(crate) fn distance_along(self, other: Self) -> f64 {
        EARTH_RADIUS * (other.latitude * DEGREE - self.latitude * DEGREE).abs()
    }

    /// Returns the standard geohash: five bits per character, for latitudes up to ±90°. Only two
    /// bits remain for the last character, which Redis sets to zero.
    pub(crate) fn geohash(self) -> Vec<u8> {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let column = index(self.longitude, LONGITUDE_MAX, STEP_MAX);
        let bits =
            Cell { column, row: index(self.latitude, POLE, STEP_MAX), step: STEP_MAX }.bits();
        let letter = |place: u32| LETTERS[(bits >> (52 - 5 * place)) as usize % LETTERS.len()];
        (1..=10).map(letter).chain([LETTERS[0]]).collect()
    }
}

impl Cell {
    pub(crate) fn at(point: Point, step: u32) -> Self {
        let column = index(point.longitude, LONGITUDE_MAX, step);
        Self { column, row: index(point.latitude, LATITUDE_MAX, step), step }
    }

    /// Returns the cell at this offset to the east and north, wrapping around the map.
    pub(crate) fn neighbor(self, east: i32, north: i32) -> Self {
        let mask = (1 << self.step) - 1;
        let moved = |place: u32, by: i32| match by {
            0 => place,
            by => place.wrapping_add_signed(by) & mask,
        };
        Self { column: moved(self.column, east), row: moved(self.row, north), ..self }
    }

    /// Returns the edges.
    pub(crate) fn edges(self) -> Edges {
        let edge = |place: u32, max: f64| {
            let part = f64::from(place) / (1u64 << self.step) as f64;
            -max + part * (max + max)
        };
        // A score that ZADD has stored may decode to any column, even the highest.
        Edges {
            west: edge(self.column, LONGITUDE_MAX),
            south: edge(self.row, LATITUDE_MAX),
            east: edge(self.column.wrapping_add(1), LONGITUDE_MAX),
            north: edge(self.row.wrapping_add(1), LATITUDE_MAX),
        }
    }

    pub(crate) fn scores(self) -> Range<f64> {
        let below = 2 * (STEP_MAX - self.step);
        let score = |bits: u64| (bits << below) as f64;
        score(self.bits())..score(self.bits() + 1)
    }

    /// Interleaves the bits of the column and the row.
    fn bits(self) -> u64 {
        spread(self.column) << 1 | spread(self.row)
    }
}

pub(crate) fn point(longitude: &[u8], latitude: &[u8]) -> Result<Point, Reply> {
    let degrees = |text| double::parse(text).ok_or(NOT_A_FLOAT);
    let point = Point { longitude: degrees(longitude)?, latitude: degrees(latitude)? };
    if !point.is_valid() {
        let Point { longitude, latitude } = point;
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(Reply::error(text));
    }
    Ok(point)
}

/// Returns the length of a unit in meters.
pub(crate) fn unit(name: &[u8]) -> Result<f64, Reply> {
    const UNITS: [(&str, f64); 4] = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let found = UNITS.iter().find(|(unit, _)| name.eq_ignore_ascii_case(unit.as_bytes()));
    let unknown = || Reply::error("ERR unsupported unit provided. please use M, KM, FT, MI");
    found.map(|(_, meters)| *meters).ok_or_else(unknown)
}

/// Returns the column or row of a coordinate. The maximum coordinate lies one past the last cell.
fn index(degrees: f64, max: f64, step: u32) -> u32 {
    let part = (degrees - -max) / (max - -max);
    (part * (1u64 << step) as f64) as u32
}

/// Spreads the bits to the even positions.
fn spread(bits: u32) -> u64 {
    SPREADS.iter().fold(u64::from(bits), |bits, (shift, mask)| (bits | bits << shift) & mask)
}

/// Returns every other bit, beginning with the lowest.
fn every_other(bits: u64) -> u32 {
    let close = |bits: u64, (shift, mask): &(u32, u64)| {
        // Undoes one step of `spread`.
        (bits & mask) | (bits & mask) >> shift
    };
    let bits = SPREADS.iter().rev().fold(bits, close);
    bits as u32
}

/// The shift and the mask of each step of bit interleaving.
const SPREADS: [(u32, u64); 5] = [
    (16, 0x0000_ffff_0000_ffff),
    (8, 0x00ff_00ff_00ff_00ff),
    (4, 0x0f0f_0f0f_0f0f_0f0f),
    (2, 0x3333_3333_3333_3333),
    (1, 0x5555_5555_5555_5555),
];

/// Converts a score to 64 bits. A score out of range, which no position has, gives the same result
/// as the C cast in Redis.
fn bits_of(score: f64) -> u64 {
    let signed = |score: f64| {
        let is_signed = (-TWO_TO_63..TWO_TO_63).contains(&score);
        if is_signed { score as i64 } else { i64::MIN }
    };
    if score < TWO_TO_63 {
        signed(score) as u64
    } else {
        signed(score - TWO_TO_63) as u64 ^ 1 << 63
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn score_encodes_the_position() {
        let palermo = Point { longitude: 13.361_389, latitude: 38.115_556 };
        assert_eq!(palermo.score(), 3_479_099_956_230_698.0);
        let found = Point::of_score(palermo.score());
        assert!(found.distance(palermo) < 1.0, "{found:?}");
        assert_eq!(found.geohash(), b"sqc8b49rny0");
        assert_eq!(every_other(spread(0x1234_abcd)), 0x1234_abcd);
        assert_eq!(every_other(spread(u32::MAX)), u32::MAX);
        assert_eq!(spread(u32::MAX), 0x5555_5555_5555_5555);
    }

    #[test]
    fn neighbouring_cells_wrap_around() {
        let cell = Cell::at(Point { longitude: 179.0, latitude: 85.0 }, 3);
        assert_eq!((cell.column, cell.row), (7, 7));
        let moved = cell.neighbor(1, 1);
        assert_eq!((moved.column, moved.row), (0, 0));
        assert_eq!(moved.neighbor(-1, -1), cell);
    }
}
