//! Sorted set commands: all specs, look-ups, removals, ZRANDMEMBER and ZSCAN.

pub(super) mod add;
pub(super) mod combine;
mod pop;
mod query;
mod range;
mod source;

use super::elements::Elements;
use super::{events, scan};
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::db::writer::Writer;
use crate::keyspace::primitives::event_classes::EventClasses;
use crate::keyspace::primitives::number::{self, pop_count};
use crate::keyspace::primitives::random::{self, Count, Random};
use crate::keyspace::primitives::reply::{
    NumberText, Reply, SYNTAX, double, shortest, wrong_arity,
};
use crate::keyspace::spec::args::{Args, at};
use crate::keyspace::spec::command::{ANY, BlocksOn, Spec};
use crate::keyspace::spec::demand::{self, Demand};
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::keys::KeySpec;
use crate::keyspace::spec::memory::{self, POPPED_PAIR, QueueRole};
use crate::keyspace::spec::work::{self, WHOLE};
use crate::keyspace::values::content::Content;
use crate::keyspace::values::sequence::Sharer;
use crate::keyspace::values::zset::{Member, Zset};
use add::{check_zadd, check_zincrby, zadd, zincrby};
use combine::{
    check_sources, zdiff, zdiffstore, zinter, zintercard, zinterstore, zunion, zunionstore,
};
use pop::{Many, bzmpop, bzpopmax, bzpopmin, check_bzpop, zmpop, zpopmax, zpopmin};
use query::{
    BY_LEX, BY_SCORE, REV_BY_LEX, REV_BY_RANK, REV_BY_SCORE, ZRANGE, check_zrangestore, show,
    zrangestore,
};
use range::{By, Range};

pub(super) const SPECS: &[Spec] = &Family::new("sorted-set", &[F::CAT_SORTEDSET]).of([
    Spec::write(256, "bzmpop", -5, bzmpop)
        .on_queue(QueueRole::Removes)
        .more_keys(&[KeySpec::counted(2, "RW access delete")])
        .blocks_on(BlocksOn::Counted)
        .scratch(|reader, args| memory::pop_first(reader, args.get(1..)?, POPPED_PAIR))
        .work(|args, elements| number::count(args.last()).min(elements))
        .since("7.0.0")
        .dry_run_if(ANY)
        .validated_by(|args| Many::parse_blocking(args, FeatureLevel::LATEST).map(drop)),
    Spec::write(257, "bzpopmax", -3, bzpopmax)
        .on_queue(QueueRole::Removes)
        .pops_blocking()
        .with(&[F::FAST])
        .since("5.0.0")
        .validated_by(|args| check_bzpop(args, FeatureLevel::LATEST)),
    Spec::write(258, "bzpopmin", -3, bzpopmin)
        .on_queue(QueueRole::Removes)
        .pops_blocking()
        .with(&[F::FAST])
        .since("5.0.0")
        .validated_by(|args| check_bzpop(args, FeatureLevel::LATEST)),
    Spec::write_key(259, "zadd", -4, zadd)
        .with(&[F::DENYOOM, F::FAST])
        // Several members may include duplicates.
        .always_adds_if(|args| args.len() == 3)
        .since("1.2.0")
        .validated_by(check_zadd)
        .dry_run_if(ANY),
    Spec::read_key(260, "zcard", 2, zcard).with(&[F::FAST]).key_flags(&["RO"]).since("1.2.0"),
    Spec::read_key(261, "zcount", 4, zcount).with(&[F::FAST]).since("2.0.0"),
    Spec::read(262, "zdiff", -3, zdiff)
        .demand(Demand::Estimated(|reader, args| reader.sorting(args.get(1)?, usize::MAX)))
        .more_keys(&[KeySpec::counted(1, "RO access")])
        .searches(|reader, args| work::of_difference(reader, work::numbered_keys(args)?))
        .since("6.2.0"),
    Spec::write_key(263, "zdiffstore", -4, zdiffstore)
        .stores_result()
        .searches(|reader, args| work::of_difference(reader, work::numbered_keys(args.get(1..)?)?))
        .key_flags(&["OW update"])
        .more_keys(&[KeySpec::counted(2, "RO access")])
        .scratch(|reader, args| reader.sorting(args.get(2)?, usize::MAX))
        .since("6.2.0")
        .validated_by(|args| check_sources(args, "zdiffstore")),
    Spec::write_key(264, "zincrby", 4, zincrby)
        .updates()
        .since("1.2.0")
        .validated_by(check_zincrby),
    Spec::read(265, "zinter", -3, zinter)
        .demand(Demand::Estimated(memory::intersection))
        .more_keys(&[KeySpec::counted(1, "RO access")])
        .searches(|reader, args| work::of_intersection(reader, work::numbered_keys(args)?))
        .since("6.2.0"),
    Spec::read(266, "zintercard", -3, zintercard)
        .more_keys(&[KeySpec::counted(1, "RO access")])
        .searches(combine::zintercard_work)
        .since("7.0.0"),
    Spec::write_key(267, "zinterstore", -4, zinterstore)
        .stores_result()
        .searches(|reader, args| {
            work::of_intersection(reader, work::numbered_keys(args.get(1..)?)?)
        })
        .key_flags(&["OW update"])
        .more_keys(&[KeySpec::counted(2, "RO access")])
        .scratch(|reader, args| memory::intersection(reader, args.get(1..)?))
        .since("2.0.0")
        .validated_by(|args| check_sources(args, "zinterstore")),
    Spec::read_key(268, "zlexcount", 4, zlexcount).with(&[F::FAST]).since("2.8.9"),
    Spec::write(269, "zmpop", -4, zmpop)
        .on_queue(QueueRole::Removes)
        .more_keys(&[KeySpec::counted(1, "RW access delete")])
        .scratch(|reader, args| memory::pop_first(reader, args, POPPED_PAIR))
        .work(|args, elements| number::count(args.last()).min(elements))
        .since("7.0.0")
        .validated_by(|args| Many::parse(args).map(drop))
        .dry_run_if(ANY),
    Spec::read_key(270, "zmscore", -3, zmscore)
        .demand(demand::PART_EACH)
        .with(&[F::FAST])
        .since("6.2.0"),
    Spec::write_key(271, "zpopmax", -2, zpopmax)
        .on_queue(QueueRole::Removes)
        .pops(memory::pop::<POPPED_PAIR>)
        .since("5.0.0")
        .validated_by(|args| pop_count(args).map(drop)),
    Spec::write_key(272, "zpopmin", -2, zpopmin)
        .on_queue(QueueRole::Removes)
        .pops(memory::pop::<POPPED_PAIR>)
        .since("5.0.0")
        .validated_by(|args| pop_count(args).map(drop)),
    Spec::read_key(273, "zrandmember", -2, zrandmember).draws().since("6.2.0"),
    Spec::read_key(274, "zrange", -4, |reader, args| show(reader, args, ZRANGE))
        .demand(Demand::Checked(|reader, args| query::cost(reader, args, ZRANGE)))
        .walks(|reader, args| query::work(reader, args, ZRANGE))
        .since("1.2.0"),
    Spec::read_key(275, "zrangebylex", -4, |reader, args| show(reader, args, BY_LEX))
        .demand(Demand::Checked(|reader, args| query::cost(reader, args, BY_LEX)))
        .walks(|reader, args| query::work(reader, args, BY_LEX))
        .since("2.8.9"),
    Spec::read_key(276, "zrangebyscore", -4, |reader, args| show(reader, args, BY_SCORE))
        .demand(Demand::Checked(|reader, args| query::cost(reader, args, BY_SCORE)))
        .walks(|reader, args| query::work(reader, args, BY_SCORE))
        .since("1.0.5"),
    Spec::write(277, "zrangestore", -5, zrangestore)
        .stores_result()
        .keys_at(1, 2, 1)
        .key_flags(&["OW update", "RO access"])
        .counted_by(query::store_work)
        .scratch(query::store_cost)
        .since("6.2.0")
        .validated_by(check_zrangestore),
    Spec::read_key(278, "zrank", -3, zrank).with(&[F::FAST]).since("2.0.0"),
    Spec::write_key(279, "zrem", -3, zrem)
        .on_queue(QueueRole::Removes)
        .removes()
        .with(&[F::FAST])
        .since("1.2.0"),
    Spec::write_key(280, "zremrangebylex", 4, zremrangebylex)
        .on_queue(QueueRole::Trims)
        .removes()
        .walks(|reader, args| query::work(reader, args, BY_LEX))
        .since("2.8.9")
        .validated_by(|args| Range::parse(By::Name, at(args, 1), at(args, 2)).map(drop)),
    Spec::write_key(281, "zremrangebyrank", 4, zremrangebyrank)
        .on_queue(QueueRole::Trims)
        .removes()
        .work(number::between)
        .since("2.0.0")
        .validated_by(|args| Range::parse(By::Rank, at(args, 1), at(args, 2)).map(drop)),
    Spec::write_key(282, "zremrangebyscore", 4, zremrangebyscore)
        .on_queue(QueueRole::Trims)
        .removes()
        .walks(|reader, args| query::work(reader, args, BY_SCORE))
        .since("1.2.0")
        .validated_by(|args| Range::parse(By::Score, at(args, 1), at(args, 2)).map(drop)),
    Spec::read_key(283, "zrevrange", -4, |reader, args| show(reader, args, REV_BY_RANK))
        .demand(Demand::Checked(|reader, args| query::cost(reader, args, REV_BY_RANK)))
        .work(number::between)
        .since("1.2.0"),
    Spec::read_key(284, "zrevrangebylex", -4, |reader, args| show(reader, args, REV_BY_LEX))
        .demand(Demand::Checked(|reader, args| query::cost(reader, args, REV_BY_LEX)))
        .walks(|reader, args| query::work(reader, args, REV_BY_LEX))
        .since("2.8.9"),
    Spec::read_key(285, "zrevrangebyscore", -4, |reader, args| show(reader, args, REV_BY_SCORE))
        .demand(Demand::Checked(|reader, args| query::cost(reader, args, REV_BY_SCORE)))
        .walks(|reader, args| query::work(reader, args, REV_BY_SCORE))
        .since("2.2.0"),
    Spec::read_key(286, "zrevrank", -3, zrevrank).with(&[F::FAST]).since("2.0.0"),
    Spec::read_key(287, "zscan", -3, zscan)
        .demand(Demand::Estimated(scan::members_cost))
        .since("2.8.0")
        .tips(&["nondeterministic_output"]),
    Spec::read_key(288, "zscore", 3, zscore).with(&[F::FAST]).since("1.2.0"),
    Spec::read(289, "zunion", -3, zunion)
        .more_keys(&[KeySpec::counted(1, "RO access")])
        .scratch(memory::union)
        .work(WHOLE)
        .since("6.2.0"),
    Spec::write_key(290, "zunionstore", -4, zunionstore)
        .stores_result()
        .key_flags(&["OW update"])
        .more_keys(&[KeySpec::counted(2, "RO access")])
        .scratch(|reader, args| memory::union(reader, args.get(1..)?))
        .since("2.0.0")
        .validated_by(|args| check_sources(args, "zunionstore")),
]);

fn zcard(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(number::reply(reader.kind::<Zset>(args.at(0))?.map_or(0, Zset::len)))
}

fn zscore(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    Ok(score_or_null(reader.kind::<Zset>(args.at(0))?, args.at(1)))
}

fn zmscore(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let zset = reader.kind::<Zset>(args.at(0))?;
    Ok(Reply::Array(args.from(1).iter().map(|name| score_or_null(zset, name)).collect()))
}

fn score_or_null(zset: Option<&Zset>, name: &[u8]) -> Reply {
    zset.and_then(|zset| zset.score(name)).map_or(Reply::Null, Reply::Double)
}

fn zrank(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    rank(reader, args, "zrank", Zset::rank)
}

fn zrevrank(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    rank(reader, args, "zrevrank", |zset, name| Some(zset.len() - 1 - zset.rank(name)?))
}

fn rank(
    reader: &Reader<'_>,
    args: &Args<'_>,
    command: &str,
    rank_of: fn(&Zset, &[u8]) -> Option<usize>,
) -> Result<Reply, Reply> {
    let with_score = match args.from(2) {
        [] => false,
        [option] if option.eq_ignore_ascii_case(b"withscore") => true,
        [_] => return Err(SYNTAX),
        _ => return Err(wrong_arity(command)),
    };
    let (zset, name) = (reader.kind::<Zset>(args.at(0))?, args.at(1));
    let rank = zset.and_then(|zset| rank_of(zset, name)).map(number::reply);
    if !with_score {
        return Ok(rank.unwrap_or(Reply::Null));
    }
    let both = rank.zip(zset.and_then(|zset| zset.score(name)));
    Ok(both
        .map_or(Reply::NullArray, |(rank, score)| Reply::Array(vec![rank, Reply::Double(score)])))
}

fn zcount(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    query::count(reader, args, By::Score)
}

fn zlexcount(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    query::count(reader, args, By::Name)
}

fn zrem(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    if writer.kind::<Zset>(args.at(0))?.is_none() {
        return Ok(Reply::Integer(0));
    }
    let names = args.from(1);
    let is_no_op = |zset: &Zset| names.iter().all(|name| zset.score(name).is_none());
    let removed = writer.edit_unless(args.at(0), is_no_op, |zset| {
        let removed = names.iter().filter(|name| zset.remove(name)).count();
        (removed, removed > 0)
    })?;
    if removed > 0 {
        events::notify_removal(writer, EventClasses::ZSET, "zrem", args.at(0));
    }
    Ok(number::reply(removed))
}

fn zremrangebyrank(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    remove_range(writer, args, By::Rank)
}

fn zremrangebyscore(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    remove_range(writer, args, By::Score)
}

fn zremrangebylex(writer: &mut Writer<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    remove_range(writer, args, By::Name)
}

fn remove_range(writer: &mut Writer<'_>, args: &Args<'_>, by: By) -> Result<Reply, Reply> {
    let range = Range::parse(by, args.at(1), args.at(2))?;
    if writer.kind::<Zset>(args.at(0))?.is_none() {
        return Ok(Reply::Integer(0));
    }
    let is_no_op = |zset: &Zset| range.places(zset, false).is_empty();
    let removed = writer.edit_unless(args.at(0), is_no_op, |zset| {
        let places = range.places(zset, false);
        let removed = places.len();
        zset.remove_range(places);
        (removed, removed > 0)
    })?;
    if removed > 0 {
        let event = match by {
            By::Rank => "zremrangebyrank",
            By::Score => "zremrangebyscore",
            By::Name => "zremrangebylex",
        };
        events::notify_removal(writer, EventClasses::ZSET, event, args.at(0));
    }
    Ok(number::reply(removed))
}

/// A positive count returns distinct members. A negative count allows repeats.
fn zrandmember(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let mut random = Random::new(reader.seed);
    if args.len() == 1 {
        let zset = reader.kind::<Zset>(args.at(0))?;
        let member = zset.and_then(|zset| zset.at(random.below(zset.len())));
        let name = member.map(|member| member.share_name(&mut Sharer::default()));
        return Ok(name.map_or(Reply::Null, Reply::Bulk));
    }
    let (count, with_scores) = random::draw_options(args.from(1), b"withscores")?;
    let Some(zset) = reader.kind::<Zset>(args.at(0))? else { return Ok(Reply::Array(Vec::new())) };
    let mut places = random.draw(count, zset.len())?;
    // As in Redis, a whole set is returned from the highest score down.
    if matches!(count, Count::Different(count) if count >= zset.len()) {
        places.reverse();
    }
    Ok(query::reply(reader, places.into_iter().filter_map(|place| zset.at(place)), with_scores))
}

fn zscan(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let cursor = scan::cursor(reader, args.at(1))?;
    let Some(zset) = reader.kind::<Zset>(args.at(0))? else {
        return Ok(scan::reply(0, Elements::new(reader, 0)));
    };
    let options =
        scan::ScanOptions::parse(args.from(2), scan::ScanTarget::Zset, reader.cluster.level)?;
    let mut found = Elements::new(reader, 0);
    let text_of = match zset.ordered() {
        _ if reader.cluster.level.follows_redis_8_4() => shortest,
        Some(_) => double,
        None => small_score_text,
    };
    let mut visit = |member: Member<'_>, steps: &mut u64| {
        if options.wants_name(member.name(), steps) {
            found.push(&member.name_piece());
            if !options.names_only {
                found.push(&text_of(member.score()).as_bytes());
            }
        }
    };
    let next = match zset.ordered() {
        Some(entries) => scan::large(entries, cursor, &options, |piece, steps| {
            visit(Member::by_member(piece), steps);
        }),
        None => scan::small(zset.iter(0..zset.len()), visit)?,
    };
    Ok(scan::reply(next, found))
}

/// Formats a score as Redis 7.0 stores it in a small sorted set: integers have no exponent.
fn small_score_text(score: f64) -> NumberText {
    const WHOLE_MAX: f64 = (1u64 << 62) as f64;
    let is_whole = score.trunc() == score && score.abs() <= WHOLE_MAX;
    // Adding zero removes the sign of -0.
    if is_whole { shortest(score + 0.0) } else { double(score) }
}
