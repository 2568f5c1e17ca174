//! Incremental path evaluation: the matches that an edit of a document removes and adds.
//!
//! A subtree that both versions share has the same matches and takes the same steps, so it is
//! skipped. All other steps are counted as in [`Walk`]. So a comparison fails exactly if a full
//! evaluation on the new version does.

use super::select::{Walk, element, from_start};
use super::{Path, Segment, Selector};
use crate::keyspace::values::json::error::JsonError;
use crate::keyspace::values::json::limits::{Budget, MATCHES_MAX, STEPS_MAX};
use crate::keyspace::values::json::value::Json;

type Done = Result<(), JsonError>;

/// The totals of a full evaluation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) steps: usize,
    matches: usize,
    /// The matches that are not null.
    pub(crate) values: usize,
}

impl Tally {
    fn count(&mut self, found: &Json) {
        self.matches += 1;
        self.values += usize::from(!matches!(found, Json::Null));
    }
}

impl Path {
    pub(crate) fn tally(&self, root: &Json) -> Result<Tally, JsonError> {
        let (mut tally, mut budget) = (Tally::default(), Budget::default());
        Walk::new(root, &mut budget).select(&self.segments, root, &mut |walk, found| {
            tally.count(found);
            walk.budget.count_match()
        })?;
        Ok(Tally { steps: STEPS_MAX - budget.steps_left(), ..tally })
    }

    /// Returns the removed and the added matches, and the new tally, given the old one. An
    /// unchanged match may be in both lists. Returns `None` at the limits of a [`Budget`].
    pub(crate) fn difference<'a>(
        &self,
        roots: [&'a Json; 2],
        before: Tally,
    ) -> Option<([Vec<&'a Json>; 2], Tally)> {
        let mut sides =
            roots.map(|root| Side { root, budget: Budget::default(), found: Vec::new() });
        if self.refers_to_root {
            select_both(&mut sides, &self.segments, roots).ok()?;
        } else {
            compare(&mut sides, &self.segments, roots).ok()?;
        }
        let [removed, added] = sides.each_ref().map(Side::tally);
        let after = Tally {
            steps: before.steps + added.steps - removed.steps,
            matches: before.matches + added.matches - removed.matches,
            values: before.values + added.values - removed.values,
        };
        let fits = after.steps <= STEPS_MAX && after.matches <= MATCHES_MAX;
        fits.then(|| (sides.map(|side| side.found), after))
    }
}

/// The state of the path's evaluation on one version of the document.
struct Side<'a> {
    root: &'a Json,
    budget: Budget,
    found: Vec<&'a Json>,
}

impl<'a> Side<'a> {
    fn select(&mut self, segments: &[Segment], value: &'a Json) -> Done {
        Walk::new(self.root, &mut self.budget).select(segments, value, &mut |walk, found| {
            self.found.push(found);
            walk.budget.count_match()
        })
    }

    fn tally(&self) -> Tally {
        let mut tally = Tally { steps: STEPS_MAX - self.budget.steps_left(), ..Tally::default() };
        self.found.iter().for_each(|found| tally.count(found));
        tally
    }
}

fn select_both<'a>(sides: &mut [Side<'a>; 2], segments: &[Segment], pair: [&'a Json; 2]) -> Done {
    sides.iter_mut().zip(pair).try_for_each(|(side, value)| side.select(segments, value))
}

fn compare<'a>(sides: &mut [Side<'a>; 2], segments: &[Segment], pair: [&'a Json; 2]) -> Done {
    if pair[0].is_same(pair[1]) {
        return Ok(());
    }
    let (
        [segment, rest @ ..],
        [Json::Array(_), Json::Array(_)] | [Json::Object(_), Json::Object(_)],
    ) = (segments, pair)
    else {
        return select_both(sides, segments, pair);
    };
    let selected = match &segment.selector {
        Selector::Slice { .. } | Selector::Union(_) => return select_both(sides, segments, pair),
        Selector::Wildcard => Json::changed_children(pair),
        Selector::Filter(condition) => {
            let mut lists = Json::changed_children(pair);
            for (side, list) in sides.iter_mut().zip(&mut lists) {
                let mut walk = Walk::new(side.root, &mut side.budget);
                for child in std::mem::take(list) {
                    list.extend(condition.holds(&mut walk, child)?.then_some(child));
                }
            }
            lists
        }
        single => pair.map(|value| Vec::from_iter(child(single, value))),
    };
    sides.iter_mut().try_for_each(|side| side.budget.spend(1))?;
    compare_lists(sides, rest, &selected)?;
    if segment.is_recursive {
        compare_lists(sides, segments, &Json::changed_children(pair))?;
    }
    Ok(())
}

/// Pairs the values by position. Any pairing is correct; a poor one only skips less.
fn compare_lists<'a>(
    sides: &mut [Side<'a>; 2],
    segments: &[Segment],
    [old, new]: &[Vec<&'a Json>; 2],
) -> Done {
    old.iter().zip(new).try_for_each(|(old, new)| compare(sides, segments, [old, new]))?;
    old.iter().skip(new.len()).try_for_each(|value| sides[0].select(segments, value))?;
    new.iter().skip(old.len()).try_for_each(|value| sides[1].select(segments, value))
}

fn child<'a>(selector: &Selector, value: &'a Json) -> Option<&'a Json> {
    match (selector, value) {
        (Selector::Name(name), Json::Object(object)) => object.get(name),
        (Selector::Index(at), Json::Array(array)) => {
            Some(element(array, from_start(*at, array))?.1)
        }
        _ => None,
    }
}
