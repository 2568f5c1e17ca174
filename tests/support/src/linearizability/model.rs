//! Sequential model of one key: the states that are consistent with an operation's result, and the
//! state after it.
//!
//! Clients do not always learn the version that a write assigned, or the moment of expiry. The
//! model treats both as unknown until they are observed.

use std::collections::HashMap;

use super::search::Item;
use super::{Condition, Op, Reply, Seen};

/// The tolerated difference between the store's expiry clock and the clock of the history.
///
/// A value written with a time to live, called at `c` and returned at `r`, must exist before
/// `c + ttl - early`, may expire from then on, and must have expired after `r + ttl + late`.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// How long before its deadline a value may expire.
    pub early: u64,
    /// How long after its deadline a value may still be read; `None` if there is no bound.
    pub late: Option<u64>,
}

/// The state of a key: absent, or a value. Values are numbered by [`Model`].
pub type State = Option<Stored>;

/// A stored value, with its version and the bounds on its expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    pub(super) value: u32,
    /// Its version, once a client has observed it.
    pub(super) version: Option<u64>,
    /// The earliest time at which it may expire; `MAX` without a deadline.
    pub(super) gone_from: u64,
    /// The latest time at which it may still exist; `MAX` if there is no bound.
    pub(super) gone_by: u64,
}

/// Bounds on the moment at which an operation takes effect, given the operations ordered before it.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// The lower bound: the latest call so far.
    pub now: u64,
    /// The upper bound: the earliest return of the remaining operations.
    pub until: u64,
    /// The highest version that any client has observed. Versions only rise.
    pub version: u64,
}

impl Moment {
    /// Returns the moment of the next operation.
    pub fn at(self, item: &Item<'_>, until: u64) -> Self {
        Self { now: self.now.max(item.call.time), until, version: self.version }
    }

    /// Returns what is known once the operation has taken effect.
    pub fn after(self, item: &Item<'_>) -> Self {
        Self { version: self.version.max(version_told(item)), ..self }
    }
}

/// Returns the highest version that the key certainly had when the operation took effect.
fn version_told(item: &Item<'_>) -> u64 {
    let compared = match (item.op.condition(), item.reply()) {
        (Condition::Version(version), Some(Reply::Written { .. } | Reply::Deleted(_)) | None) => {
            *version
        }
        _ => 0,
    };
    let replied = match item.reply() {
        Some(
            Reply::Found { version: Some(version), .. }
            | Reply::Written { version: Some(version) }
            | Reply::Refused(Seen::Version(version)),
        ) => *version,
        _ => 0,
    };
    compared.max(replied)
}

/// The values of one key, numbered so that a state is small.
#[derive(Debug)]
pub struct Model {
    values: Vec<Vec<u8>>,
    numbers: HashMap<Vec<u8>, u32>,
    clock: Clock,
}

impl Model {
    pub fn new(clock: Clock) -> Self {
        Self { values: Vec::new(), numbers: HashMap::new(), clock }
    }

    /// Returns the bytes of a value.
    pub(super) fn value(&self, stored: Stored) -> &[u8] {
        &self.values[stored.value as usize]
    }

    /// Returns the state with this value, of which nothing else is known.
    pub(super) fn start(&mut self, value: Option<&[u8]>) -> State {
        let value = self.number(value?);
        Some(Stored { value, version: None, gone_from: 0, gone_by: u64::MAX })
    }

    fn number(&mut self, value: &[u8]) -> u32 {
        if let Some(number) = self.numbers.get(value) {
            return *number;
        }
        let number = u32::try_from(self.values.len()).expect("fewer values than steps");
        self.values.push(value.to_vec());
        self.numbers.insert(value.to_vec(), number);
        number
    }

    /// Sets `next` to the states that the operation may leave, if it takes effect at `moment` with
    /// its recorded reply. For an unknown outcome, only changed states are included, because an
    /// effect that changes nothing equals no effect.
    pub fn step(&mut self, state: State, item: &Item<'_>, moment: Moment, next: &mut Vec<State>) {
        next.clear();
        let is_gone = state.is_some_and(|stored| stored.gone_from <= moment.until);
        let is_there = state.is_none_or(|stored| moment.now <= stored.gone_by);
        for met in [is_there.then_some(state), is_gone.then_some(None)].into_iter().flatten() {
            if let Some(left) = self.act(met, item, moment.version)
                && (item.done.is_some() || left != met)
                && !next.contains(&left)
            {
                next.push(left);
            }
        }
    }

    /// Returns the state after the operation runs on the state `met`, or `None` if that contradicts
    /// its reply. `told` is the highest version observed so far.
    fn act(&mut self, met: State, item: &Item<'_>, told: u64) -> Option<State> {
        match (item.op, item.reply()) {
            (Op::Get, Some(Reply::Found { value, version })) => {
                self.found(met, value.as_deref(), *version, told)
            }
            (Op::GetDelete, Some(Reply::Found { value, version })) => {
                self.found(met, value.as_deref(), *version, told).map(|_| None)
            }
            (Op::GetDelete, None) => Some(None),
            (Op::Set { condition, .. } | Op::Delete { condition }, Some(Reply::Refused(seen))) => {
                self.refused(met, condition, *seen, told)
            }
            (Op::Set { value, ttl, condition }, reply) => {
                let version = match reply {
                    None => None,
                    Some(Reply::Written { version }) => *version,
                    Some(_) => return None,
                };
                let older = version_told_by(condition).max(told);
                let fits = self.holds(met, condition, told) && version.is_none_or(|v| v > older);
                fits.then(|| Some(self.written(value, *ttl, version, item)))
            }
            (Op::Delete { condition }, None | Some(Reply::Deleted(true))) => {
                (met.is_some() && self.holds(met, condition, told)).then_some(None)
            }
            (Op::Delete { condition }, Some(Reply::Deleted(false))) => {
                (met.is_none() && self.holds(met, condition, told)).then_some(None)
            }
            (Op::Increment(by), reply) => {
                let sum = self.sum(met, *by);
                let left = sum.map(|sum| Some(self.rewritten(met, sum.to_string().as_bytes())));
                match reply {
                    None => left,
                    Some(Reply::Number(number)) if sum == Some(*number) => left,
                    Some(Reply::NotANumber) if sum.is_none() => Some(met),
                    Some(_) => None,
                }
            }
            (Op::Append(tail), reply) => {
                let mut value = met.map_or_else(Vec::new, |stored| self.value(stored).to_vec());
                value.extend_from_slice(tail);
                let fits = match reply {
                    None => true,
                    Some(Reply::Length(length)) => *length == value.len() as u64,
                    Some(_) => false,
                };
                fits.then(|| Some(self.rewritten(met, &value)))
            }
            _ => None,
        }
    }

    /// Returns the stored value after a SET.
    fn written(
        &mut self,
        value: &[u8],
        ttl: Option<u64>,
        version: Option<u64>,
        item: &Item<'_>,
    ) -> Stored {
        let (gone_from, gone_by) = match ttl {
            None => (u64::MAX, u64::MAX),
            Some(ttl) => {
                let from = item.call.time.saturating_add(ttl).saturating_sub(self.clock.early);
                let done = item.done.map(|(event, _)| event.time);
                let by = done
                    .zip(self.clock.late)
                    .map_or(u64::MAX, |(done, late)| done.saturating_add(ttl).saturating_add(late));
                (from, by)
            }
        };
        Stored { value: self.number(value), version, gone_from, gone_by }
    }

    /// Returns the stored value after an operation that keeps the deadline: INCR or APPEND.
    fn rewritten(&mut self, met: State, value: &[u8]) -> Stored {
        let (gone_from, gone_by) =
            met.map_or((u64::MAX, u64::MAX), |stored| (stored.gone_from, stored.gone_by));
        Stored { value: self.number(value), version: None, gone_from, gone_by }
    }

    fn sum(&self, met: State, by: i64) -> Option<i64> {
        let Some(stored) = met else { return Some(by) };
        let text = std::str::from_utf8(self.value(stored)).ok()?;
        let number: i64 = text.parse().ok()?;
        // As in Redis, only the canonical decimal form counts as a number.
        (number.to_string() == text).then(|| number.checked_add(by)).flatten()
    }

    /// Returns the state after a read of this value and version, or `None` if `met` contradicts it.
    fn found(
        &self,
        met: State,
        value: Option<&[u8]>,
        version: Option<u64>,
        told: u64,
    ) -> Option<State> {
        if met.map(|stored| self.value(stored)) != value {
            return None;
        }
        match (met, version) {
            (Some(stored), Some(version)) => told_version(stored, version, told).map(Some),
            (None, Some(_)) => None,
            (_, None) => Some(met),
        }
    }

    /// Returns whether a condition may have held.
    fn holds(&self, met: State, condition: &Condition, told: u64) -> bool {
        match condition {
            Condition::None => true,
            Condition::Absent => met.is_none(),
            Condition::Present => met.is_some(),
            Condition::Version(version) => {
                met.is_some_and(|stored| told_version(stored, *version, told).is_some())
            }
            Condition::Value(value) => met.is_some_and(|stored| self.value(stored) == value),
        }
    }

    /// Returns the state after a refused write, or `None` if `met` contradicts the refusal. A
    /// version that no client has observed may always differ from the one in the condition.
    fn refused(&self, met: State, condition: &Condition, seen: Seen, told: u64) -> Option<State> {
        let left = match (met, seen) {
            (_, Seen::Untold) | (None, Seen::Absent) => met,
            (Some(stored), Seen::Version(version)) => Some(told_version(stored, version, told)?),
            (Some(_), Seen::Absent) | (None, Seen::Version(_)) => return None,
        };
        let held = match condition {
            Condition::None => true,
            Condition::Absent => left.is_none(),
            Condition::Present => left.is_some(),
            Condition::Version(version) => {
                left.is_some_and(|stored| stored.version == Some(*version))
            }
            Condition::Value(value) => left.is_some_and(|stored| self.value(stored) == value),
        };
        (!held).then_some(left)
    }
}

fn version_told_by(condition: &Condition) -> u64 {
    if let Condition::Version(version) = condition { *version } else { 0 }
}

/// Records that a client has observed this version of a value. Returns `None` if that is
/// impossible.
fn told_version(stored: Stored, version: u64, told: u64) -> Option<Stored> {
    match stored.version {
        Some(known) => (known == version).then_some(stored),
        None => (version > told).then_some(Stored { version: Some(version), ..stored }),
    }
}
