//! The reducers of GROUPBY, and their state for one group.

use std::collections::BTreeSet;

use super::row::{Aggregation, Property, Row, RowRank, SortKey};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::expression::value::Value;
use crate::keyspace::search::words::{Words, bad_arguments, unsupported};

/// The working memory of an empty [`ReducerState`].
pub(super) const STATE_BYTES: usize = 96;
/// The size of the B-tree node that the first element of a set allocates.
const SET_BYTES: usize = 384;

pub(super) struct Reducer {
    pub(super) function: Function,
    /// The property to reduce. `None` only for COUNT.
    pub(super) input: Option<Property>,
    /// The order of FIRST_VALUE.
    pub(super) order: Vec<SortKey>,
}

#[derive(Clone, Copy)]
pub(super) enum Function {
    Count,
    CountDistinct,
    Sum,
    Mean,
    Min,
    Max,
    Deviation,
    Quantile(f64),
    List,
    First,
}

impl Function {
    /// Parses a name in upper case, and any arguments that follow the property.
    pub(super) fn parse(name: &str, words: &mut Words<'_, '_>) -> Result<Self, Reply> {
        Ok(match name {
            "COUNT" => Self::Count,
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Self::CountDistinct,
            "SUM" => Self::Sum,
            "AVG" => Self::Mean,
            "MIN" => Self::Min,
            "MAX" => Self::Max,
            "STDDEV" => Self::Deviation,
            "QUANTILE" => match words.number(name)? {
                part @ 0.0..=1.0 => Self::Quantile(part),
                _ => return Err(bad_arguments(name, "Expected a number between 0 and 1")),
            },
            "TOLIST" => Self::List,
            "FIRST_VALUE" => Self::First,
            _ => return Err(unsupported(&format!("the reducer {name}"))),
        })
    }

    /// Returns the bytes that a group allocates for its first value, apart from the value itself.
    pub(super) fn first_value_overhead(self) -> usize {
        if matches!(self, Self::CountDistinct | Self::List) { SET_BYTES } else { 0 }
    }

    /// Returns whether the result consists of input values, rather than of computed ones.
    pub(super) fn returns_input_values(self) -> bool {
        matches!(self, Self::Min | Self::Max | Self::Quantile(_) | Self::List | Self::First)
    }
}

pub(super) enum ReducerState<'a> {
    Summary(Summary),
    Numbers(Vec<f64>),
    Distinct(BTreeSet<Value<'a>>),
    /// The sort values of the row that sorts first so far, its input value, and their total bytes.
    First(Option<(Vec<RowRank<'a>>, Value<'a>, usize)>),
}

#[derive(Default)]
pub(super) struct Summary {
    count: f64,
    sum: f64,
    min: f64,
    max: f64,
    /// The running mean and the sum of squared deviations, by Welford's algorithm.
    mean: f64,
    squares: f64,
}

impl Summary {
    fn add(&mut self, number: f64) {
        if self.count == 0.0 {
            (self.min, self.max) = (number, number);
        }
        (self.count, self.sum) = (self.count + 1.0, self.sum + number);
        (self.min, self.max) = (self.min.min(number), self.max.max(number));
        let deviation = number - self.mean;
        self.mean += deviation / self.count;
        self.squares += deviation * (number - self.mean);
    }
}

impl Reducer {
    pub(super) fn start<'a>(&self) -> ReducerState<'a> {
        match self.function {
            Function::Quantile(_) => ReducerState::Numbers(Vec::new()),
            Function::CountDistinct | Function::List => ReducerState::Distinct(BTreeSet::new()),
            Function::First => ReducerState::First(None),
            _ => ReducerState::Summary(Summary::default()),
        }
    }

    pub(super) fn add<'a>(
        &self,
        state: &mut ReducerState<'a>,
        row: &Row<'a>,
        cx: &Aggregation<'a>,
    ) -> Result<(), Reply> {
        let value = match &self.input {
            Some(property) => cx.get(row, property)?,
            None => cx.finder.steps.spend(1).map(|()| 1.0.into())?,
        };
        let mut numbers = value.elements().iter().filter_map(Value::number);
        match state {
            ReducerState::Summary(summary) => numbers.for_each(|number| summary.add(number)),
            // The vector may have twice the capacity that it needs.
            ReducerState::Numbers(all) => {
                numbers.try_for_each(|number| cx.hold(16).map(|()| all.push(number)))?;
            }
            ReducerState::Distinct(all) => {
                for element in value.elements().iter().filter(|it| **it != Value::Null) {
                    if all.insert(element.clone()) {
                        cx.hold(2 * element.bytes() + usize::from(all.len() == 1) * SET_BYTES)?;
                    }
                }
            }
            ReducerState::First(first) => {
                let (places, bytes) = cx.sort_values(row, &self.order)?;
                if first.as_ref().is_none_or(|(best, ..)| places < *best) {
                    let bytes = bytes + value.bytes();
                    cx.release(first.replace((places, value, bytes)).map_or(0, |old| old.2));
                    cx.hold(bytes)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn finish<'a>(&self, state: ReducerState<'a>) -> Value<'a> {
        match (state, self.function) {
            (ReducerState::Summary(summary), function) => {
                let Summary { count, sum, min, max, squares, .. } = summary;
                match function {
                    Function::Count => count.into(),
                    Function::Sum => sum.into(),
                    Function::Deviation => (squares / (count - 1.0).max(1.0)).sqrt().into(),
                    _ if count == 0.0 => Value::Null,
                    Function::Min => min.into(),
                    Function::Max => max.into(),
                    _ => (sum / count).into(),
                }
            }
            (ReducerState::Numbers(mut all), Function::Quantile(part)) if !all.is_empty() => {
                let rank = ((part * all.len() as f64).ceil() as usize).clamp(1, all.len());
                (*all.select_nth_unstable_by(rank - 1, f64::total_cmp).1).into()
            }
            (ReducerState::Numbers(_), _) => Value::Null,
            (ReducerState::Distinct(all), Function::List) => Value::List(all.into_iter().collect()),
            (ReducerState::Distinct(all), _) => (all.len() as f64).into(),
            (ReducerState::First(first), _) => first.map(|(_, value, _)| value).into(),
        }
    }
}
