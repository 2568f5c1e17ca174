//! Path evaluation: a depth-first walk that counts its steps.
//!
//! Every call descends a level in the document, which bounds the recursion.

use super::{Segment, Selector};
use crate::keyspace::values::json::array::Array;
use crate::keyspace::values::json::error::JsonError;
use crate::keyspace::values::json::limits::{BYTES_PER_STEP, Budget};
use crate::keyspace::values::json::value::Json;

type Done = Result<(), JsonError>;

/// Receives each match.
type Sink<'s, 'a, 'b> = &'s mut dyn FnMut(&mut Walk<'a, 'b>, &'a Json) -> Done;

/// The state of an evaluation.
pub(super) struct Walk<'a, 'b> {
    pub(super) root: &'a Json,
    pub(super) budget: &'b mut Budget,
    /// The location of the current value.
    pub(super) location: Vec<u32>,
}

impl<'a, 'b> Walk<'a, 'b> {
    pub(super) fn new(root: &'a Json, budget: &'b mut Budget) -> Self {
        Self { root, budget, location: Vec::new() }
    }

    /// Passes on the matches of `segments` below a value. As in RFC 9535, `..` yields the matches
    /// among a value's children before those further down.
    pub(super) fn select(
        &mut self,
        segments: &[Segment],
        value: &'a Json,
        sink: Sink<'_, 'a, 'b>,
    ) -> Done {
        self.budget.spend(1)?;
        let [segment, rest @ ..] = segments else { return sink(self, value) };
        if !matches!(value, Json::Array(_) | Json::Object(_)) {
            return Ok(());
        }
        self.apply(&segment.selector, rest, value, sink)?;
        if segment.is_recursive {
            for child in value.children().enumerate() {
                self.descend(segments, child, sink)?;
            }
        }
        Ok(())
    }

    fn descend(
        &mut self,
        segments: &[Segment],
        (position, child): (usize, &'a Json),
        sink: Sink<'_, 'a, 'b>,
    ) -> Done {
        // The size limit keeps a container far below 2^32 children.
        self.location.push(position as u32);
        self.select(segments, child, sink)?;
        self.location.pop();
        Ok(())
    }

    fn apply(
        &mut self,
        selector: &Selector,
        rest: &[Segment],
        value: &'a Json,
        sink: Sink<'_, 'a, 'b>,
    ) -> Done {
        match (selector, value) {
            (Selector::Name(name), Json::Object(object)) => {
                self.budget.spend(name.len() / BYTES_PER_STEP)?;
                if let Some(child) = object.find(name) {
                    self.descend(rest, child, sink)?;
                }
            }
            (Selector::Index(index), Json::Array(array)) => {
                if let Some(child) = element(array, from_start(*index, array)) {
                    self.descend(rest, child, sink)?;
                }
            }
            (Selector::Slice { start, end, step }, Json::Array(array)) => {
                for child in slice(array, *start, *end, *step) {
                    self.descend(rest, child, sink)?;
                }
            }
            (Selector::Wildcard, _) => {
                for child in value.children().enumerate() {
                    self.descend(rest, child, sink)?;
                }
            }
            (Selector::Filter(condition), _) => {
                for child in value.children().enumerate() {
                    if condition.holds(self, child.1)? {
                        self.descend(rest, child, sink)?;
                    }
                }
            }
            (Selector::Union(selectors), _) => {
                self.budget.spend(selectors.len())?;
                for selector in selectors {
                    self.apply(selector, rest, value, sink)?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

pub(crate) fn from_start(index: i64, array: &Array) -> i64 {
    if index < 0 { index + array.len() as i64 } else { index }
}

pub(super) fn element(array: &Array, index: i64) -> Option<(usize, &Json)> {
    let position = usize::try_from(index).ok()?;
    Some((position, array.get(position)?))
}

/// Returns the elements of a slice, as in RFC 9535. A negative step goes backwards.
fn slice(
    array: &Array,
    start: Option<i64>,
    end: Option<i64>,
    step: i64,
) -> impl Iterator<Item = (usize, &Json)> {
    let len = array.len() as i64;
    let (first, after) = if step < 0 { (len - 1, -1) } else { (0, len) };
    let bound = |index| from_start(index, array).clamp(first.min(after), first.max(after));
    let (start, end) = (start.map_or(first, bound), end.map_or(after, bound));
    std::iter::successors(Some(start), move |index| index.checked_add(step))
        .take_while(move |index| step > 0 && *index < end || step < 0 && *index > end)
        .map_while(|index| element(array, index))
}
