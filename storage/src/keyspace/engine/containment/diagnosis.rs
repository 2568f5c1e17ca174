//! Diagnosis: finds the commands that make an entry panic, by applying parts of it to copies.
//!
//! A binary search replaces ever fewer commands by errors, so applying an entry needs no record of
//! the running command. The result is only a proposal: a [`Skip`] states it for all replicas.

use std::ops::Range;

use bytes::Bytes;

use super::listing::{self, Listed, Role};
use super::skip::Skip;
use crate::keyspace::commands::internal::users::DENY_WRITE;
use crate::keyspace::engine::blame::{NO_COMMAND, report};
use crate::keyspace::engine::entry::decode;
use crate::keyspace::engine::keyspace::Keyspace;
use crate::keyspace::primitives::hash;
use crate::keyspace::primitives::panics::{self, NOT_EXECUTED, Panic};
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::memory::Growth;
use crate::types::Index;

/// In an entry of up to this many commands, each one that panics is found. A merged batch, whose
/// commands belong to different clients, is no longer.
const SHORT_ENTRY_COMMANDS: usize = 128;
/// In a longer entry, the commands after this many that panic are skipped without a search.
const SEARCHES_MAX: usize = 8;

/// A command of an entry, without its arguments.
#[derive(Clone, Copy, Debug)]
pub struct Fingerprint {
    /// Its spec.
    pub spec: &'static Spec,
    /// A hash of its name and all its arguments.
    pub call: u64,
    /// A hash of its name, its subcommand and its keys. Without keys, it equals `call`.
    pub key: u64,
}

impl Fingerprint {
    fn of(listed: &Listed, payload: &[u8]) -> Self {
        let (spec, args) = (listed.spec, listed.args(payload));
        let mix = |sum: u64, arg: &&[u8]| sum.rotate_left(7) ^ hash::position(arg);
        // Nodes of different releases compare these hashes.
        let call = args.from(0).iter().fold(!mix(u64::from(spec.id), &args.at(0)), mix);
        // The search for the keys may be the code that panics.
        let keys = panics::catch(|| keys_of(spec, args.from(0))).unwrap_or_default();
        let subcommand = spec.subcommand(args.at(0)).map(|it| it.name.as_bytes());
        let key = subcommand.iter().chain(&keys).fold(u64::from(spec.id), mix);
        Self { spec, call, key: if keys.is_empty() { call } else { key } }
    }
}

fn keys_of<'a>(spec: &Spec, args: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let mut keys = Vec::new();
    if spec.accepts(args.len()) {
        spec.visit_accessed_keys(args, |position, _| keys.extend(args.get(position).copied()));
    }
    keys
}

/// The cause of an entry's panic.
#[derive(Debug, Default)]
pub struct Diagnosis {
    /// The commands that panic.
    pub culprits: Vec<Fingerprint>,
    /// The skip with which the entry can be applied. `None` if it panics without any command.
    pub skip: Option<Skip>,
}

impl Diagnosis {
    /// Returns the diagnosis of an entry whose commands have not been examined yet. Its skip names
    /// no command, so it only ends a [hold](Skip::hold).
    #[must_use]
    pub fn unexamined(entry: Index) -> Self {
        let skip = Skip { entry, is_transaction: false, commands: Vec::new() };
        Self { culprits: Vec::new(), skip: Some(skip) }
    }

    /// Returns the diagnosis of an entry that was not run, because `is_culprit` knows some of its
    /// commands to panic. `None` if there are none. See [`Keyspace::diagnose`] for
    /// `is_transaction`.
    pub fn of_known(
        (index, payload): (Index, &[u8]),
        is_transaction: Option<bool>,
        is_culprit: impl Fn(&Fingerprint) -> bool,
    ) -> Option<Self> {
        let mut search = Search::new(index, payload, is_transaction);
        for position in search.candidates() {
            if is_culprit(&Fingerprint::of(&search.listed[position], payload)) {
                search.blame(position);
            }
        }
        (!search.culprits.is_empty()).then(|| search.finish())
    }

    /// Returns the name of the first command that panics.
    #[must_use]
    pub fn command(&self) -> &'static str {
        self.culprits.first().map_or(NO_COMMAND, |it| it.spec.name)
    }
}

impl Keyspace {
    /// Finds and reports the cause of `panic`, which the entry at `index` has raised on this state.
    /// This changes nothing, and applies the entry several times. Returns `None` if the panic does
    /// not recur.
    ///
    /// A transaction that adds no data has no marker in the log. Only its proposer knows
    /// `is_transaction`; without that, such an entry is skipped whole.
    pub fn diagnose(
        &mut self,
        (index, payload): (Index, &Bytes),
        wants_replies: bool,
        is_transaction: Option<bool>,
        mut panic: Panic,
    ) -> Option<Diagnosis> {
        let mut search = Search::new(index, payload, is_transaction);
        let mut run = |search: &Search<'_>, without: &[usize]| {
            let (mut copy, payload) = (self.offload(), search.payload_without(without));
            panics::catch(|| drop(copy.run(index, &payload, wants_replies, None)))
        };
        if run(&search, &search.candidates()).is_err() {
            panic.report(NO_COMMAND);
            return Some(Diagnosis::default());
        }
        while let candidates @ [_, ..] = &search.candidates()[..] {
            // The culprit is the first command that makes the commands up to it panic.
            let ends = Vec::from_iter(1..candidates.len());
            let at = ends.partition_point(|end| run(&search, &candidates[*end..]).is_ok());
            // The search also ends at a command if none of its runs has panicked.
            if run(&search, &candidates[at + 1..]).is_ok() {
                break;
            }
            search.blame(candidates[at]);
            panic.report(search.listed[candidates[at]].spec.name);
            if search.listed.len() > SHORT_ENTRY_COMMANDS && search.culprits.len() >= SEARCHES_MAX {
                candidates[at..].iter().for_each(|position| search.is_skipped[*position] = true);
            }
            match run(&search, &[]) {
                Ok(()) => return Some(search.finish()),
                Err(next) => panic = next,
            }
        }
        report(&panic, &mut decode(payload).into_iter().map(|(_, commands)| commands));
        (!search.culprits.is_empty()).then(|| search.finish())
    }
}

/// The commands of an entry, and those that are skipped so far.
struct Search<'a> {
    index: Index,
    payload: &'a [u8],
    listed: Vec<Listed>,
    is_transaction: bool,
    is_skipped: Vec<bool>,
    culprits: Vec<Fingerprint>,
}

impl<'a> Search<'a> {
    fn new(index: Index, payload: &'a [u8], is_transaction: Option<bool>) -> Self {
        let listed = listing::list(payload);
        let adds_data = |it: &Listed| {
            let args = it.args(payload);
            it.role == Role::Own
                && panics::catch(|| it.spec.growth(args.from(0)) != Growth::None) == Ok(true)
        };
        let own = listed.iter().filter(|it| it.role == Role::Own).count();
        let is_transaction = listing::has_effects(payload)
            || listed.iter().any(|it| it.role == Role::Marker { is_transaction: true })
            || is_transaction.unwrap_or_else(|| own > 1 && !listed.iter().any(adds_data));
        let is_skipped = vec![false; listed.len()];
        Self { index, payload, listed, is_transaction, is_skipped, culprits: Vec::new() }
    }

    /// Returns the positions of the commands that may be to blame. Blocked calls come last, because
    /// they run after the commands that give them data.
    fn candidates(&self) -> Vec<usize> {
        let with_role = |role| {
            let is_candidate = move |at: &usize| {
                let listed = &self.listed[*at];
                listed.role == role && listed.spec.id != DENY_WRITE && !self.is_skipped[*at]
            };
            (0..self.listed.len()).filter(is_candidate)
        };
        with_role(Role::Own).chain(with_role(Role::Blocked)).collect()
    }

    fn blame(&mut self, position: usize) {
        let culprit = &self.listed[position];
        self.culprits.push(Fingerprint::of(culprit, self.payload));
        self.is_skipped[position] = true;
        if self.is_transaction && culprit.role == Role::Own {
            let commands = self.listed.iter().zip(&mut self.is_skipped);
            commands.for_each(|(listed, is_skipped)| *is_skipped |= listed.role == Role::Own);
        }
    }

    /// Returns the payload without the skipped commands, and without those at `positions`.
    fn payload_without(&self, positions: &[usize]) -> Bytes {
        let mut is_skipped = self.is_skipped.clone();
        positions.iter().for_each(|position| is_skipped[*position] = true);
        listing::replace(self.payload, &self.listed, |at, _| is_skipped[at].then_some(NOT_EXECUTED))
    }

    fn finish(self) -> Diagnosis {
        /// Keeps a skip entry small. Beyond it, the commands between two culprits are skipped too.
        const RANGES_MAX: usize = 1024;
        let mut commands: Vec<Range<u32>> = Vec::new();
        for (position, _) in (0..).zip(&self.is_skipped).filter(|(_, is_skipped)| **is_skipped) {
            let is_full = commands.len() == RANGES_MAX;
            match commands.last_mut().filter(|last| last.end == position || is_full) {
                Some(last) => last.end = position + 1,
                None => commands.push(position..position + 1),
            }
        }
        let skip = Skip { entry: self.index, is_transaction: self.is_transaction, commands };
        Diagnosis { culprits: self.culprits, skip: Some(skip) }
    }
}
