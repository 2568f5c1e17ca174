//! Shortcuts for a history that the complete search cannot decide within its budget.
//!
//! They restrict the search to the likely orders. An order that is found is still checked step by
//! step against the model, so it proves the history linearizable. Finding none proves nothing.

use super::search::Item;
use super::{Op, Reply};

/// The restrictions of one incomplete search.
pub(super) struct Shortcuts {
    /// The most operations of unknown outcome in a row.
    pub(super) chain_max: usize,
    /// For each operation, whether it has an unknown outcome and no read shows its value. Search
    /// states that differ only in which of these were taken count as equal.
    pub(super) is_unobserved: Vec<bool>,
    /// For each operation, whether it was called and answered together with the previous one, as in
    /// a pipeline. It is then taken only after that one.
    pub(super) is_pipelined: Vec<bool>,
}

impl Shortcuts {
    pub(super) fn new(items: &[Item<'_>], chain_max: usize) -> Self {
        let is_read = |written: &[u8]| {
            items.iter().any(|item| match item.reply() {
                Some(Reply::Found { value: Some(value), .. }) => {
                    value.windows(written.len().max(1)).any(|part| part == written)
                }
                _ => false,
            })
        };
        let is_unobserved = |item: &Item<'_>| match item.op {
            Op::Set { value, .. } | Op::Append(value) => item.done.is_none() && !is_read(value),
            _ => false,
        };
        let times = |item: &Item<'_>| item.done.map(|(done, _)| (item.call.time, done.time));
        let pairs = items.windows(2).map(|pair| (times(&pair[0]), times(&pair[1])));
        let follows = pairs.map(|(first, second)| first.is_some() && first == second);
        Self {
            chain_max,
            is_unobserved: items.iter().map(is_unobserved).collect(),
            is_pipelined: [false].into_iter().chain(follows).collect(),
        }
    }
}
