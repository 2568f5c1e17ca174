//! Geospatial search areas, and the geohash cells that cover them.
//!
//! A search visits the cell of the centre and its eight neighbours, at the finest precision that
//! covers the area. The precision is estimated as in Redis, because it decides the order of results
//! and, near the poles, which members are found.

use super::polygon::Polygon;
use crate::keyspace::primitives::geohash::{Cell, DEGREE, EARTH_RADIUS, Edges, Point, STEP_MAX};

/// Half the length of the equator in the Mercator projection, in meters.
const MERCATOR_MAX: f64 = 20_037_726.37;
/// Above each of these latitudes, the precision drops by one step because the meridians converge.
const NEAR_POLE: f64 = 66.0;
const NEARER_POLE: f64 = 80.0;

/// A search area around a center. `unit` is the length of the shape's unit in meters.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Area {
    pub(super) center: Point,
    pub(super) shape: Shape,
    pub(super) unit: f64,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
    Polygon(Polygon),
}

impl Area {
    /// Returns the distance of a point from the center in meters, if it is inside the area.
    pub(super) fn distance(&self, point: Point) -> Option<f64> {
        let center = self.center;
        match self.shape {
            Shape::Polygon(ref polygon) => polygon.contains(point).then(|| center.distance(point)),
            Shape::Circle { radius } => {
                let distance = center.distance(point);
                (distance <= radius * self.unit).then_some(distance)
            }
            Shape::Box { width, height } => {
                if point.distance_along(center) > height * self.unit / 2.0 {
                    return None;
                }
                let middle = Point { latitude: point.latitude, ..center };
                let is_within = point.distance(middle) <= width * self.unit / 2.0;
                is_within.then(|| center.distance(point))
            }
        }
    }

    /// Returns the cells in which to search, in order.
    pub(super) fn cells(&self) -> Vec<Cell> {
        let edges = self.edges();
        let mut step = self.step();
        let mut cell = Cell::at(self.center, step);
        if step > 1 && !has_around(cell, edges) {
            step -= 1;
            cell = Cell::at(self.center, step);
        }
        let own = cell.edges();
        // Skip the neighbours on each side where the center cell already covers the area. The first
        // step has too few cells for that.
        let is_needed = |(east, north): &(i32, i32)| match (east, north) {
            _ if step < 2 => true,
            (_, -1) if own.south < edges.south => false,
            (_, 1) if own.north > edges.north => false,
            (-1, _) if own.west < edges.west => false,
            (1, _) if own.east > edges.east => false,
            _ => true,
        };
        const AROUND: [(i32, i32); 9] =
            [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
        let needed = AROUND.iter().filter(|place| is_needed(place));
        let mut cells: Vec<_> = needed.map(|(east, north)| cell.neighbor(*east, *north)).collect();
        // With two columns and rows there are four cells in all.
        cells.dedup();
        cells
    }

    /// Returns the edges of a box around the area.
    fn edges(&self) -> Edges {
        let (width, height) = match self.shape {
            Shape::Polygon(ref polygon) => return polygon.edges(),
            Shape::Circle { radius } => (radius, radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let Point { longitude, latitude } = self.center;
        let along = height * self.unit / EARTH_RADIUS / DEGREE;
        // As in Redis, the width is measured at the edge nearest to the hemisphere's pole.
        let widest = if latitude < 0.0 { latitude - along } else { latitude + along };
        let across = width * self.unit / EARTH_RADIUS / libm::cos(widest * DEGREE) / DEGREE;
        Edges {
            west: longitude - across,
            south: latitude - along,
            east: longitude + across,
            north: latitude + along,
        }
    }

    /// Returns the step at which a cell is about as large as the area.
    fn step(&self) -> u32 {
        let radius = match self.shape {
            Shape::Polygon(ref polygon) => polygon.reach(self.center),
            Shape::Circle { radius } => radius,
            Shape::Box { width, height } => {
                let (half_width, half_height) = (width / 2.0, height / 2.0);
                (half_width * half_width + half_height * half_height).sqrt()
            }
        };
        let mut length = radius * self.unit;
        if length == 0.0 {
            return STEP_MAX;
        }
        let mut doublings = 0;
        while length < MERCATOR_MAX {
            length *= 2.0;
            doublings += 1;
        }
        let latitude = self.center.latitude.abs();
        let polar = i32::from(latitude > NEAR_POLE) + i32::from(latitude > NEARER_POLE);
        (doublings - 1 - polar).clamp(1, STEP_MAX as i32) as u32
    }
}

/// Returns whether a cell and its neighbours cover these edges.
fn has_around(cell: Cell, edges: Edges) -> bool {
    let reaches_out = cell.neighbor(0, 1).edges().north < edges.north
        || cell.neighbor(0, -1).edges().south > edges.south
        || cell.neighbor(1, 0).edges().east < edges.east
        || cell.neighbor(-1, 0).edges().west > edges.west;
    !reaches_out
}
