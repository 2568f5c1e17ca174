//! Source data other than keys and function libraries, which is imported or reported as left out.
//!
//! raftkv's backups, archives and exports have the definitions of their search indexes, so those
//! are created and compared. Redis stores its own in a private format: a running server and the
//! commands of an AOF give only their names, and RDB data only shows that there may be some.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::rdb_file::Record;
use serde_json::Value;

use super::aof::IndexChange;
use super::cluster::{Cluster, Limits};
use super::configuration::Configuration;
use crate::output::{CodedError, Report, print_note};

/// The auxiliary field in which an export has the definition of one index.
pub(super) const INDEX_FIELD: &[u8] = b"raftkv-search-index";
/// The types of the indexes and dictionaries of RediSearch, and of the indexes of valkey-search.
const SEARCH_TYPES: [&[u8]; 3] = [b"ft_index0", b"scdtype00", b"Vk-Search"];
/// Memory limit for the list of indexes; no cluster holds that many. The indexes beyond the limit
/// share one warning.
const INDEX_BYTES_MAX: usize = 512 << 20;
const INDEX_OVERHEAD_BYTES: usize = 4096;
const OTHERS_MAX: usize = 100;
pub(super) const NO_SEARCH: &str = "a sharded deployment has no search indexes";
const EVICTED_KEYS: &str =
    "any imported cache keys that the cluster has evicted at maxmemory; --verify counts them";

/// The database and the name of an index.
pub(super) type IndexId = (u64, Vec<u8>);

/// The value of an [`INDEX_FIELD`].
struct Definition<'a> {
    db: u8,
    aliases: Vec<&'a [u8]>,
    /// The arguments of FT.CREATE. The first is the name.
    args: Vec<&'a [u8]>,
}

impl<'a> Definition<'a> {
    fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (&[db, aliases], mut rest) = bytes.split_first_chunk()?;
        let mut words = Vec::new();
        while !rest.is_empty() {
            let (length, tail) = rest.split_first_chunk()?;
            let (word, tail) = tail.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            words.push(word);
            rest = tail;
        }
        let args = (words.len() > aliases.into()).then(|| words.split_off(aliases.into()))?;
        Some(Self { db, aliases: words, args })
    }
}

pub(super) fn describe_index(db: u64, name: &[u8]) -> String {
    format!("search index {:?} in database {db}", String::from_utf8_lossy(name))
}

/// Runs FT.CREATE. An exported index without a LANGUAGE has no stemming, and must not gain it.
fn create_index(
    cluster: &mut Cluster,
    db: u64,
    args: &[&[u8]],
) -> anyhow::Result<Result<Value, String>> {
    if args.get(1).is_some_and(|word| *word != b"LANGUAGE") {
        let plain = [&[args[0], b"LANGUAGE", b"none"], &args[1..]].concat();
        return cluster.command(db, "FT.CREATE", &plain);
    }
    cluster.command(db, "FT.CREATE", args)
}

fn print_creation(name: &str, reply: Result<Value, String>) {
    print_note(match reply {
        Ok(_) => format!("created: {name}"),
        Err(error) if error.contains("already exists") => format!("kept: {name}"),
        Err(error) => format!("warning: cannot create the {name}: {error}"),
    });
}

fn unnamed_indexes(limits: Limits) -> String {
    let advice = limits.shards.map_or("create them again with FT.CREATE", |_| NO_SEARCH);
    format!("any search indexes of the source, which FT._LIST names there; {advice}")
}

#[derive(Clone, Debug, Default)]
pub(super) struct Inventory {
    /// The encoded definition of each index. It is empty if only the name is known.
    indexes: BTreeMap<IndexId, Vec<u8>>,
    index_bytes: usize,
    /// Whether the source has listed all its indexes.
    pub(super) is_listed: bool,
    has_unnamed_indexes: bool,
    /// Whether the source has refused to show its function libraries.
    pub(super) lacks_libraries: bool,
    pub(super) configuration: Configuration,
    /// Descriptions of the other data that is left out.
    others: BTreeSet<String>,
}

/// The result of comparing an [`Inventory`] with the cluster.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The indexes that an import would create, but that the cluster lacks or defines differently.
    pub(super) differences: Vec<String>,
    left_out: Vec<String>,
    /// The indexes and users that both sides have, and whose definitions are unknown.
    not_compared: Vec<String>,
}

impl Inventory {
    /// Returns the inventory of a source that does not answer.
    pub(super) fn unknown() -> Self {
        Self { has_unnamed_indexes: true, ..Self::default() }
    }

    /// Records the index or left-out data in an RDB record. Keeps a definition only if `carries`.
    pub(super) fn add_record(&mut self, record: &Record, carries: bool) {
        match record {
            Record::Aux { name, value } if name == INDEX_FIELD => match Definition::decode(value) {
                Some(Definition { db, args, .. }) => {
                    self.add_index((db.into(), args[0].to_vec()), if carries { value } else { &[] })
                }
                None => self.has_unnamed_indexes = true,
            },
            Record::Aux { name, value } if name == b"module-aux" => match &value[..] {
                // JSON documents do not need RedisJSON's auxiliary data.
                b"ReJSON-RL" => {}
                name if SEARCH_TYPES.contains(&name) => self.has_unnamed_indexes |= !self.is_listed,
                name => self.leave_out(format!(
                    "the data of module {} beside the keys",
                    name.escape_ascii()
                )),
            },
            Record::Dropped { what, .. } => self.leave_out(format!("of some keys, {what}")),
            _ => {}
        }
    }

    pub(super) fn add_index(&mut self, id: IndexId, definition: &[u8]) {
        self.index_bytes += INDEX_OVERHEAD_BYTES + id.1.len() + definition.len();
        if self.index_bytes > INDEX_BYTES_MAX {
            self.has_unnamed_indexes = true;
        } else {
            self.indexes.insert(id, definition.to_vec());
        }
    }

    pub(super) fn change_index(&mut self, IndexChange { db, name, exists }: IndexChange) {
        match exists {
            true => self.add_index((db, name), &[]),
            false => _ = self.indexes.remove(&(db, name)),
        }
    }

    pub(super) fn leave_out(&mut self, description: String) {
        if self.others.len() < OTHERS_MAX {
            self.others.insert(description);
        }
    }

    /// Adds the descriptions of left-out data from another shard's inventory.
    pub(super) fn add_others(&mut self, other: Self) {
        self.lacks_libraries |= other.lacks_libraries;
        other.others.into_iter().for_each(|description| self.leave_out(description));
    }

    /// Creates the indexes and aliases that the cluster lacks. It never changes an existing one,
    /// which clients may be using. A refusal is only reported, because the keys matter more.
    pub(super) fn create_indexes(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        if cluster.limits.shards.is_some() {
            return Ok(());
        }
        let definitions = self.indexes.values().filter_map(|bytes| Definition::decode(bytes));
        for Definition { db, aliases, args } in definitions {
            let (db, index) = (db.into(), describe_index(db.into(), args[0]));
            print_creation(&index, create_index(cluster, db, &args)?);
            for alias in aliases {
                let name = format!("alias {:?} of {index}", String::from_utf8_lossy(alias));
                print_creation(&name, cluster.command(db, "FT.ALIASADD", &[alias, args[0]])?);
            }
        }
        Ok(())
    }

    /// Compares with the cluster. `exported` is the inventory of its export, or is empty if there
    /// is no export.
    pub(super) fn compare(&self, cluster: &mut Cluster, exported: &Self) -> Findings {
        let (mut findings, mut names) = (Findings::default(), BTreeMap::new());
        for (id @ (db, name), definition) in &self.indexes {
            if cluster.limits.shards.is_some() {
                findings.left_out.push(format!("{}; {NO_SEARCH}", describe_index(*db, name)));
                continue;
            }
            let list = || DbIndex::new(*db).and_then(|_| cluster.index_names(*db));
            let ours = exported.indexes.get(id).and_then(|bytes| Definition::decode(bytes));
            let exists = ours
                .as_ref()
                .map(|_| true)
                .or_else(|| Some(names.entry(*db).or_insert_with(list).as_ref()?.contains(name)));
            let (list, problem) = match (Definition::decode(definition), ours, exists) {
                (Some(theirs), Some(ours), _) if theirs.args != ours.args => {
                    (&mut findings.differences, " has another definition")
                }
                (Some(theirs), Some(ours), _) => {
                    if theirs.aliases.iter().all(|alias| ours.aliases.contains(alias)) {
                        continue;
                    }
                    (&mut findings.differences, " lacks an alias")
                }
                (Some(_), _, Some(false)) => {
                    (&mut findings.differences, " is missing in the cluster")
                }
                (Some(_), ..) | (.., Some(true)) => (&mut findings.not_compared, ""),
                _ => (&mut findings.left_out, "; create it again with FT.CREATE"),
            };
            list.push(describe_index(*db, name) + problem);
        }
        if self.has_unnamed_indexes {
            findings.left_out.push(unnamed_indexes(cluster.limits));
        }
        let (left_out, not_compared) = self.configuration.compare(cluster);
        findings.left_out.extend(left_out);
        findings.not_compared.extend(not_compared);
        findings.left_out.extend(self.others.iter().cloned());
        findings
    }

    /// Adds to an import's report the indexes and other data that the cluster still lacks.
    pub(super) fn complete(&self, report: Report, cluster: &mut Cluster) -> Report {
        let Findings { differences, mut left_out, .. } = self.compare(cluster, &Self::default());
        if cluster.has_cache() && cluster.refresh_caches() {
            left_out.push(EVICTED_KEYS.to_owned());
        }
        Findings { left_out: [differences, left_out].concat(), ..Findings::default() }
            .add_to(report)
    }

    /// Runs before an import. Warns if the source may have indexes whose names are unknown. Fails
    /// if the source has named indexes and the cluster is sharded, unless `may_skip` is set.
    pub(super) fn check(&self, limits: Limits, may_skip: bool) -> Result<(), CodedError> {
        if self.has_unnamed_indexes {
            print_note(format_args!("warning: the import leaves out {}", unnamed_indexes(limits)));
        }
        if limits.shards.is_none() || may_skip || self.indexes.is_empty() {
            return Ok(());
        }
        for (db, name) in self.indexes.keys() {
            print_note(format_args!("unsupported: {}", describe_index(*db, name)));
        }
        let message = format!(
            "{NO_SEARCH}, and the source has {}, listed above. Nothing was imported. Drop them on \
             the source, or make a single copy with --skip-unsupported",
            self.indexes.len()
        );
        Err(CodedError { code: "unsupported".to_owned(), message })
    }
}

impl Findings {
    pub(super) fn add_to(&self, mut report: Report) -> Report {
        for (field, label, items) in [
            ("left_out", "left out:", &self.left_out),
            ("not_compared", "not compared: the definition of", &self.not_compared),
        ] {
            report.text.extend(items.iter().map(|item| format!("\n{label} {item}")));
            if !items.is_empty() {
                report.json[field] = items.clone().into();
            }
        }
        report
    }
}
