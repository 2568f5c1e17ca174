//! Shared entries: the effects of consecutive requests form one log entry, from feature level 8.
//!
//! ```text
//! requests   A: INCR x   B: INCR y   C: INCR x
//! entries    [A, B]                  [C]
//! ```
//!
//! A key's version is the index of its last write, so two requests that write one key must not
//! share an entry. The keys that a request declares predict that. Its effects decide, because a
//! script may write other keys too. Each request keeps its own markers and random seed.

use crate::keyspace::commands::scripting::CHANGE_STORE;
use crate::keyspace::engine::batch::Batch;
use crate::keyspace::engine::batch::merge::key_hash;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags;

/// An entry takes no further request once it has half as many keys or bytes, so that a request
/// rarely turns out not to fit.
const KEYS_MAX: usize = 256;
const BYTES_MAX: usize = 64 << 10;
/// A request with more commands gains little from sharing an entry.
const COMMANDS_MAX: usize = 16;

/// The last entry of a script job, while further requests may be added to it.
#[derive(Debug)]
pub struct SharedEntry {
    /// The hashes of the keys in its effects. A collision only ends the entry.
    keys: Vec<u32>,
    /// Zero if no request may be added.
    bytes: usize,
    bytes_max: usize,
}

impl SharedEntry {
    /// Returns the state at the start of a job, which has no entry yet.
    #[must_use]
    pub fn new(entry_bytes_max: usize) -> Self {
        Self { keys: Vec::new(), bytes: 0, bytes_max: BYTES_MAX.min(entry_bytes_max / 2) }
    }

    /// Starts a new entry with these effects.
    pub fn begin(&mut self, effects: &Batch) {
        self.keys.clear();
        self.close();
        self.add(effects);
    }

    /// Makes the next request begin a new entry.
    pub fn close(&mut self) {
        self.bytes = 0;
    }

    /// Ends all sharing in this job. A wrong prediction costs a replay of the job's entries.
    pub(super) fn give_up(&mut self) {
        (self.bytes, self.bytes_max) = (0, 0);
    }

    /// Returns whether the effects of a request will probably fit.
    pub(super) fn admits(&self, request: &Batch) -> bool {
        let is_open =
            (1..self.bytes_max / 2).contains(&self.bytes) && self.keys.len() < KEYS_MAX / 2;
        if !is_open || request.len() > COMMANDS_MAX || request.size() > self.bytes_max / 2 {
            return false;
        }
        let mut args = Args::default();
        for batch in request.steps().iter().map(|step| &*step.batch).chain([request]) {
            let mut commands = batch.written();
            while let Ok(Some(spec)) = commands.next(&mut args) {
                if spec.keys(args.from(0)).any(|at| self.keys.contains(&key_hash(args.at(at)))) {
                    return false;
                }
            }
        }
        true
    }

    /// Adds a request's effects if they fit, and returns whether they do.
    pub(super) fn add(&mut self, effects: &Batch) -> bool {
        let (earlier, bytes) = (self.keys.len(), std::mem::take(&mut self.bytes) + effects.size());
        let is_special =
            effects.is_empty() || effects.is_audited() || effects.prelude().cost.is_some();
        if bytes > self.bytes_max || is_special {
            return false;
        }
        let (mut commands, mut args) = (effects.written(), Args::default());
        while let Ok(Some(spec)) = commands.next(&mut args) {
            if !may_share(spec) {
                return false;
            }
            for hash in spec.keys(args.from(0)).map(|at| key_hash(args.at(at))) {
                if self.keys.len() == KEYS_MAX || self.keys[..earlier].contains(&hash) {
                    return false;
                }
                self.keys.push(hash);
            }
        }
        self.bytes = bytes;
        true
    }
}

/// Returns whether a command changes only the keys that it names. An edit of a string is excluded,
/// because an entry with many commands may be applied under a savepoint, which would copy it.
fn may_share(spec: &Spec) -> bool {
    let is_plain = !spec.flags.contains(Flags::INTERNAL) && spec.access.prefixes.is_none();
    is_plain && spec.takes_keys() && spec.cost.edit_end.is_none()
        || spec.flags.contains(Flags::PUBSUB)
        || spec.id == CHANGE_STORE
}
