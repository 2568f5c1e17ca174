//! Geospatial search: GEOSEARCH, GEOSEARCHSTORE and the GEORADIUS family.

use bytes::Bytes;

use super::area::{Area, Shape};
use super::format::{coordinates, distance_text};
use super::polygon::Polygon;
use crate::keyspace::commands::events;
use crate::keyspace::commands::zsets::combine::in_order;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::{PART, SORTED};
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::float::double;
use crate::keyspace::primitives::geohash::{Point, point, unit};
use crate::keyspace::primitives::number::integer;
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, at, from, upper};
use crate::keyspace::spec::work::{of_copies, probed};
use crate::keyspace::values::content::Content;
use crate::keyspace::values::sequence::Sharer;
use crate::keyspace::values::zset::Zset;

/// The argument syntax of a search command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GeoSyntax {
    /// A key, a point and a radius, and optionally STORE.
    Radius { may_store: bool },
    /// A key, a member, a radius.
    ByMember { may_store: bool },
    /// A key, followed by options.
    Search,
    /// A destination and a key, followed by options.
    SearchStore,
}

pub(super) const RADIUS: GeoSyntax = GeoSyntax::Radius { may_store: true };
pub(super) const RADIUS_RO: GeoSyntax = GeoSyntax::Radius { may_store: false };
pub(super) const MEMBER: GeoSyntax = GeoSyntax::ByMember { may_store: true };
pub(super) const MEMBER_RO: GeoSyntax = GeoSyntax::ByMember { may_store: false };

/// A parsed search, with its reply options.
#[derive(Debug)]
struct GeoQuery<'a> {
    zset: Option<&'a Zset>,
    level: FeatureLevel,
    center: Option<Point>,
    shape: Option<(Shape, f64)>,
    /// Whether the center is a member. The key may be missing.
    is_from_member: bool,
    order: Option<Order>,
    /// The maximum number of results; zero for no limit.
    count: usize,
    /// ANY: the results need not be the nearest.
    is_any: bool,
    with_distance: bool,
    with_hash: bool,
    with_coordinates: bool,
    /// STOREDIST: the stored scores are distances, not geohashes.
    stores_distance: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    NearestFirst,
    FarthestFirst,
}

#[derive(Debug)]
struct GeoMatch {
    name: Bytes,
    score: f64,
    point: Point,
    /// In meters.
    distance: f64,
}

/// A request, and its destination key if it has one.
type Parsed<'a, 'k> = (GeoQuery<'a>, Option<&'k [u8]>);

impl<'a> GeoQuery<'a> {
    /// Parses all arguments. Redis reports their errors only after it has checked the key's type.
    fn parse<'k>(
        reader: &Reader<'a>,
        args: &[&'k [u8]],
        form: GeoSyntax,
    ) -> Result<Parsed<'a, 'k>, Reply> {
        let (mut destination, args) = match form {
            GeoSyntax::SearchStore => (Some(at(args, 0)), from(args, 1)),
            _ => (None, args),
        };
        let mut request = Self::new(reader.kind(at(args, 0))?, reader.cluster.level);
        let mut options = match form {
            GeoSyntax::Radius { .. } => {
                request.center = Some(point(at(args, 1), at(args, 2))?);
                request.set_radius(at(args, 3), at(args, 4))?;
                from(args, 5)
            }
            GeoSyntax::ByMember { .. } => {
                request.set_center_to(at(args, 1))?;
                if request.zset.is_some() {
                    request.set_radius(at(args, 2), at(args, 3))?;
                }
                from(args, 4)
            }
            GeoSyntax::Search | GeoSyntax::SearchStore => from(args, 1),
        };
        while let Some((name, rest)) = options.split_first() {
            let taken = match request.option(name, rest)? {
                Some(taken) => taken,
                None => request.option_of(form, name, rest, &mut destination)?,
            };
            options = &rest[taken..];
        }
        request.check(form, destination.is_some())?;
        Ok((request, destination))
    }

    fn new(zset: Option<&'a Zset>, level: FeatureLevel) -> Self {
        Self {
            zset,
            level,
            center: None,
            shape: None,
            is_from_member: false,
            order: None,
            count: 0,
            is_any: false,
            with_distance: false,
            with_hash: false,
            with_coordinates: false,
            stores_distance: false,
        }
    }

    /// Parses an option that all forms share. Returns the number of further arguments that it
    /// takes.
    fn option(&mut self, name: &[u8], rest: &[&[u8]]) -> Result<Option<usize>, Reply> {
        match upper(name, &mut [0; 16]) {
            b"WITHDIST" => self.with_distance = true,
            b"WITHHASH" => self.with_hash = true,
            b"WITHCOORD" => self.with_coordinates = true,
            b"ANY" => self.is_any = true,
            b"ASC" => self.order = Some(Order::NearestFirst),
            b"DESC" => self.order = Some(Order::FarthestFirst),
            b"COUNT" if !rest.is_empty() => {
                let count = integer(rest[0])?;
                let count = usize::try_from(count).ok().filter(|count| *count > 0);
                self.count = count.ok_or(Reply::error("ERR COUNT must be > 0"))?;
                return Ok(Some(1));
            }
            _ => return Ok(None),
        }
        Ok(Some(0))
    }

    /// Parses an option that only some forms have.
    fn option_of<'k>(
        &mut self,
        form: GeoSyntax,
        name: &[u8],
        rest: &[&'k [u8]],
        destination: &mut Option<&'k [u8]>,
    ) -> Result<usize, Reply> {
        let mut buffer = [0; 16];
        let name = upper(name, &mut buffer);
        match form {
            GeoSyntax::Radius { may_store: true } | GeoSyntax::ByMember { may_store: true } => {
                let (b"STORE" | b"STOREDIST", [key, ..]) = (name, rest) else { return Err(SYNTAX) };
                *destination = Some(key);
                self.stores_distance = name == b"STOREDIST";
                Ok(1)
            }
            GeoSyntax::Radius { .. } | GeoSyntax::ByMember { .. } => Err(SYNTAX),
            GeoSyntax::SearchStore if name == b"STOREDIST" => {
                self.stores_distance = true;
                Ok(0)
            }
            GeoSyntax::Search | GeoSyntax::SearchStore => self.option_of_search(name, rest),
        }
    }

    /// Parses the FROM and BY options of GEOSEARCH. Only one kind of each is allowed, but it may be
    /// repeated.
    fn option_of_search(&mut self, name: &[u8], rest: &[&[u8]]) -> Result<usize, Reply> {
        let is_from_point = self.center.is_some() && !self.is_from_member;
        match (name, rest) {
            _ if matches!(self.shape, Some((Shape::Polygon(_), _))) => Err(SYNTAX),
            (b"BYPOLYGON", [count, coordinates @ ..])
                if self.level.follows_redis_8_4()
                    && !(is_from_point || self.is_from_member || self.shape.is_some()) =>
            {
                let (polygon, taken) = Polygon::parse(count, coordinates)?;
                self.center = Some(polygon.centroid());
                self.shape = Some((Shape::Polygon(polygon), 1.0));
                Ok(taken)
            }
            (b"FROMMEMBER", [member, ..]) if !is_from_point => {
                self.set_center_to(member)?;
                Ok(1)
            }
            (b"FROMLONLAT", [longitude, latitude, ..]) if !self.is_from_member => {
                self.center = Some(point(longitude, latitude)?);
                Ok(2)
            }
            (b"BYRADIUS", [radius, unit, ..])
                if !matches!(self.shape, Some((Shape::Box { .. }, _))) =>
            {
                self.set_radius(radius, unit)?;
                Ok(2)
            }
            (b"BYBOX", [width, height, unit, ..])
                if !matches!(self.shape, Some((Shape::Circle { .. }, _))) =>
            {
                self.set_box(width, height, unit)?;
                Ok(3)
            }
            _ => Err(SYNTAX),
        }
    }

    /// Centers the search on a member, which must exist if the key does.
    fn set_center_to(&mut self, member: &[u8]) -> Result<(), Reply> {
        self.is_from_member = true;
        if let Some(zset) = self.zset {
            let error = Reply::error("ERR could not decode requested zset member");
            self.center = Some(Point::of_score(zset.score(member).ok_or(error)?));
        }
        Ok(())
    }

    fn set_radius(&mut self, radius: &[u8], unit_name: &[u8]) -> Result<(), Reply> {
        let radius = length(radius, "ERR need numeric radius")?;
        if radius < 0.0 {
            return Err(Reply::error("ERR radius cannot be negative"));
        }
        self.shape = Some((Shape::Circle { radius }, unit(unit_name)?));
        Ok(())
    }

    fn set_box(&mut self, width: &[u8], height: &[u8], unit_name: &[u8]) -> Result<(), Reply> {
        let width = length(width, "ERR need numeric width")?;
        let height = length(height, "ERR need numeric height")?;
        if width < 0.0 || height < 0.0 {
            return Err(Reply::error("ERR height or width cannot be negative"));
        }
        self.shape = Some((Shape::Box { width, height }, unit(unit_name)?));
        Ok(())
    }

    /// Rejects incompatible options.
    fn check(&self, form: GeoSyntax, is_stored: bool) -> Result<(), Reply> {
        let is_search = matches!(form, GeoSyntax::Search | GeoSyntax::SearchStore);
        let is_search_store = form == GeoSyntax::SearchStore;
        if is_stored && (self.with_distance || self.with_hash || self.with_coordinates) {
            let what = if is_search_store { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(Reply::error(format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        let name = if is_search_store { "geosearchstore" } else { "geosearch" };
        if is_search && !self.is_from_member && self.center.is_none() {
            return Err(Reply::error(format!(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
            )));
        }
        if is_search && self.shape.is_none() {
            return Err(Reply::error(format!(
                "ERR exactly one of BYRADIUS and BYBOX can be specified for {name}"
            )));
        }
        if self.is_any && self.count == 0 {
            return Err(Reply::error("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    fn area(&self) -> Option<Area> {
        let (shape, unit) = self.shape.clone()?;
        Some(Area { center: self.center?, shape, unit })
    }

    /// Returns the most members that the search finds: those in the cells that it visits.
    fn candidates(&self) -> Option<usize> {
        let (zset, area) = (self.zset?, self.area()?);
        let below = |bound| zset.count_below(|score| score < bound);
        let mut members = 0;
        for cell in area.cells() {
            members += below(cell.scores().end).saturating_sub(below(cell.scores().start));
        }
        Some(if self.is_any { members.min(self.count) } else { members })
    }

    /// Returns the working memory of a read that finds this many members.
    fn read_cost(&self, members: usize) -> usize {
        let shown = if self.count > 0 { members.min(self.count) } else { members };
        let has_details = self.with_distance || self.with_hash || self.with_coordinates;
        members * SORTED + shown * PART * if has_details { 7 } else { 1 }
    }

    /// Runs the search. Distances are in the request's unit.
    fn found(&self) -> Vec<GeoMatch> {
        let Some((zset, area)) = self.zset.zip(self.area()) else { return Vec::new() };
        let enough = if self.is_any { self.count } else { usize::MAX };
        let mut found = search(zset, &area, enough, usize::MAX);
        let nearest = (self.count > 0 && !self.is_any).then_some(Order::NearestFirst);
        match self.order.or(nearest) {
            Some(Order::NearestFirst) => found.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
            Some(Order::FarthestFirst) => found.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
            None => {}
        }
        if self.count > 0 {
            found.truncate(self.count);
        }
        found.iter_mut().for_each(|found| found.distance /= area.unit);
        found
    }

    fn show(&self, found: GeoMatch) -> Reply {
        let name = Reply::Bulk(found.name);
        if !(self.with_distance || self.with_hash || self.with_coordinates) {
            return name;
        }
        let distance = self.with_distance.then(|| Reply::bulk(distance_text(found.distance)));
        let hash = self.with_hash.then_some(Reply::Integer(found.score as i64));
        let coordinates = self.with_coordinates.then(|| coordinates(found.point));
        let parts = [distance, hash, coordinates].into_iter().flatten();
        Reply::Array(std::iter::once(name).chain(parts).collect())
    }
}

fn length(text: &[u8], error: &'static str) -> Result<f64, Reply> {
    double::parse(text).ok_or(Reply::error(error))
}

/// Returns the members in an area, ordered by cell and then by score. It stops when it has found
/// `enough`, or has tested `visits_left` members.
fn search(zset: &Zset, area: &Area, enough: usize, mut visits_left: usize) -> Vec<GeoMatch> {
    let mut found = Vec::new();
    let mut sharer = Sharer::default();
    for cell in area.cells() {
        let scores = cell.scores();
        let start = zset.count_below(|score| score < scores.start);
        let end = zset.count_below(|score| score < scores.end);
        for member in zset.iter(start..end.max(start).min(zset.len())) {
            if found.len() >= enough || visits_left == 0 {
                return found;
            }
            visits_left -= 1;
            let score = member.score();
            let point = Point::of_score(score);
            if let Some(distance) = area.distance(point) {
                let name = member.share_name(&mut sharer);
                found.push(GeoMatch { name, score, point, distance });
            }
        }
    }
    found
}

pub(super) fn show(reader: &Reader<'_>, args: &Args<'_>, form: GeoSyntax) -> Result<Reply, Reply> {
    let (request, _) = GeoQuery::parse(reader, args.from(0), form)?;
    if request.read_cost(request.zset.map_or(0, Zset::len)) > reader.memory_left {
        reader.check_memory(request.read_cost(request.candidates().unwrap_or(0)))?;
    }
    let found = request.found().into_iter();
    Ok(Reply::Array(found.map(|found| request.show(found)).collect()))
}

/// Returns the matches, or stores them with their geohash or distance as the score.
pub(super) fn query_or_store(
    writer: &mut Writer<'_>,
    args: &Args<'_>,
    form: GeoSyntax,
) -> Result<Reply, Reply> {
    let reader = writer.reader();
    let (request, destination) = GeoQuery::parse(&reader, args.from(0), form)?;
    let found = request.found().into_iter();
    let Some(destination) = destination else {
        return Ok(Reply::Array(found.map(|found| request.show(found)).collect()));
    };
    let by_distance = request.stores_distance;
    let scored =
        |found: GeoMatch| (if by_distance { found.distance } else { found.score }, found.name);
    let zset = Zset::from_ordered(in_order(found.map(scored).collect()));
    let event = if form == GeoSyntax::SearchStore { "geosearchstore" } else { "georadiusstore" };
    Ok(events::store(writer, EventClasses::ZSET, event, destination, zset))
}

/// Estimates the working memory of a search from the members in the cells that it visits.
pub(super) fn cost(reader: &Reader<'_>, args: &[&[u8]], form: GeoSyntax) -> Option<usize> {
    let (request, _) = GeoQuery::parse(reader, args, form).ok()?;
    let key = args.get(usize::from(form == GeoSyntax::SearchStore))?;
    reader.sorting(key, request.candidates()?)
}

/// Estimates the working memory of a read.
pub(super) fn read_cost(reader: &Reader<'_>, args: &[&[u8]], form: GeoSyntax) -> Option<usize> {
    let (request, _) = GeoQuery::parse(reader, args, form).ok()?;
    Some(request.read_cost(request.candidates()?))
}

/// Returns the members that a search visits. A polygon has an argument for each coordinate of its
/// vertices, and each member is tested against all of them.
pub(super) fn work(reader: &Reader<'_>, args: &[&[u8]], form: GeoSyntax) -> Option<usize> {
    const ARGUMENTS_PER_ELEMENT: usize = 16;
    let (mut request, destination) = GeoQuery::parse(reader, args, form).ok()?;
    // With ANY it may visit all candidates, and find fewer than its COUNT.
    let is_any = std::mem::take(&mut request.is_any);
    let (zset, area, count) = (request.zset?, request.area()?, request.count);
    let candidates = request.candidates()?;
    let work = candidates.checked_mul(1 + args.len() / ARGUMENTS_PER_ELEMENT)?;
    let ends_within = |visited| is_any && search(zset, &area, count, visited).len() == count;
    let work = probed(work, candidates, ends_within);
    let found = || search(zset, &area, if is_any { count } else { usize::MAX }, work);
    match destination {
        Some(_) => of_copies(work, || found().iter().map(|it| it.name.len()).sum()),
        None => Some(work),
    }
}
