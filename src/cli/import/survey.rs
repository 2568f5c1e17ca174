//! The first pass over an import's files: it checks everything, and writes nothing.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher};

use anyhow::{bail, ensure};
use raftkv_frontends::script_syntax::parse_library;
use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::import::DbSet;
use raftkv_storage::keyspace::rdb_file::{Part, PartError, Record};
use serde_json::json;

use super::aof::{LibraryChange, Operation};
use super::cluster::{Limits, checked};
use super::input::{Damage, Input, Item};
use super::inventory::Inventory;
use crate::output::{CodedError, Report, print_note};

/// The cluster's limit for all function libraries.
const LIBRARY_BYTES_MAX: usize = 32 << 20;
/// So many unsupported keys are remembered, to list each once and to skip it.
const UNSUPPORTED_MAX: usize = 4_000_000;
/// A Redis Cluster has no more shards than slots.
const SNAPSHOTS_MAX: usize = 16384;
const KEY_BYTES_SHOWN: usize = 1024;

/// The counts, libraries and unsupported keys of the files.
#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) checksum: u64,
    /// The keys in RDB data, by type, and how many of each have expired.
    types: BTreeMap<&'static str, (u64, u64)>,
    pub(super) commands: u64,
    /// The sources of the function libraries at the end, by name.
    pub(super) libraries: BTreeMap<Vec<u8>, Vec<u8>>,
    library_bytes: usize,
    pub(super) swapped: DbSet,
    /// For each snapshot, the database that is selected where its replication stream begins.
    pub(super) stream_dbs: Vec<u64>,
    /// The replication ID of the server that wrote the RDB data, if it had replicas or was one.
    pub(super) replication_id: Option<String>,
    unsupported: HashSet<u128>,
    has_unsupported_commands: bool,
    pub(super) inventory: Inventory,
}

pub(super) fn describe(db: impl Display, key: &[u8]) -> String {
    let shown = &key[..key.len().min(KEY_BYTES_SHOWN)];
    let more = if shown.len() < key.len() { "..." } else { "" };
    match str::from_utf8(shown) {
        Ok(text) => format!("key {text:?}{more} in database {db}"),
        Err(_) => format!("key \"{}\"{more} in database {db}", shown.escape_ascii()),
    }
}

/// Returns a hash that is the same in every run of one build.
pub(super) fn hash_of(value: impl Hash) -> u128 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    let high = hasher.finish();
    value.hash(&mut hasher);
    u128::from(high) << 64 | u128::from(hasher.finish())
}

pub(super) fn name_of(source: &[u8]) -> anyhow::Result<Vec<u8>> {
    parse_library(source).map(|(name, _)| name).or_else(|error| checked(error).map(|_| Vec::new()))
}

impl Survey {
    /// Reads all of the input, and lists on standard error what the cluster cannot hold.
    pub(super) fn take(input: &Input, limits: Limits, may_skip: bool) -> anyhow::Result<Self> {
        let mut survey = Self { inventory: input.inventory.clone(), ..Self::default() };
        survey.checksum = input.read("checking", limits, |item| match item {
            Item::Record(record) => {
                survey.inventory.add_record(&record, input.patterns.chooses_indexes());
                survey.add_record(record, limits)
            }
            Item::Unit(unit) => {
                unit.index_changes.into_iter().for_each(|it| survey.inventory.change_index(it));
                unit.operations.into_iter().try_for_each(|it| survey.add(it))
            }
        })?;
        survey.inventory.check(limits, may_skip || !input.patterns.is_empty())?;
        if !input.patterns.is_empty() && survey.keys() == 0 && survey.unsupported.is_empty() {
            print_note(format_args!("warning: no key of {} is chosen", input.name));
        }
        let has_commands = survey.commands > 0 || survey.has_unsupported_commands;
        if survey.unsupported.is_empty() || may_skip && !has_commands {
            return Ok(survey);
        }
        let advice = match has_commands {
            true => "Remove them on the source and run BGREWRITEAOF, or import an RDB file",
            false => "Remove them on the source, or add --skip-unsupported",
        };
        let (count, name) = (survey.unsupported.len(), &input.name);
        let message = format!(
            "{name} has keys that the cluster cannot hold: {count}, listed above. Nothing was \
             imported. {advice}"
        );
        Err(CodedError { code: "unsupported".to_owned(), message }.into())
    }

    fn add_record(&mut self, record: Record, limits: Limits) -> anyhow::Result<()> {
        match record {
            Record::Part(part) => self.add_part(&part, limits)?,
            Record::Library(source) => self.change_library(LibraryChange::Load(source))?,
            Record::Unsupported { db, key, mut reason } => {
                // JSON.GET reads a document whatever its encoding.
                if reason.starts_with("ReJSON-RL in encoding version") {
                    reason += "; --read-commands can import it from a running server";
                }
                self.refuse(db, &key, reason)?
            }
            Record::Dropped { db, key, what } => {
                print_note(format_args!(
                    "warning: {} is imported without {what}",
                    describe(db, &key)
                ));
            }
            Record::Aux { name, value } if name == b"repl-stream-db" => {
                self.stream_dbs.push(String::from_utf8_lossy(&value).parse().unwrap_or(0));
                self.stream_dbs.truncate(SNAPSHOTS_MAX);
            }
            Record::Aux { name, value } if name == b"repl-id" => {
                let is_id = value.len() == 40 && value.iter().all(u8::is_ascii_hexdigit);
                self.replication_id = String::from_utf8(value).ok().filter(|_| is_id);
            }
            _ => {}
        }
        Ok(())
    }

    fn add_part(&mut self, part: &Part, limits: Limits) -> anyhow::Result<()> {
        match part.check(&limits.rdb()) {
            Ok(()) => {}
            Err(error @ PartError::Damaged(_)) => {
                bail!(Damage(format!("{}: {error}", describe(part.db, &part.key))));
            }
            Err(error) => self.refuse(part.db.get().into(), &part.key, error)?,
        }
        if part.is_last && !self.is_unsupported(part) {
            let (keys, expired) = self.types.entry(part.type_name).or_default();
            *keys += 1;
            *expired += u64::from(part.deadline_ms.is_some_and(|it| it <= limits.time_ms));
        }
        Ok(())
    }

    fn add(&mut self, operation: Operation) -> anyhow::Result<()> {
        match operation {
            Operation::Write { spec, args, .. } => {
                self.commands += 1;
                if spec.name == "swapdb" {
                    let dbs = args.iter().filter_map(|number| DbIndex::parse(number).ok());
                    dbs.for_each(|db| self.swapped.insert(db));
                }
                Ok(())
            }
            Operation::Library(change) => self.change_library(change),
            Operation::SearchIndex => Ok(()),
            Operation::Unsupported { db, key, reason } => {
                self.has_unsupported_commands = true;
                self.refuse(db, &key, reason)
            }
        }
    }

    fn change_library(&mut self, change: LibraryChange) -> anyhow::Result<()> {
        let removed = match change {
            LibraryChange::Load(source) => {
                let name = name_of(&source).map_err(|it| Damage(format!("a library: {it}")))?;
                self.library_bytes += source.len();
                self.libraries.insert(name, source).map_or(0, |source| source.len())
            }
            LibraryChange::Delete(name) => self.libraries.remove(&name).map_or(0, |it| it.len()),
            LibraryChange::Flush => {
                std::mem::take(&mut self.libraries).values().map(Vec::len).sum()
            }
        };
        self.library_bytes -= removed;
        ensure!(self.library_bytes <= LIBRARY_BYTES_MAX, "the function libraries exceed 32 MiB");
        Ok(())
    }

    fn refuse(&mut self, db: u64, key: &[u8], reason: impl Display) -> anyhow::Result<()> {
        if self.unsupported.insert(hash_of((db, key))) {
            print_note(format_args!("unsupported: {}: {reason}", describe(db, key)));
        }
        ensure!(self.unsupported.len() < UNSUPPORTED_MAX, "{UNSUPPORTED_MAX} keys are unsupported");
        Ok(())
    }

    pub(super) fn is_unsupported(&self, part: &Part) -> bool {
        !self.unsupported.is_empty()
            && self.unsupported.contains(&hash_of((u64::from(part.db.get()), &part.key[..])))
    }

    /// Returns the number of keys in RDB data, including expired ones.
    pub(super) fn keys(&self) -> u64 {
        self.types.values().map(|(keys, _)| keys).sum()
    }

    pub(super) fn unsupported_keys(&self) -> usize {
        self.unsupported.len()
    }

    pub(super) fn report(&self, input: &Input) -> Report {
        // A later command may extend a deadline, so an AOF's keys are all imported.
        let skipped = |expired: u64| if self.commands > 0 { 0 } else { expired };
        let types =
            self.types.iter().map(|(name, (keys, expired))| (*name, keys - skipped(*expired)));
        let types: BTreeMap<_, _> = types.filter(|(_, keys)| *keys > 0).collect();
        let (keys, libraries) = (types.values().sum::<u64>(), self.libraries.len());
        let (expired, unsupported) = (self.keys() - keys, self.unsupported.len());
        let by_type: Vec<_> = types.iter().map(|(name, keys)| format!("{name}: {keys}")).collect();
        let mut counts = Vec::new();
        match keys {
            0 if self.commands > 0 => {}
            0 => counts.push("0 keys".to_owned()),
            _ => counts.push(format!("{keys} keys ({})", by_type.join(", "))),
        }
        counts.extend((self.commands > 0).then(|| format!("{} commands", self.commands)));
        counts.extend((libraries > 0).then(|| format!("{libraries} function libraries")));
        let mut text = format!("imported {} from {}", counts.join(", "), input.name);
        text.extend((expired > 0).then(|| format!("; {expired} keys had expired")));
        text.extend((unsupported > 0).then(|| format!("; skipped {unsupported} unsupported keys")));
        let json = json!({
            "keys": keys, "types": types, "commands": self.commands, "libraries": libraries,
            "expired": expired, "unsupported": unsupported, "bytes": input.bytes(),
        });
        Report { text, json }
    }
}
