//! Linearizability checker for client histories.
//!
//! A [`History`] records each operation's call, return and result. [`History::check`] searches for
//! an order in which every operation takes effect at one instant between its call and its return,
//! and a sequential store gives the same results. It uses Wing and Gong's algorithm with Lowe's
//! memoisation. Each key is checked separately, since linearizability is a local property (Herlihy
//! and Wing).
//!
//! An operation's outcome constrains the order:
//!
//! - [`History::ok`]: it took effect between its call and its return, with this result.
//! - [`History::fail`]: it did not take effect. Observing its effect is a violation.
//! - [`History::unknown`], or no return: it took effect at any time after its call, or never.
//!
//! Timestamps can come from any clock that all clients share, simulated or real.

mod demand;
mod explain;
mod model;
mod search;
mod shortcuts;

use std::collections::BTreeMap;
use std::fmt;

pub use explain::Violation;
pub use model::{Clock, Model, Moment, State};
pub use search::{Event, Item, Search, Verdict};

/// The default step limit of the search for one key, which amounts to a few seconds.
const STEPS_MAX: u64 = 10_000_000;

/// An operation on one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Op {
    /// GET, in whatever protocol.
    Get,
    /// SET, SETNX, PUT: removes any existing deadline; `ttl` sets a new one.
    Set { value: Vec<u8>, ttl: Option<u64>, condition: Condition },
    /// DEL, DELETE.
    Delete { condition: Condition },
    /// GETDEL.
    GetDelete,
    /// INCR, DECR and their like: keeps the deadline.
    Increment(i64),
    /// APPEND: keeps the deadline.
    Append(Vec<u8>),
}

impl Op {
    /// Returns a SET without conditions or deadline.
    pub fn set(value: impl Into<Vec<u8>>) -> Self {
        Self::Set { value: value.into(), ttl: None, condition: Condition::None }
    }

    /// Returns the same write, under a condition.
    pub fn when(mut self, wanted: Condition) -> Self {
        if let Self::Set { condition, .. } | Self::Delete { condition } = &mut self {
            *condition = wanted;
        }
        self
    }

    /// Returns the same SET, with a time to live in the unit of the clock.
    pub fn living(mut self, time: u64) -> Self {
        if let Self::Set { ttl, .. } = &mut self {
            *ttl = Some(time);
        }
        self
    }

    fn condition(&self) -> &Condition {
        match self {
            Self::Set { condition, .. } | Self::Delete { condition } => condition,
            _ => &Condition::None,
        }
    }
}

/// The precondition of a write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Condition {
    /// No precondition.
    None,
    /// The key must not exist: NX, `If-None-Match: *`.
    Absent,
    /// The key must exist: XX, `If-Match: *`.
    Present,
    /// The key must have this version: `If-Match: "7"`.
    Version(u64),
    /// The key must hold this value.
    Value(Vec<u8>),
}

/// The store's reply. A kind of reply that does not fit its operation is a violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The value that a read or GETDEL found, and its version if the protocol reports it.
    Found { value: Option<Vec<u8>>, version: Option<u64> },
    /// A SET succeeded, with the key's new version if the protocol reports it.
    Written { version: Option<u64> },
    /// The condition did not hold, and nothing was done.
    Refused(Seen),
    /// A DEL succeeded: whether the key existed.
    Deleted(bool),
    /// The number after INCR.
    Number(i64),
    /// The length after APPEND.
    Length(u64),
    /// The value is not an integer, or the sum would overflow; nothing was changed.
    NotANumber,
}

impl Reply {
    /// Returns the reply to a read in a protocol without versions.
    pub fn found(value: Option<&[u8]>) -> Self {
        Self::Found { value: value.map(<[u8]>::to_vec), version: None }
    }

    /// Returns the `OK` of a protocol without versions.
    pub fn written() -> Self {
        Self::Written { version: None }
    }
}

/// The state of the key, as far as the reply to a refused write reveals it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    /// Nothing: RESP's null.
    Untold,
    /// The key does not exist.
    Absent,
    /// The key has this version.
    Version(u64),
}

/// Names an operation of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpId(pub usize);

#[derive(Debug)]
enum End {
    /// The operation is in flight, or its outcome was lost.
    Unknown,
    Failed,
    Done(Event, Reply),
}

#[derive(Debug)]
struct Operation {
    client: u32,
    key: u32,
    op: Op,
    call: Event,
    end: End,
}

/// The operations of all clients, with their times and results.
///
/// Events with equal timestamps are ordered as they were recorded. So record a call before the
/// request is sent, and its end after the reply has arrived.
#[derive(Debug)]
pub struct History {
    operations: Vec<Operation>,
    events: u64,
    clock: Clock,
    steps_max: u64,
}

impl History {
    /// Returns an empty history, whose keys expire within the bounds of `clock`.
    pub fn new(clock: Clock) -> Self {
        Self { operations: Vec::new(), events: 0, clock, steps_max: STEPS_MAX }
    }

    /// Sets how many steps the search for one key may take before it gives up.
    pub fn steps_max(&mut self, steps: u64) {
        self.steps_max = steps;
    }

    /// Accepts the expiry of a key at any time after it was written.
    pub fn allow_early_expiry(&mut self) {
        self.clock.early = u64::MAX / 4;
    }

    fn event(&mut self, time: u64) -> Event {
        self.events += 1;
        Event { time, order: self.events }
    }

    /// Records that a client sends a request.
    pub fn call(&mut self, client: u32, time: u64, key: u32, op: Op) -> OpId {
        let call = self.event(time);
        self.operations.push(Operation { client, key, op, call, end: End::Unknown });
        OpId(self.operations.len() - 1)
    }

    /// Records that an operation succeeded with this reply.
    pub fn ok(&mut self, id: OpId, time: u64, reply: Reply) {
        let event = self.event(time);
        assert!(self.operations[id.0].call < event, "a reply before its request");
        self.end(id, End::Done(event, reply));
    }

    /// Records that an operation has not taken effect and never will.
    pub fn fail(&mut self, id: OpId) {
        self.end(id, End::Failed);
    }

    /// Records that an operation's outcome is unknown: after a timeout, a lost connection, or a
    /// reply that says so.
    pub fn unknown(&mut self, id: OpId) {
        self.end(id, End::Unknown);
    }

    fn end(&mut self, id: OpId, end: End) {
        let operation = &mut self.operations[id.0];
        assert!(matches!(operation.end, End::Unknown), "an operation ends once");
        operation.end = end;
    }

    /// Returns how many operations there are.
    #[allow(clippy::len_without_is_empty, reason = "only used for statistics")]
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    /// Searches for a linearization of each key's operations.
    ///
    /// # Errors
    ///
    /// If some key has none, or the search reached its step limit without finding one.
    pub fn check(&self) -> Result<Checked, Failure> {
        let mut checked = Checked { operations: self.len(), keys: 0, longest: 0, steps: 0 };
        let mut undecided = Vec::new();
        for (key, items) in self.by_key() {
            let (verdict, steps) = Search::run(&items, None, self.clock, self.steps_max);
            checked.keys += 1;
            checked.longest = checked.longest.max(items.len());
            checked.steps += steps;
            match verdict {
                Verdict::Linearizable => {}
                Verdict::Violation { .. } => {
                    let violation = Violation::explain(self, key, items);
                    return Err(Failure::Violation(Box::new(violation)));
                }
                Verdict::Undecided
                    if Search::finds_likely_order(&items, self.clock, self.steps_max) => {}
                Verdict::Undecided => undecided.push((key, items.len(), steps)),
            }
        }
        // Undecided keys are reported last, because a definite violation on another key is more
        // useful.
        let Some(&(key, operations, steps)) = undecided.first() else { return Ok(checked) };
        let (keys, decided) = (undecided.len(), checked.keys - undecided.len());
        Err(Failure::Undecided { key, operations, steps, keys, decided })
    }

    /// Returns the operations to linearize for each key, in the order of their calls.
    pub fn by_key(&self) -> BTreeMap<u32, Vec<Item<'_>>> {
        let mut keys: BTreeMap<u32, Vec<Item<'_>>> = BTreeMap::new();
        for (id, operation) in self.operations.iter().enumerate() {
            let done = match &operation.end {
                End::Failed => continue,
                End::Unknown => None,
                End::Done(event, reply) => Some((*event, reply)),
            };
            let item = Item { id: OpId(id), op: &operation.op, call: operation.call, done };
            // A read without a reply constrains nothing.
            if done.is_some() || operation.op != Op::Get {
                keys.entry(operation.key).or_default().push(item);
            }
        }
        for items in keys.values_mut() {
            items.sort_unstable_by_key(|item| item.call);
        }
        keys
    }
}

/// Statistics of a history that is linearizable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checked {
    /// The number of operations, including failed ones.
    pub operations: usize,
    /// The number of keys that were checked.
    pub keys: usize,
    /// The most operations of one key.
    pub longest: usize,
    /// How many steps the search took.
    pub steps: u64,
}

/// The reason why a history was not shown to be linearizable.
#[derive(Debug)]
pub enum Failure {
    /// No linearization exists: the store is wrong.
    Violation(Box<Violation>),
    /// The search reached its step limit, which proves nothing. Record less concurrency, or fewer
    /// unknown outcomes. `key` is the first undecided key, `keys` the number of undecided keys, and
    /// `decided` the number of linearizable ones.
    Undecided { key: u32, operations: usize, steps: u64, keys: usize, decided: usize },
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Violation(violation) => violation.fmt(f),
            Self::Undecided { key, operations, steps, .. } => write!(
                f,
                "undecided: no order found for the {operations} operations of key {key}, and not \
                 all orders ruled out, in {steps} steps"
            ),
        }
    }
}
