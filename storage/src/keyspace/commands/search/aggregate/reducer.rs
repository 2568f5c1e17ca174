//! The reducers of GROUPBY, and their state for one group.

use std::collections::BTreeSet;

use super::row::{Context, Place, Property, Row, SortKey};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::expression::value::Value;
use crate::keyspace::search::words::{Words, bad_arguments, unsupported};

/// The working memory of an empty [`State`].
pub(super) const STATE_BYTES: usize = 96;
/// The size of the B-tree node that the first element of a set allocates.
const SET_BYTES: usize = 384;

pub(super) struct Reducer {
    pub(super) function: Function,
    /// Only COUNT has none.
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

    /// Returns the working memory that a group's first value adds, beside its own.
    pub(super) fn first_bytes(self) -> usize {
        if matches!(self, Self::CountDistinct | Self::List) { SET_BYTES } else { 0 }
    }

    /// Returns whether its result consists of input values.
    pub(super) fn selects(self) -> bool {
        matches!(self, Self::Min | Self::Max | Self::Quantile(_) | Self::List | Self::First)
    }
}

pub(super) enum State<'a> {
    Summary(Summary),
    Numbers(Vec<f64>),
    Distinct(BTreeSet<Value<'a>>),
    /// The place of the first row so far, its value, and their working memory.
    First(Option<(Vec<Place<'a>>, Value<'a>, usize)>),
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
    pub(super) fn start<'a>(&self) -> State<'a> {
        match self.function {
            Function::Quantile(_) => State::Numbers(Vec::new()),
            Function::CountDistinct | Function::List => State::Distinct(BTreeSet::new()),
            Function::First => State::First(None),
            _ => State::Summary(Summary::default()),
        }
    }

    pub(super) fn add<'a>(
        &self,
        state: &mut State<'a>,
        row: &Row<'a>,
        cx: &Context<'a>,
    ) -> Result<(), Reply> {
        let value = match &self.input {
            Some(property) => cx.get(row, property)?,
            None => cx.finder.steps.spend(1).map(|()| 1.0.into())?,
        };
        let mut numbers = value.elements().iter().filter_map(Value::number);
        match state {
            State::Summary(summary) => numbers.for_each(|number| summary.add(number)),
            // The vector may have twice the capacity that it needs.
            State::Numbers(all) => {
                numbers.try_for_each(|number| cx.hold(16).map(|()| all.push(number)))?;
            }
            State::Distinct(all) => {
                for element in value.elements().iter().filter(|it| **it != Value::Null) {
                    if all.insert(element.clone()) {
                        cx.hold(2 * element.bytes() + usize::from(all.len() == 1) * SET_BYTES)?;
                    }
                }
            }
            State::First(first) => {
                let (places, bytes) = cx.places(row, &self.order)?;
                if first.as_ref().is_none_or(|(best, ..)| places < *best) {
                    let bytes = bytes + value.bytes();
                    cx.release(first.replace((places, value, bytes)).map_or(0, |old| old.2));
                    cx.hold(bytes)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn finish<'a>(&self, state: State<'a>) -> Value<'a> {
        match (state, self.function) {
            (State::Summary(summary), function) => {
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
            (State::Numbers(mut all), Function::Quantile(part)) if !all.is_empty() => {
                let rank = ((part * all.len() as f64).ceil() as usize).clamp(1, all.len());
                (*all.select_nth_unstable_by(rank - 1, f64::total_cmp).1).into()
            }
            (State::Numbers(_), _) => Value::Null,
            (State::Distinct(all), Function::List) => Value::List(all.into_iter().collect()),
            (State::Distinct(all), _) => (all.len() as f64).into(),
            (State::First(first), _) => first.map(|(_, value, _)| value).into(),
        }
    }
}
