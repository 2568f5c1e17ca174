//! Parser for a service's output. The service first declares its workloads, each with the operation
//! that shows its progress. It then prints a line for each operation.
//!
//! ```text
//! expect increment counter-0
//! OPERATION WORKLOAD START_NANOSECONDS END_NANOSECONDS RESULT
//! increment counter-0 81234567890 81235567890 17
//! increment counter-0 81245567890 81246567890 error connection refused
//! ```

use std::ops::Range;
use std::time::Duration;

use crate::clients::program::Log;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The result is the counter's new value.
    Increment,
    /// Printed only if it fails.
    Acquire,
    /// The time between acquiring and releasing a lock. The result is the lock's key.
    Hold,
    Release,
    /// Sends the next number to a channel, counting from 1.
    Publish,
    /// Like `Publish`, for a stream.
    Append,
    /// The result is the number that a listener has received.
    Receive,
    /// Printed only if the library gives up a listener.
    Listen,
    /// Changes a value, and reads it through a cache. The result is `fresh` or `stale`.
    Refresh,
}

#[derive(Debug)]
pub(super) struct Operation {
    pub(super) kind: Kind,
    pub(super) workload: String,
    pub(super) nanos: Range<u64>,
    pub(super) result: Result<String, String>,
}

impl Operation {
    pub(super) fn number(&self) -> Option<u64> {
        Some(self.result.as_ref().ok()?.parse().unwrap())
    }

    pub(super) fn overlaps(&self, nanos: &Range<u64>) -> bool {
        self.nanos.start < nanos.end && nanos.start < self.nanos.end
    }
}

#[derive(Default)]
pub(super) struct History {
    pub(super) workloads: Vec<(Kind, String)>,
    pub(super) operations: Vec<Operation>,
}

impl Log for History {
    fn record(&mut self, line: &str) {
        self.parse(line).unwrap_or_else(|| panic!("unexpected output: {line}"));
    }
}

fn parse_kind(word: &str) -> Option<Kind> {
    Some(match word {
        "increment" => Kind::Increment,
        "acquire" => Kind::Acquire,
        "hold" => Kind::Hold,
        "release" => Kind::Release,
        "publish" => Kind::Publish,
        "append" => Kind::Append,
        "receive" => Kind::Receive,
        "listen" => Kind::Listen,
        "refresh" => Kind::Refresh,
        _ => return None,
    })
}

impl History {
    fn parse(&mut self, line: &str) -> Option<()> {
        match Vec::from_iter(line.splitn(5, ' '))[..] {
            ["expect", kind, workload] => self.workloads.push((parse_kind(kind)?, workload.into())),
            [kind, workload, start, end, result] => self.operations.push(Operation {
                kind: parse_kind(kind)?,
                workload: workload.into(),
                nanos: start.parse().ok()?..end.parse().ok()?,
                result: match result.strip_prefix("error ") {
                    Some(error) => Err(error.into()),
                    None => Ok(result.into()),
                },
            }),
            _ => return None,
        }
        Some(())
    }

    /// Returns a workload's operations of one kind, in order.
    pub(super) fn of<'a>(
        &'a self,
        kind: Kind,
        workload: &'a str,
    ) -> impl DoubleEndedIterator<Item = &'a Operation> {
        self.operations.iter().filter(move |it| it.kind == kind && it.workload == workload)
    }

    /// Returns the workloads that have not begun and completed `count` operations since a time.
    pub(super) fn stalled_since(&self, nanos: u64, count: usize) -> Vec<&(Kind, String)> {
        let is_stalled = |(kind, workload): &&(Kind, String)| {
            let recent = self.of(*kind, workload).rev().take_while(|it| it.nanos.start > nanos);
            recent.filter(|it| it.result.is_ok()).nth(count - 1).is_none()
        };
        self.workloads.iter().filter(is_stalled).collect()
    }

    /// Returns the longest time without a success that ended in a period, and its workload. Locks
    /// do not count, because a contender also waits for the other one.
    pub(super) fn longest_stall(&self, period: &Range<u64>) -> (Duration, &str) {
        let mut longest = (Duration::ZERO, "");
        for (kind, workload) in self.workloads.iter().filter(|(kind, _)| *kind != Kind::Hold) {
            let successes = self.of(*kind, workload).filter(|it| it.result.is_ok());
            let mut ends: Vec<u64> = successes.map(|it| it.nanos.end).collect();
            // A listener can run on several threads, which do not print in the order of time.
            ends.sort_unstable();
            for pair in ends.windows(2).filter(|pair| period.contains(&pair[1])) {
                longest = longest.max((Duration::from_nanos(pair[1] - pair[0]), workload));
            }
        }
        longest
    }
}
