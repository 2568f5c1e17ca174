//! Search commands: FT.CREATE, FT.SEARCH and the other commands on indexes.

mod aggregate;
mod cursor;
mod documents;
mod estimate;
mod find;
mod info;
pub(crate) mod manage;
mod options;
mod rank;
mod reply;
mod request;

use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::catalog::Catalog;
use crate::keyspace::search::words::shown;
use crate::keyspace::spec::args::{Args, at};
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::demand::Demand;
use crate::keyspace::spec::family::Family;
use crate::keyspace::spec::flags::Flags as F;
use crate::keyspace::spec::permission::Prefixes;
use crate::keyspace::spec::work::WHOLE;
use documents::Finder;
use estimate::{Estimator, PARSED_BYTES_MAX, SearchCost};
use find::Search;
use request::Request;

pub(super) const SPECS: &[Spec] = &Family::new("search", &[]).of([
    write(Spec::write(480, "ft.create", -2, manage::create))
        .with(&[F::DENYOOM])
        .validated_by(manage::validate_create)
        .gated_before_log(|_| FeatureLevel::V6)
        .walks(|reader, _| Some(manage::first_step_work(reader)))
        .accesses_prefixes(manage::new_prefixes),
    read(Spec::read(481, "ft.search", -3, search))
        .counted_by(|reader, args| Some(needs(reader, args, estimate_search).work))
        .demand(Demand::AtMost(|reader, args| Some(needs(reader, args, estimate_search).memory))),
    read(Spec::read(482, "ft.info", 2, info::info)).counted_by(info::work),
    write(Spec::write(483, "ft.dropindex", -2, manage::drop_index))
        .with(&[F::CAT_DANGEROUS])
        .since("2.0.0")
        .walks(manage::drop_work)
        .audited_at_apply(manage::audit_drop)
        .accesses_prefixes(manage::dropped_prefixes),
    Spec::read(484, "ft._list", 1, info::list)
        .in_cluster(refuse)
        .since("2.0.0")
        .gated(|_| FeatureLevel::V6),
    write(Spec::write(485, "ft.alter", -5, manage::alter))
        .gated_before_log(|_| FeatureLevel::V6)
        .with(&[F::DENYOOM])
        .walks(|reader, _| Some(manage::first_step_work(reader))),
    write(Spec::write(486, "ft.aliasadd", 3, manage::add_alias))
        .with(&[F::DENYOOM])
        .accesses_prefixes(|catalog, db, args| prefixes(catalog, db, at(args, 1))),
    write(Spec::write(487, "ft.aliasupdate", 3, manage::update_alias))
        .with(&[F::DENYOOM])
        .accesses_prefixes(manage::moved_alias_prefixes),
    write(Spec::write(488, "ft.aliasdel", 2, manage::delete_alias)),
    read(Spec::read(489, "ft.aggregate", -3, aggregate::aggregate))
        .since("1.1.0")
        .opens_cursor(aggregate::cursor_options)
        .gated(|_| FeatureLevel::V7)
        .counted_by(|reader, args| Some(needs(reader, args, aggregate::estimate).work))
        .demand(Demand::AtMost(|it, args| Some(needs(it, args, aggregate::estimate).memory))),
    read(Spec::read(490, "ft.tagvals", 3, info::tag_values))
        .gated(|_| FeatureLevel::V7)
        .counted_by(|reader, args| {
            Some(info::tag_needs(reader, args).map_or(usize::MAX, |it| it.work))
        })
        .demand(Demand::AtMost(|reader, args| Some(info::tag_needs(reader, args)?.memory))),
    Spec::session("ft.cursor", -2).in_cluster(refuse).since("1.1.0").contains(cursor::SUBCOMMANDS),
    Spec::write(manage::BUILD, "ft.build", 2, manage::build)
        .with(&[F::INTERNAL])
        .gated(|_| FeatureLevel::V6)
        .walks(manage::build_work),
]);

/// Completes the spec of a command whose first argument names an index.
const fn on_index(spec: Spec) -> Spec {
    spec.since("1.0.0")
        .in_cluster(refuse)
        .gated(|_| FeatureLevel::V6)
        .accesses_prefixes(|catalog, db, args| prefixes(catalog, db, at(args, 0)))
}

const fn read(spec: Spec) -> Spec {
    on_index(spec).work(WHOLE)
}

const fn write(spec: Spec) -> Spec {
    on_index(spec).alone().limited_if(|_| true)
}

fn refuse(_: &[&[u8]]) -> Result<(), Reply> {
    Err(Reply::error(
        "ERR FT.* commands are not allowed with --shards or --strict-slots: an index would cover \
         only one shard",
    ))
}

fn prefixes(catalog: &Catalog, db: DbIndex, name: &[u8]) -> Option<Prefixes> {
    Some(Prefixes::read(&catalog.find(db, name)?.definition.prefixes))
}

fn finder<'a>(reader: &Reader<'a>, name: &[u8]) -> Result<Finder<'a>, Reply> {
    // Redis has used both spellings, and client libraries look for either.
    let missing = || Reply::error(format!("No such index {}: no such index or alias", shown(name)));
    Ok(Finder::new(reader, reader.index(name).ok_or_else(missing)?))
}

fn search(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let finder = finder(reader, args.at(0))?;
    let request = Request::parse(&finder.index.definition, reader.cluster.level, args.from(0))?;
    finder.steps.watchdog.set_timeout(request.timeout_ms);
    reply::results(&finder, &request, Search { finder: &finder, request: &request }.find()?)
}

fn estimate_search(finder: &Finder<'_>, args: &[&[u8]]) -> Option<SearchCost> {
    Some(Estimator(finder).estimate(
        &Request::parse(&finder.index.definition, finder.reader.cluster.level, args).ok()?,
    ))
}

/// Estimates a call with a query. This runs on the event loop, so it assumes the worst for a
/// request that is slow to parse.
fn needs(
    reader: &Reader<'_>,
    args: &[&[u8]],
    estimate: fn(&Finder<'_>, &[&[u8]]) -> Option<SearchCost>,
) -> SearchCost {
    if at(args, 1).len() > PARSED_BYTES_MAX || args.len() > 256 {
        return SearchCost { work: usize::MAX, memory: reader.store.used_memory() as usize };
    }
    // An earlier command of the same entry may create the index.
    let work = reader.store.len().saturating_mul(estimate::ELEMENTS_PER_TEST);
    let known = reader.index(at(args, 0)).and_then(|it| estimate(&Finder::new(reader, it), args));
    known.unwrap_or(SearchCost { work, memory: 0 })
}
