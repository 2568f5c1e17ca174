//! Checks a service's history against what each fault may cost.
//!
//! | Fault | Errors, and lost pub/sub messages | Repeats, and ended or skipping stream consumers |
//! |---|---|---|
//! | The service keeps its connections, as the proxy always lets it | No | No |
//! | Its connections close in an orderly way | Yes | No |
//! | Its node is killed or paused | Yes | Yes |
//!
//! Only a write that was in flight at the moment of the kill or pause may repeat, and only once. A
//! lock may have two holders only if that write was its release. `Checker::repeats` has one
//! exception, for Lettuce's cluster client.

use std::collections::BTreeMap;
use std::ops::Range;

use super::Connection;
use super::history::{History, Kind, Operation};

/// Errors that a standalone Redis never sends, so that its clients do not expect them.
const CLUSTER_ERRORS: [&str; 4] = ["CLUSTERDOWN", "MOVED", "TRYAGAIN", "TIMEOUT "];

/// The number of redirects that Lettuce follows for one command.
const LETTUCE_REDIRECTS: usize = 5;

/// The effect of a fault on the service's connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    Reconnect,
    /// The node was killed or paused at some moment within this time.
    Failure(Range<u64>),
}

/// The time from one fault to the next.
#[derive(Debug)]
pub(super) struct Period {
    pub(super) fault: &'static str,
    pub(super) nanos: Range<u64>,
    pub(super) effect: Effect,
}

pub(super) struct Checker<'a> {
    pub(super) history: &'a History,
    /// Adjacent periods, from time 0 on.
    pub(super) periods: &'a [Period],
    pub(super) connection: Connection,
}

/// A violation, with the time at which it showed.
type Finding = (u64, String);

impl Checker<'_> {
    /// Returns the violations, each with the name of its fault.
    pub(super) fn violations(&self) -> Vec<String> {
        let mut findings = self.check_errors();
        findings.extend(self.check_locks());
        for (kind, workload) in &self.history.workloads {
            match kind {
                Kind::Increment => findings.extend(self.check_counter(workload)),
                Kind::Receive => findings.extend(self.check_listener(workload)),
                Kind::Refresh => findings.extend(self.check_cache(workload)),
                _ => {}
            }
        }
        findings.sort();
        let describe = |(nanos, text)| format!("{}: {text}", self.period_at(nanos).fault);
        findings.into_iter().map(describe).collect()
    }

    fn period_at(&self, nanos: u64) -> &Period {
        self.periods.iter().rfind(|period| period.nanos.start <= nanos).unwrap()
    }

    /// Returns the effects of the faults whose periods overlap a time.
    fn effects(&self, nanos: Range<u64>) -> impl Iterator<Item = &Effect> {
        let overlaps =
            move |it: &&Period| it.nanos.start <= nanos.end && nanos.start < it.nanos.end;
        self.periods.iter().filter(overlaps).map(|period| &period.effect)
    }

    fn has_reconnect(&self, nanos: Range<u64>) -> bool {
        self.effects(nanos).any(|effect| *effect != Effect::None)
    }

    fn has_failure(&self, nanos: Range<u64>) -> bool {
        self.effects(nanos).any(|effect| matches!(effect, Effect::Failure(_)))
    }

    /// Returns, for each time that an operation may repeat, the time until which it may do so.
    fn repeats(&self, operation: &Operation) -> Vec<u64> {
        // Lettuce follows MOVED even for a command that it has reported as timed out.
        let is_timeout = |error: &String| error.contains("RedisCommandTimeoutException");
        if self.connection == Connection::Cluster
            && operation.result.as_ref().is_err_and(is_timeout)
        {
            return vec![u64::MAX; LETTUCE_REDIRECTS];
        }
        let until = |period: &Period| match &period.effect {
            Effect::Failure(moment) if operation.overlaps(moment) => Some(period.nanos.end),
            _ => None,
        };
        self.periods.iter().filter_map(until).collect()
    }

    fn check_errors(&self) -> Vec<Finding> {
        let forwards = self.connection.forwards();
        let check = |operation: &Operation| {
            let Operation { kind, workload, nanos, result } = operation;
            let error = result.as_ref().err()?;
            let is_allowed = match kind {
                _ if forwards && CLUSTER_ERRORS.iter().any(|it| error.contains(it)) => false,
                // Spring opens a connection for each read of a stream, and does not retry that.
                Kind::Listen if forwards && !error.contains("Unable to connect") => {
                    self.has_failure(nanos.clone())
                }
                _ => self.has_reconnect(nanos.clone()),
            };
            (!is_allowed).then(|| (nanos.end, format!("{kind:?} of {workload} failed: {error}")))
        };
        self.history.operations.iter().filter_map(check).collect()
    }

    /// A counter has one writer, so each increment must return the previous value plus 1.
    fn check_counter(&self, workload: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        let mut previous = 0;
        // For each increment that may still add 1, the time until which it may do so. An increment
        // that failed may have run, but not after the next one that succeeds.
        let mut undecided: Vec<u64> = Vec::new();
        for operation in self.history.of(Kind::Increment, workload) {
            undecided.extend(self.repeats(operation));
            let Some(value) = operation.number() else {
                undecided.push(0);
                continue;
            };
            undecided.sort_unstable();
            let extra = value.checked_sub(previous + 1).map(|it| usize::try_from(it).unwrap());
            match extra.filter(|extra| *extra <= undecided.len()) {
                Some(extra) => drop(undecided.drain(..extra)),
                None => findings.push((
                    operation.nanos.end,
                    format!("{workload} went from {previous} to {value}"),
                )),
            }
            undecided.retain(|until| *until > operation.nanos.end);
            previous = value;
        }
        findings
    }

    fn check_locks(&self) -> Vec<Finding> {
        let mut holds: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
        // For each lock, the start of a release that may repeat.
        let mut released_twice = BTreeMap::new();
        // The lock that each workload has held last, which its next release is about.
        let mut held = BTreeMap::new();
        for operation in &self.history.operations {
            if let (Kind::Hold, Ok(key)) = (operation.kind, &operation.result) {
                holds.entry(key).or_default().push(operation);
                held.insert(&operation.workload, key.as_str());
            } else if operation.kind == Kind::Release && !self.repeats(operation).is_empty() {
                released_twice.entry(held[&operation.workload]).or_insert(operation.nanos.start);
            }
        }
        let check = |(key, mut holds): (&str, Vec<&Operation>)| {
            holds.sort_by_key(|hold| hold.nanos.start);
            let pair = holds.windows(2).find(|pair| pair[0].overlaps(&pair[1].nanos))?;
            let start = pair[1].nanos.start;
            let is_allowed = released_twice.get(key).is_some_and(|since| *since < start);
            (!is_allowed).then(|| (start, format!("{key} had two holders")))
        };
        holds.into_iter().filter_map(check).collect()
    }

    fn check_listener(&self, workload: &str) -> Vec<Finding> {
        let mut receipts: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for receipt in self.history.of(Kind::Receive, workload) {
            receipts.entry(receipt.number().unwrap()).or_default().push(receipt.nanos.end);
        }
        let check = |(number, sent): (u64, &Operation)| {
            // Messages after the last receipt were still on their way at the end.
            let (next, times) = receipts.range(number..).next()?;
            if *next == number {
                let allowed = 1 + self.repeats(sent).len();
                let text = || format!("{workload} delivered {number} {} times", times.len());
                return times.get(allowed).map(|time| (*time, text()));
            }
            let missing = sent.nanos.start..times[0];
            let is_allowed = match sent.kind {
                _ if sent.result.is_err() => true,
                // A subscriber misses the messages before its subscription.
                Kind::Publish => {
                    self.has_reconnect(missing) || receipts.range(..number).count() == 0
                }
                _ => self.has_failure(missing),
            };
            (!is_allowed).then(|| (times[0], format!("{workload} lost {number}")))
        };
        let sent = [Kind::Publish, Kind::Append].map(|kind| self.history.of(kind, workload));
        (1..).zip(sent.into_iter().flatten()).filter_map(check).collect()
    }

    /// Each write that may repeat can restore an old value, and so make one read stale.
    fn check_cache(&self, workload: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        let mut undecided = Vec::new();
        for operation in self.history.of(Kind::Refresh, workload) {
            undecided.extend(self.repeats(operation));
            undecided.retain(|until| *until > operation.nanos.start);
            if operation.result.as_deref() == Ok("stale") && undecided.pop().is_none() {
                findings.push((operation.nanos.end, format!("{workload} returned an old value")));
            }
        }
        findings
    }
}
