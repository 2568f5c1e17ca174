//! Runs the stages of an aggregation. Rows pass through one at a time; only a group or a sort holds
//! any.

use std::cell::Cell;
use std::collections::BTreeMap;

use super::plan::{Plan, Stage};
use super::reducer::{Reducer, ReducerState, STATE_BYTES};
use super::row::{Aggregation, Form, Origin, Property, Row, RowRank, SortKey};
use crate::keyspace::commands::search::documents::Finder;
use crate::keyspace::commands::search::estimate::{Estimator, HIT_BYTES};
use crate::keyspace::commands::search::reply::Results;
use crate::keyspace::commands::search::request::Scoring;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::expression::value::Value;
use crate::keyspace::search::score;

/// The working memory of a match: its key and its score, in vectors that grow.
const MATCH_BYTES: usize = 40;

type Rows<'r, 'a> = Box<dyn Iterator<Item = Result<Row<'a>, Reply>> + 'r>;

pub(super) fn run<'a>(finder: &'a Finder<'a>, plan: &'a Plan) -> Result<Reply, Reply> {
    let cx = Aggregation { finder, query: &plan.query, held: Cell::new(0) };
    let total = Cell::new(0);
    let counted =
        plan.stages.iter().rposition(|it| matches!(it, Stage::Group(..) | Stage::Filter(_)));
    let mut rows = matches(&cx, plan)?;
    for number in 0..=plan.stages.len() {
        if number == counted.map_or(0, |at| at + 1) {
            rows = Box::new(rows.inspect(|_| total.update(|total| total + 1)));
        }
        if let Some(stage) = plan.stages.get(number) {
            rows = apply(&cx, stage, rows)?;
        }
    }
    let mut results = Results::new(finder, &plan.query, plan.dialect, cx.held.get());
    if plan.has_cursor {
        results.omit_resp3();
    }
    for row in rows {
        add_row(&cx, plan, &row?, &mut results)?;
    }
    finder.steps.check().map(|()| results.finish(total.get()))
}

fn matches<'a>(cx: &Aggregation<'a>, plan: &Plan) -> Result<Rows<'a, 'a>, Reply> {
    let (finder, query) = (cx.finder, &plan.query);
    Estimator(finder).begin(query, plan.scoring, 0)?;
    let (ids, mut keys) = (finder.select(&query.filter), Vec::new());
    if let Some(count) = query.nearest {
        keys = finder.nearest(query, ids.as_deref(), count);
    } else {
        let indexed = ids.as_ref().map_or(finder.index.documents.len(), Vec::len);
        cx.charge(0, indexed * MATCH_BYTES)?;
        finder.visit_selected(&query.filter, ids, |key| keys.push(key));
        keys.sort_unstable();
    }
    cx.hold(keys.len() * MATCH_BYTES)?;
    let mut scores = if plan.scoring == Scoring::Returned {
        finder.scores(&query.filter, &keys)
    } else {
        Vec::new()
    };
    if plan.normalizes_scores {
        score::normalize(&mut scores, score::highest);
    }
    let mut scores = scores.into_iter().map(Value::from);
    Ok(Box::new(keys.into_iter().map(move |key| Ok(Row::new(key, Vec::from_iter(scores.next()))))))
}

fn apply<'r, 'a: 'r>(
    cx: &'r Aggregation<'a>,
    stage: &'a Stage,
    rows: Rows<'r, 'a>,
) -> Result<Rows<'r, 'a>, Reply> {
    Ok(match stage {
        Stage::Apply(expression) => Box::new(rows.map(move |row| {
            let mut row = row?;
            row.slots.push(cx.evaluate(expression, &row)?);
            Ok(row)
        })),
        Stage::Filter(expression) => {
            let test = move |row| Ok(cx.evaluate(expression, &row)?.is_true().then_some(row));
            Box::new(rows.filter_map(move |row| row.and_then(test).transpose()))
        }
        // The rows beyond the limit still count toward the total.
        Stage::Limit(range) => {
            let kept = rows.enumerate().filter(|(at, row)| row.is_err() || range.contains(at));
            Box::new(kept.map(|(_, row)| row))
        }
        Stage::Sort(keys, count) => sort(cx, keys, *count, rows)?,
        Stage::Group(keys, reducers) => group(cx, keys, reducers, rows)?,
    })
}

fn sort<'a>(
    cx: &Aggregation<'a>,
    keys: &[SortKey],
    count: usize,
    rows: Rows<'_, 'a>,
) -> Result<Rows<'a, 'a>, Reply> {
    let mut held: Vec<(Vec<RowRank<'a>>, Row<'a>, usize)> = Vec::new();
    let trim = |held: &mut Vec<(Vec<RowRank<'a>>, Row<'a>, usize)>| {
        held.sort_by(|one, other| one.0.cmp(&other.0));
        held.drain(count.min(held.len())..).for_each(|(.., bytes)| cx.release(bytes));
    };
    for row in rows {
        let row = row?;
        let (places, bytes) = cx.sort_values(&row, keys)?;
        // The stable sort needs a copy of the vector.
        let bytes = bytes + row.bytes() + 2 * HIT_BYTES;
        cx.hold(bytes)?;
        held.push((places, row, bytes));
        if held.len() / 2 > count {
            trim(&mut held);
        }
    }
    trim(&mut held);
    Ok(Box::new(held.into_iter().map(|(_, row, _)| Ok(row))))
}

fn group<'a>(
    cx: &Aggregation<'a>,
    keys: &[Property],
    reducers: &'a [Reducer],
    rows: Rows<'_, 'a>,
) -> Result<Rows<'a, 'a>, Reply> {
    let mut groups: BTreeMap<Vec<Value<'a>>, Vec<ReducerState<'a>>> = BTreeMap::new();
    for row in rows {
        let (row, mut values, mut bytes) = (row?, Vec::with_capacity(keys.len()), 0);
        for property in keys {
            let value = distinct(cx.get(&row, property)?);
            bytes += value.bytes();
            cx.charge(0, 2 * bytes)?;
            values.push(value);
        }
        each_combination(&values, |key| {
            let bytes = HIT_BYTES + key.iter().map(Value::bytes).sum::<usize>();
            cx.charge(bytes, 0)?;
            let size = groups.len();
            let start = || reducers.iter().map(Reducer::start).collect();
            let mut states = reducers.iter().zip(groups.entry(key).or_insert_with(start));
            states.try_for_each(|(reducer, state)| reducer.add(state, &row, cx))?;
            cx.hold((groups.len() - size) * (bytes + reducers.len() * STATE_BYTES))
        })?;
    }
    Ok(Box::new(groups.into_iter().map(|(mut slots, states)| {
        slots.extend(reducers.iter().zip(states).map(|(reducer, state)| reducer.finish(state)));
        Ok(Row::new(&[], slots))
    })))
}

/// Removes a list's duplicates, so that a row joins each group once. An empty list becomes null.
fn distinct(value: Value<'_>) -> Value<'_> {
    let Value::List(list) = value else { return value };
    let mut elements = list.to_vec();
    elements.sort_unstable();
    elements.dedup();
    if elements.is_empty() { Value::Null } else { Value::List(elements.into()) }
}

/// Visits the Cartesian product of the values' elements.
fn each_combination<'a>(
    values: &[Value<'a>],
    mut visit: impl FnMut(Vec<Value<'a>>) -> Result<(), Reply>,
) -> Result<(), Reply> {
    let mut chosen = vec![0; values.len()];
    loop {
        visit(
            values.iter().zip(&chosen).map(|(value, at)| value.elements()[*at].clone()).collect(),
        )?;
        let has_next = |place: &usize| chosen[*place] + 1 < values[*place].elements().len();
        let Some(place) = (0..values.len()).rfind(has_next) else { return Ok(()) };
        chosen[place] += 1;
        chosen[place + 1..].fill(0);
    }
}

fn add_row<'a>(
    cx: &Aggregation<'a>,
    plan: &Plan,
    row: &Row<'a>,
    results: &mut Results<'_, '_>,
) -> Result<(), Reply> {
    for (name, property @ Property { origin, is_rounded, .. }) in &plan.columns {
        match origin {
            Origin::Slot(slot) => {
                let value = &row.slots[*slot];
                results.add_reply(name, value.reply(*is_rounded), 2 * value.bytes())?;
            }
            Origin::Document(_, _, Form::LowerCase) => {
                if let value @ Value::Text(_) = cx.get(row, property)? {
                    results.add_reply(name, value.reply(false), value.bytes())?;
                }
            }
            Origin::Document(returned, ..) => {
                cx.charge_lookup(returned)?;
                results.add_returned(name, returned, row.key, cx.source(row))?;
            }
        }
    }
    if plan.loads_all {
        results.add_whole(cx.source(row), |name| plan.columns.iter().any(|(it, _)| it == name))?;
    }
    results.end_result(None, None, true)
}
