//! FT.AGGREGATE: a pipeline of steps over the matches of a query.
//!
//! [`syntax`] splits the arguments, [`plan`] resolves their names, and [`pipeline`] runs the steps.
//! The rows start in the order of their keys, so every node adds and sorts them alike.

mod pipeline;
mod plan;
mod reducer;
mod row;
mod syntax;

use super::documents::Finder;
use super::estimate::{BYTES_PER_ELEMENT, Estimator, HIT_BYTES, PARSED_BYTES_MAX, SearchCost};
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use plan::{Plan, Stage};
use syntax::Syntax;

/// Returns all rows. With a cursor, only the RESP2 form is built, and the frontend pages it.
pub(super) fn aggregate(reader: &Reader<'_>, args: &Args<'_>) -> Result<Reply, Reply> {
    let finder = super::finder(reader, args.at(0))?;
    let syntax = Syntax::parse(args.from(0), reader.cluster.level)?;
    finder.steps.watchdog.set_timeout(syntax.options.timeout_ms);
    let plan = Plan::new(&finder.index.definition, &syntax)?;
    pipeline::run(&finder, &plan)
}

/// Returns the COUNT and MAXIDLE of a valid call with WITHCURSOR.
pub(super) fn cursor_options(args: &[&[u8]]) -> Option<(Option<usize>, Option<usize>)> {
    Syntax::parse(args, FeatureLevel::LATEST).ok()?.cursor
}

pub(super) fn estimate(finder: &Finder<'_>, args: &[&[u8]]) -> Option<SearchCost> {
    let syntax = Syntax::parse(args, finder.reader.cluster.level).ok()?;
    let estimator = Estimator(finder);
    let unbounded = SearchCost { work: usize::MAX, memory: estimator.bytes(usize::MAX) };
    if syntax.expression_bytes() > PARSED_BYTES_MAX {
        return Some(unbounded);
    }
    let plan = Plan::new(&finder.index.definition, &syntax).ok()?;
    if plan.has_costly_path {
        return Some(unbounded);
    }
    let (found, rows) = estimator.estimate_query(&plan.query, plan.scoring);
    // Each operation may read a whole document, and each stage may hold all rows.
    let (mut operations, mut added, mut held, mut returned) = (1, 0, 0, rows);
    let mut set_bytes = 0;
    for stage in &plan.stages {
        match stage {
            Stage::Apply(expression) | Stage::Filter(expression) => {
                let Some(bytes) = expression.added_bytes() else { return Some(unbounded) };
                (operations, added) = (operations + expression.len(), added + bytes);
            }
            // Grouping by a list creates one group per element, so the number of rows has no bound.
            Stage::Group(..) if plan.has_lists_to_group() => return Some(unbounded),
            Stage::Group(keys, reducers) => {
                let values =
                    keys.len() + reducers.iter().map(|it| 1 + it.order.len()).sum::<usize>();
                (operations, held) = (operations + 2 * values, held + returned * (1 + values));
                let groups = if keys.is_empty() { 1 } else { returned };
                let overheads =
                    reducers.iter().map(|it| groups * it.function.first_value_overhead());
                set_bytes += overheads.sum::<usize>();
            }
            Stage::Sort(keys, count) => {
                (operations, returned) = (operations + 2 * keys.len(), returned.min(*count));
                held += returned * 2 * (1 + keys.len());
            }
            Stage::Limit(range) => returned = returned.min(range.len()),
        }
    }
    let reply =
        estimator.estimate_reply(returned, Some(plan.columns.len() + usize::from(plan.loads_all)));
    let each = estimator.read_work(rows) + rows * added / BYTES_PER_ELEMENT;
    let memory = (rows + 2 * held) * HIT_BYTES + estimator.bytes(held) + (held + returned) * added;
    let work = each.saturating_mul(operations).saturating_add(found.work + reply.work);
    Some(SearchCost { work, memory: memory + set_bytes + found.memory + reply.memory })
}
