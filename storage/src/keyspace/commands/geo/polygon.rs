//! The BYPOLYGON search area of Valkey 9.0. Edges are straight lines in longitude and latitude.

use crate::keyspace::primitives::geohash::{DEGREE, Edges, Point, point};
use crate::keyspace::primitives::number::parse_i64;
use crate::keyspace::primitives::reply::Reply;

/// Every candidate is tested against every edge, so this bounds the work per member.
const VERTICES_MAX: usize = 1024;

/// A polygon of at least three vertices.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Polygon(Vec<Point>);

impl Polygon {
    /// Parses a vertex count and its coordinates. Also returns the number of arguments used.
    pub(super) fn parse(count: &[u8], rest: &[&[u8]]) -> Result<(Self, usize), Reply> {
        let count = parse_i64(count).ok_or(Reply::error("ERR invalid number of vertices"))?;
        let count = usize::try_from(count).ok().filter(|count| *count >= 3);
        let pairs = count.and_then(|count| rest.as_chunks::<2>().0.get(..count));
        let too_few = Reply::error("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices");
        let pairs = pairs.ok_or(too_few)?;
        if pairs.len() > VERTICES_MAX {
            return Err(Reply::error(format!(
                "ERR BYPOLYGON takes at most {VERTICES_MAX} vertices"
            )));
        }
        let vertices = pairs.iter().map(|[longitude, latitude]| point(longitude, latitude));
        Ok((Self(vertices.collect::<Result<_, _>>()?), 1 + 2 * pairs.len()))
    }

    /// Returns the mean of the vertices on the sphere, from which distances are measured.
    pub(super) fn centroid(&self) -> Point {
        let (mut x, mut y, mut z) = (0.0, 0.0, 0.0);
        for vertex in &self.0 {
            let (longitude, latitude) = (vertex.longitude * DEGREE, vertex.latitude * DEGREE);
            x += libm::cos(latitude) * libm::cos(longitude);
            y += libm::cos(latitude) * libm::sin(longitude);
            z += libm::sin(latitude);
        }
        let latitude = libm::atan2(z, (x * x + y * y).sqrt()) / DEGREE;
        Point { longitude: libm::atan2(y, x) / DEGREE, latitude }
    }

    /// Returns the bounding box.
    pub(super) fn edges(&self) -> Edges {
        let longitudes = || self.0.iter().map(|vertex| vertex.longitude);
        let latitudes = || self.0.iter().map(|vertex| vertex.latitude);
        Edges {
            west: longitudes().fold(f64::MAX, f64::min),
            south: latitudes().fold(f64::MAX, f64::min),
            east: longitudes().fold(f64::MIN, f64::max),
            north: latitudes().fold(f64::MIN, f64::max),
        }
    }

    /// Returns the distance in metres from a point to the farthest corner of the bounding box.
    pub(super) fn reach(&self, center: Point) -> f64 {
        let Edges { west, south, east, north } = self.edges();
        let corners = [(west, south), (west, north), (east, south), (east, north)];
        let distance = |(longitude, latitude)| center.distance(Point { longitude, latitude });
        corners.into_iter().map(distance).fold(0.0, f64::max)
    }

    /// Applies the even-odd rule to a ray that runs east from the point.
    pub(super) fn contains(&self, point: Point) -> bool {
        let previous = self.0.last().into_iter().chain(&self.0);
        let crosses = |(a, b): &(&Point, &Point)| {
            let (run, rise) = (b.longitude - a.longitude, b.latitude - a.latitude);
            (a.latitude > point.latitude) != (b.latitude > point.latitude)
                && point.longitude < run * (point.latitude - a.latitude) / rise + a.longitude
        };
        self.0.iter().zip(previous).filter(crosses).count() % 2 == 1
    }
}
