//! Parser for the operation log of a workload program, one line per operation.
//!
//! ```text
//! set done 81234567890 set=s17
//! pipeline unknown 81234568111 add={p}counter # ConnectionError: Connection closed by server.
//! KIND OUTCOME NANOSECONDS FACT... # WHY
//! ```
//!
//! The outcome is `done`, `refused` (not executed) or `unknown`. The time is from the system's
//! monotonic clock. The facts hold if the operation was executed:
//!
//! ```text
//! set=KEY            KEY holds v:KEY, and has no other writer
//! add=KEY            KEY was incremented by one
//! push=LIST=VALUE    VALUE, which is unique, was appended to LIST
//! pop=LIST=VALUE     VALUE was removed from LIST
//! move=VALUE         VALUE is in {m}to
//! xadd=VALUE         an entry of `stream` holds VALUE
//! xack=ID            ID is no longer pending in group g of `stream`
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clients::program::Log;

/// What a program knows of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// The operation was not executed.
    Refused,
    /// The operation may or may not have been executed.
    Unknown,
}

/// The numbers of acknowledged increments of a counter, and of those with an unknown outcome.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Count {
    pub(crate) acknowledged: usize,
    pub(crate) unknown: usize,
}

/// All operations that a program has logged.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The completion times of the acknowledged operations of each kind, in nanoseconds.
    done: BTreeMap<String, Vec<u64>>,
    pub(crate) refused: usize,
    pub(crate) unknown: usize,
    /// The number of operations with an unknown outcome, by kind.
    pub(crate) unknown_of: BTreeMap<String, usize>,
    /// How often each error message occurred, by kind of operation.
    pub(crate) reasons: BTreeMap<String, usize>,
    pub(crate) sets: BTreeMap<String, Outcome>,
    pub(crate) counters: BTreeMap<String, Count>,
    pub(crate) pushes: BTreeMap<String, BTreeMap<String, Outcome>>,
    pub(crate) pops: BTreeMap<String, Vec<String>>,
    pub(crate) moves: Vec<String>,
    pub(crate) entries: BTreeMap<String, Outcome>,
    pub(crate) acknowledgements: BTreeMap<String, Outcome>,
    /// Lines that could not be parsed.
    pub(crate) malformed: Vec<String>,
}

impl Log for Ledger {
    fn record(&mut self, line: &str) {
        if self.try_take(line).is_none() {
            self.malformed.push(line.to_owned());
        }
    }
}

impl Ledger {
    fn try_take(&mut self, line: &str) -> Option<()> {
        let (line, why) = line.split_once(" # ").unwrap_or((line, ""));
        let mut words = line.split(' ');
        let kind = words.next()?;
        let outcome = match words.next()? {
            "done" => Outcome::Done,
            "refused" => Outcome::Refused,
            "unknown" => Outcome::Unknown,
            _ => return None,
        };
        let nanos = words.next()?.parse().ok()?;
        match outcome {
            Outcome::Done => self.done.entry(kind.to_owned()).or_default().push(nanos),
            Outcome::Refused => self.refused += 1,
            Outcome::Unknown => {
                self.unknown += 1;
                *self.unknown_of.entry(kind.to_owned()).or_default() += 1;
            }
        }
        if outcome != Outcome::Done {
            *self.reasons.entry(format!("{kind}: {}", without_digits(why))).or_default() += 1;
        }
        words.try_for_each(|fact| self.take_fact(fact, outcome))
    }

    fn take_fact(&mut self, fact: &str, outcome: Outcome) -> Option<()> {
        let (verb, what) = fact.split_once('=')?;
        match verb {
            "set" => {
                self.sets.insert(what.to_owned(), outcome);
            }
            "add" => {
                let count = self.counters.entry(what.to_owned()).or_default();
                match outcome {
                    Outcome::Done => count.acknowledged += 1,
                    Outcome::Refused => {}
                    Outcome::Unknown => count.unknown += 1,
                }
            }
            "push" => {
                let (list, value) = what.split_once('=')?;
                self.pushes.entry(list.to_owned()).or_default().insert(value.to_owned(), outcome);
            }
            "pop" => {
                let (list, value) = what.split_once('=')?;
                self.pops.entry(list.to_owned()).or_default().push(value.to_owned());
            }
            "move" => self.moves.push(what.to_owned()),
            "xadd" => {
                self.entries.insert(what.to_owned(), outcome);
            }
            "xack" => {
                // An entry may be the subject of several XACKs. It counts as acknowledged if any
                // succeeded.
                let known = self.acknowledgements.entry(what.to_owned()).or_insert(outcome);
                if outcome == Outcome::Done {
                    *known = outcome;
                }
            }
            _ => return None,
        }
        Some(())
    }

    /// Returns how many operations of a kind were done after a time.
    pub(crate) fn done_after(&self, kind: &str, nanos: u64) -> usize {
        let Some(times) = self.done.get(kind) else { return 0 };
        times.iter().rev().take_while(|time| **time > nanos).count()
    }

    /// Returns how many operations were done.
    pub(crate) fn acknowledged(&self) -> usize {
        self.done.values().map(Vec::len).sum()
    }

    /// Returns the longest gap between two acknowledged operations of one kind, and that kind.
    pub(crate) fn longest_pause(&self) -> (Duration, &str) {
        let gap = |times: &Vec<u64>| {
            let mut times = times.clone();
            times.sort_unstable();
            let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
            Duration::from_nanos(gaps.max().unwrap_or_default())
        };
        let gaps = self.done.iter().map(|(kind, times)| (gap(times), kind.as_str()));
        gaps.max().unwrap_or_default()
    }
}

/// Masks the digits of an error message and truncates it, so that similar messages are counted
/// together.
fn without_digits(why: &str) -> String {
    why.chars().map(|c| if c.is_ascii_digit() { '9' } else { c }).take(120).collect()
}
