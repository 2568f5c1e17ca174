//! Geospatial commands: all specs, GEOADD, GEODIST, GEOHASH and GEOPOS.
//!
//! A geospatial index is a sorted set whose scores are
//! [geohashes](crate::keyspace::primitives::geohash).

mod area;
mod format;
mod polygon;
mod search;

use super::zsets::add::{AddArgs, Conditions};
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::scratch::PART;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::geohash::{Point, point, unit};
use crate::keyspace::primitives::reply::{Reply, SYNTAX};
use crate::keyspace::spec::args::{Args, at, from, upper};
use crate::keyspace::spec::command::{ANY, Spec};
use crate::keyspace::spec::demand::{self, Demand};
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::keys::{Begin, Find, KeySpec};
use crate::keyspace::values::zset::Zset;
use format::{coordinates, distance_text};
use search::GeoSyntax::{Search, SearchStore};
use search::{MEMBER, MEMBER_RO, RADIUS, RADIUS_RO, query_or_store, show};

pub(super) const SPECS: &[Spec] = &Family::new("geo", &[F::CAT_GEO]).of([
    Spec::write_key(376, "geoadd", -5, geoadd)
        .with(&[F::DENYOOM])
        .since("3.2.0")
        .validated_by(|args| parse_geoadd(args).map(drop))
        .dry_run_if(ANY),
    Spec::read_key(377, "geodist", -4, geodist).since("3.2.0"),
    Spec::read_key(378, "geohash", -2, geohash).demand(demand::COPY_EACH).since("3.2.0"),
    Spec::read_key(379, "geopos", -2, geopos)
        .demand(Demand::PerArgument(16 + 3 * PART))
        .since("3.2.0"),
    Spec::write_key(380, "georadius", -6, |it, args| query_or_store(it, args, RADIUS))
        .stores_result()
        .key_flags(&["RO access"])
        .more_keys(&[destination_after("STORE", 6), destination_after("STOREDIST", 6)])
        .exact_keys(|args| source_and_destinations(args, 5))
        .searches(|reader, args| search::work(reader, args, RADIUS))
        .scratch(|reader, args| search::cost(reader, args, RADIUS))
        .reads_as(381, |args| source_and_destinations(args, 5).len() == 1)
        .since("3.2.0"),
    Spec::read_key(381, "georadius_ro", -6, |reader, args| show(reader, args, RADIUS_RO))
        .demand(Demand::Checked(|reader, args| search::read_cost(reader, args, RADIUS_RO)))
        .since("3.2.10")
        .searches(|reader, args| search::work(reader, args, RADIUS_RO)),
    Spec::write_key(382, "georadiusbymember", -5, |it, args| query_or_store(it, args, MEMBER))
        .stores_result()
        .key_flags(&["RO access"])
        .more_keys(&[destination_after("STORE", 5), destination_after("STOREDIST", 5)])
        .exact_keys(|args| source_and_destinations(args, 4))
        .searches(|reader, args| search::work(reader, args, MEMBER))
        .scratch(|reader, args| search::cost(reader, args, MEMBER))
        .reads_as(383, |args| source_and_destinations(args, 4).len() == 1)
        .since("3.2.0"),
    Spec::read_key(383, "georadiusbymember_ro", -5, |reader, args| show(reader, args, MEMBER_RO))
        .demand(Demand::Checked(|reader, args| search::read_cost(reader, args, MEMBER_RO)))
        .since("3.2.10")
        .searches(|reader, args| search::work(reader, args, MEMBER_RO)),
    Spec::read_key(384, "geosearch", -7, |reader, args| show(reader, args, Search))
        .demand(Demand::Checked(|reader, args| search::read_cost(reader, args, Search)))
        .since("6.2.0")
        .searches(|reader, args| search::work(reader, args, Search)),
    Spec::write(385, "geosearchstore", -8, |it, args| query_or_store(it, args, SearchStore))
        .limited_if(|_| true)
        .stores_result()
        .keys_at(1, 2, 1)
        .key_flags(&["OW update", "RO access"])
        .searches(|reader, args| search::work(reader, args, SearchStore))
        .scratch(|reader, args| search::cost(reader, args, SearchStore))
        .since("6.2.0"),
]);

/// The destination key that follows a keyword.
const fn destination_after(word: &'static str, from: i16) -> KeySpec {
    let find = Find::Range { last: 0, limit: 0 };
    KeySpec { begin: Begin::Keyword(word, from), find, flags: "OW update", notes: "" }
}

/// Returns the key of GEORADIUS, and that of every STORE and STOREDIST from `options` on.
fn source_and_destinations(args: &[&[u8]], options: usize) -> Vec<(usize, &'static str)> {
    let (mut keys, mut words) = (vec![(0, "RO access")], args.iter().enumerate().skip(options));
    while let Some((_, word)) = words.next() {
        if word.eq_ignore_ascii_case(b"store") || word.eq_ignore_ascii_case(b"storedist") {
            keys.extend(words.next().map(|(position, _)| (position, "OW update")));
        }
    }
    keys
}

/// Reads the arguments of GEOADD: those of ZADD, with two coordinates for a score.
fn parse_geoadd<'a>(args: &[&'a [u8]]) -> Result<AddArgs<'a>, Reply> {
    let mut conditions = Conditions::default();
    let mut counts_changed = false;
    let mut place = 1;
    loop {
        match upper(at(args, place), &mut [0; 16]) {
            b"NX" => conditions.is_new = true,
            b"XX" => conditions.is_old = true,
            b"CH" => counts_changed = true,
            _ => break,
        }
        place += 1;
    }
    let (triples, []) = from(args, place).as_chunks::<3>() else { return Err(SYNTAX) };
    if triples.is_empty() || conditions.is_new && conditions.is_old {
        return Err(SYNTAX);
    }
    let member = |[longitude, latitude, name]: &[&'a [u8]; 3]| {
        point(longitude, latitude).map(|point| (point.score(), *name))
    };
    let members = triples.iter().map(member).collect::<Result<_, _>>()?;
    Ok(AddArgs { conditions, counts_changed, members, ..AddArgs::default() })
}

fn geoadd(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    parse_geoadd(args.from(0))?.apply(writer, args.at(0))
}

fn geodist(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let unit = match args.from(3) {
        [] => 1.0,
        [name] => unit(name)?,
        _ => return Err(SYNTAX),
    };
    let zset = reader.kind::<Zset>(args.at(0))?;
    let place = |name| zset.and_then(|zset| zset.score(name)).map(Point::of_score);
    Ok(match place(args.at(1)).zip(place(args.at(2))) {
        Some((one, other)) => Reply::bulk(distance_text(one.distance(other) / unit)),
        None => Reply::Null,
    })
}

fn geohash(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    each_position(reader, args, Reply::Null, |point| Reply::bulk(point.geohash()))
}

fn geopos(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    each_position(reader, args, Reply::NullArray, coordinates)
}

/// Replies with `show` of each member's position, or `missing` for an unknown member.
fn each_position(
    reader: &Reader<'_>,
    args: &Args<'_>,
    missing: Reply,
    show: fn(Point) -> Reply,
) -> Result<Reply, Reply> {
    let zset = reader.kind::<Zset>(args.at(0))?;
    let shown = |name: &&[u8]| match zset.and_then(|zset| zset.score(name)) {
        Some(score) => show(Point::of_score(score)),
        None => missing.clone(),
    };
    Ok(Reply::Array(args.from(1).iter().map(shown).collect()))
}
