//! The writes of a round with their outcomes, against which the events are checked.
//!
//! Each SET and APPEND writes a unique tag, `ROUND.CLIENT.NUMBER.`, which identifies its event.
//! Deletions and increments have no tag, and are counted per key.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use raftkv_test_support::linearizability::{Op, Reply};

use crate::nemesis::clients::Outcome;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Acknowledged, with the version if the protocol reports it.
    Applied(Option<u64>),
    Refused,
    Unknown,
}

#[derive(Debug)]
pub(super) struct Write {
    pub(super) op: Op,
    pub(super) effect: Effect,
}

#[derive(Debug, Default)]
pub(crate) struct Writes {
    /// By key and tag.
    tagged: BTreeMap<(String, String), Write>,
    /// The least and the most events without a tag that each key may have.
    pub(super) untagged: BTreeMap<String, RangeInclusive<usize>>,
}

impl Writes {
    pub(crate) fn add(&mut self, key: &str, op: &Op, outcome: &Outcome) {
        let effect = match outcome {
            Outcome::Unknown => Effect::Unknown,
            Outcome::NotDone
            | Outcome::Done(
                Reply::Refused(_) | Reply::Deleted(false) | Reply::Found { value: None, .. },
            ) => Effect::Refused,
            Outcome::Done(Reply::Written { version }) => Effect::Applied(*version),
            Outcome::Done(_) => Effect::Applied(None),
        };
        match op {
            Op::Get => {}
            Op::Set { value, .. } | Op::Append(value) => {
                let tag = tags(&String::from_utf8_lossy(value)).remove(0);
                self.tagged.insert((key.to_owned(), tag), Write { op: op.clone(), effect });
            }
            Op::Delete { .. } | Op::GetDelete | Op::Increment(_) => {
                let range = self.untagged.entry(key.to_owned()).or_insert(0..=0);
                let least = range.start() + usize::from(matches!(effect, Effect::Applied(_)));
                *range = least..=range.end() + usize::from(effect != Effect::Refused);
            }
        }
    }

    /// Returns the key, the tag and the version of each acknowledged SET and APPEND.
    pub(super) fn acknowledged(&self) -> impl Iterator<Item = (&(String, String), Option<u64>)> {
        self.tagged.iter().filter_map(|(id, write)| match write.effect {
            Effect::Applied(version) => Some((id, version)),
            _ => None,
        })
    }

    /// Returns the last write that contributed to a value, and its key and tag.
    pub(super) fn last_of(&self, key: &str, value: &str) -> Option<(&(String, String), &Write)> {
        self.tagged.get_key_value(&(key.to_owned(), tags(value).pop()?))
    }

    /// Returns whether a value began with a SET that had a TTL.
    pub(super) fn has_ttl(&self, key: &str, value: &str) -> bool {
        let first = tags(value).into_iter().next();
        let write = first.and_then(|tag| self.tagged.get(&(key.to_owned(), tag)));
        write.is_some_and(|write| matches!(write.op, Op::Set { ttl: Some(_), .. }))
    }
}

/// Returns the tags in a value, without the dots that pad it.
fn tags(value: &str) -> Vec<String> {
    let numbers: Vec<&str> = value.split('.').filter(|number| !number.is_empty()).collect();
    numbers.chunks(3).map(|tag| tag.join(".")).collect()
}
