//! `raftkv import --verify`: compares RDB data with an export of the cluster, key by key.
//!
//! Each key's fingerprint goes to one of many temporary files, chosen by its name. Only one of
//! those is in memory at a time.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};

use anyhow::{Context, bail};
use raftkv_storage::keyspace::rdb_file::Record;
use raftkv_storage::keyspace::{DbIndex, import};
use serde_json::json;

use super::cluster::{Cluster, KEY_OVERHEAD_BYTES};
use super::input::{Input, Item, NoTemporarySpace, RELATIVE_TTLS, temporary_file};
use super::inventory::{Findings, Inventory};
use super::survey::{describe, hash_of, name_of};
use crate::output::{CodedError, Report, print_note};

const PARTITIONS: usize = 128;
const DIFFERENCES_SHOWN: usize = 100;
const LISTED_BYTES_MAX: usize = 128 << 20;
/// The size of a request that asks for the origin of keys.
const SURPLUS_BYTES: usize = 256 << 10;
pub(super) const ONLY_IN_CLUSTER: &str = "is only in the cluster";
/// A key that expires this soon is not compared, in case the two clocks differ.
const CLOCK_MARGIN_MS: u64 = 1000;
/// Stands for the database of function libraries.
pub(super) const LIBRARIES: u64 = u64::MAX;

/// The fingerprint and deadline of a key on one side.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Summary {
    fingerprint: u128,
    /// Zero for none.
    deadline_ms: u64,
}

/// Stands for a key that the cluster cannot hold.
const UNSUPPORTED: Summary = Summary { fingerprint: 0, deadline_ms: u64::MAX };
/// Stands for a library that is not the same in all shards.
const UNEVEN: Summary = Summary { fingerprint: 1, deadline_ms: u64::MAX };

type Keys = BTreeMap<(u64, Vec<u8>), [Option<Summary>; 2]>;

struct Partitions(Vec<BufWriter<File>>);

impl Partitions {
    /// Adds a part of a key. A first part replaces earlier ones, because SCAN can return a key
    /// twice, and each shard has the same libraries.
    fn add(
        &mut self,
        (side, is_first): (u8, bool),
        db: u64,
        key: &[u8],
        summary: Summary,
    ) -> anyhow::Result<()> {
        let numbers = [db, summary.deadline_ms, key.len() as u64].map(u64::to_le_bytes);
        let fields = [
            &[side, is_first.into()],
            numbers.as_flattened(),
            &summary.fingerprint.to_le_bytes(),
            key,
        ];
        let file = &mut self.0[crc32fast::hash(key) as usize % PARTITIONS];
        fields.iter().try_for_each(|field| file.write_all(field)).context(NoTemporarySpace)
    }

    /// Adds the unexpired keys of the source or the cluster. Returns whether their expiry times are
    /// only approximate, and the inventory of the data other than keys.
    fn add_all(
        &mut self,
        side: u8,
        input: &Input,
        cluster: &Cluster,
        now: u64,
    ) -> anyhow::Result<(bool, Inventory)> {
        let mut inventory = input.inventory.clone();
        let (mut has_relative_ttls, mut is_first) = (false, true);
        input.read(&format!("comparing {}", input.name), cluster.limits, |item| {
            let Item::Record(record) = item else {
                bail!("--verify cannot read an AOF; compare with a server that has loaded it")
            };
            inventory.add_record(&record, input.patterns.chooses_indexes());
            let other = |content: &[u8]| Summary { fingerprint: hash_of(content), deadline_ms: 0 };
            match record {
                Record::Part(part) if part.deadline_ms.is_none_or(|deadline| deadline > now) => {
                    is_first |= part.is_first;
                    let Some(fingerprint) = part.fingerprint(now) else { return Ok(()) };
                    let summary =
                        Summary { fingerprint, deadline_ms: part.deadline_ms.unwrap_or(0) };
                    let starts_key = std::mem::take(&mut is_first);
                    self.add((side, starts_key), part.db.get().into(), &part.key, summary)
                }
                Record::Library(source) => {
                    self.add((side, true), LIBRARIES, &name_of(&source)?, other(&source))
                }
                Record::Unsupported { db, key, .. } => {
                    self.add((side, true), db, &key, UNSUPPORTED)
                }
                Record::Aux { name, value } => {
                    let is_before_7 = matches!(value[..], [b'2'..=b'6', b'.', ..]);
                    has_relative_ttls |=
                        name == RELATIVE_TTLS || name == b"redis-ver" && is_before_7;
                    Ok(())
                }
                _ => Ok(()),
            }
        })?;
        Ok((has_relative_ttls, inventory))
    }
}

/// Reads a partition, and sums the fingerprints of each key's parts.
fn read_partition(file: BufWriter<File>) -> io::Result<Keys> {
    fn array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        input.read_exact(&mut bytes).map(|()| bytes)
    }
    let (mut input, mut keys) = (BufReader::new(file.into_inner()?), Keys::new());
    input.rewind()?;
    while !input.fill_buf()?.is_empty() {
        let [side, is_first] = array(&mut input)?;
        let mut number = || array(&mut input).map(u64::from_le_bytes);
        let (db, deadline_ms, length) = (number()?, number()?, number()?);
        let fingerprint = u128::from_le_bytes(array(&mut input)?);
        let mut key = vec![0; length as usize];
        input.read_exact(&mut key)?;
        let summary = keys.entry((db, key)).or_default()[usize::from(side)].get_or_insert_default();
        let earlier = if is_first == 0 { summary.fingerprint } else { 0 };
        *summary = Summary { fingerprint: earlier.wrapping_add(fingerprint), deadline_ms };
    }
    Ok(keys)
}

fn difference(sides: [Option<Summary>; 2], has_relative_ttls: bool) -> Option<&'static str> {
    match sides {
        [Some(_), None] => Some("is missing in the cluster"),
        [None, _] => Some(ONLY_IN_CLUSTER),
        [_, Some(UNEVEN)] => Some("is missing or different in some shards"),
        [Some(theirs), Some(ours)] if theirs.fingerprint != ours.fingerprint => {
            Some("has another value")
        }
        [Some(theirs), Some(ours)] => {
            let deadlines = [theirs.deadline_ms, ours.deadline_ms];
            let [theirs, ours] = deadlines.map(|it| if has_relative_ttls { it.min(1) } else { it });
            (theirs != ours).then_some("has another TTL")
        }
    }
}

/// Which keys and libraries may be only in the cluster, or only in the source.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tolerance {
    /// The keys in the cluster that this import has not written.
    pub(super) others_than: Option<u64>,
    pub(super) other_libraries: bool,
    /// The source's keys that the cluster cannot hold.
    pub(super) unsupported: bool,
}

pub(super) struct Difference {
    /// [`LIBRARIES`] for a function library.
    pub(super) db: u64,
    pub(super) key: Vec<u8>,
    pub(super) problem: &'static str,
}

#[derive(Default)]
pub(super) struct Comparison {
    source: String,
    pub(super) keys: u64,
    libraries: u64,
    /// The tolerated keys that are only in the cluster.
    pub(super) others: u64,
    /// Whether those may be from an earlier copy of the source.
    pub(super) has_stale_keys: bool,
    /// The missing keys that the cluster may have evicted. They are not differences.
    evicted: u64,
    pub(super) count: u64,
    /// How many of the differences are [`ONLY_IN_CLUSTER`].
    pub(super) surplus: u64,
    /// The first differences.
    pub(super) listed: Vec<Difference>,
    listed_bytes: usize,
    findings: Findings,
}

/// Compares the source's data with that of the cluster.
pub(super) fn compare(
    source: &Input,
    cluster: &mut Cluster,
    tolerance: Tolerance,
) -> anyhow::Result<Comparison> {
    let (name, exports) = ("the cluster".to_owned(), cluster.export(temporary_file)?);
    let exports = exports.into_iter().map(|file| Input::of_file(name.clone(), file));
    let exports = exports.collect::<anyhow::Result<_>>()?;
    let export = Input::join(name, exports, Inventory::default()).matching(&source.patterns);
    cluster.refresh_caches();
    let now = cluster.time_ms() + CLOCK_MARGIN_MS;
    let files = (0..PARTITIONS).map(|_| temporary_file().map(BufWriter::new));
    let mut partitions = Partitions(files.collect::<anyhow::Result<_>>()?);
    let (has_relative_ttls, mut inventory) = partitions.add_all(0, source, cluster, now)?;
    let (_, exported) = partitions.add_all(1, &export, cluster, now)?;
    if cluster.limits.shards.is_some() && source.patterns.is_empty() {
        for (library, _) in cluster.libraries()?.iter().filter(|(_, is_everywhere)| !is_everywhere)
        {
            partitions.add((1, true), LIBRARIES, &name_of(library)?, UNEVEN)?;
        }
    }
    let mut comparison = Comparison { source: source.name.clone(), ..Comparison::default() };
    // Collect the keys that are only in the cluster, to ask for their origin in few requests.
    let (mut surplus, mut surplus_bytes) = (Vec::new(), 0);
    for file in partitions.0 {
        for ((db, key), sides) in read_partition(file).context(NoTemporarySpace)? {
            match (sides, DbIndex::new(db)) {
                // Approximate deadlines can fall on different sides of `now`.
                ([Some(only), None] | [None, Some(only)], _)
                    if has_relative_ttls
                        && (1..now + CLOCK_MARGIN_MS).contains(&only.deadline_ms) => {}
                ([Some(UNSUPPORTED), _], _) if tolerance.unsupported => {
                    inventory.leave_out("the keys that the cluster cannot hold".to_owned())
                }
                ([Some(theirs), None], Some(_))
                    if theirs != UNSUPPORTED && cluster.may_have_evicted(db, &key) =>
                {
                    comparison.evicted += 1;
                }
                ([None, _], Some(db)) => {
                    surplus_bytes += KEY_OVERHEAD_BYTES + key.len();
                    surplus.push((db, key));
                    if surplus_bytes > SURPLUS_BYTES {
                        surplus_bytes = 0;
                        comparison.add_surplus(std::mem::take(&mut surplus), cluster, tolerance)?;
                    }
                }
                ([None, _], None) if tolerance.other_libraries || inventory.lacks_libraries => {}
                _ => comparison.add(db, key, difference(sides, has_relative_ttls)),
            }
        }
    }
    comparison.add_surplus(surplus, cluster, tolerance)?;
    comparison.findings = inventory.compare(cluster, &exported);
    Ok(comparison)
}

/// Returns for each key whether the import may have written it. Without an import, all count.
fn are_imported(
    keys: &[(DbIndex, Vec<u8>)],
    cluster: &mut Cluster,
    import: Option<u64>,
) -> anyhow::Result<Vec<bool>> {
    let Some(id) = import.filter(|_| !keys.is_empty()) else { return Ok(vec![true; keys.len()]) };
    cluster.look_up(keys, |(_, key)| key, |keys| import::owned(id, keys))
}

impl Comparison {
    fn add(&mut self, db: u64, key: Vec<u8>, problem: Option<&'static str>) {
        *(if db == LIBRARIES { &mut self.libraries } else { &mut self.keys }) += 1;
        let Some(problem) = problem else { return };
        self.count += 1;
        self.surplus += u64::from(problem == ONLY_IN_CLUSTER);
        if self.listed_bytes < LISTED_BYTES_MAX {
            self.listed_bytes += key.len() + 2 * size_of::<Difference>();
            self.listed.push(Difference { db, key, problem });
        }
    }

    /// Adds keys that are only in the cluster. Those that the import may have written differ.
    fn add_surplus(
        &mut self,
        keys: Vec<(DbIndex, Vec<u8>)>,
        cluster: &mut Cluster,
        tolerance: Tolerance,
    ) -> anyhow::Result<()> {
        let imported = are_imported(&keys, cluster, tolerance.others_than)?;
        for ((db, key), is_imported) in keys.into_iter().zip(imported) {
            match is_imported {
                true => self.add(db.get().into(), key, Some(ONLY_IN_CLUSTER)),
                false => self.others += 1,
            }
        }
        Ok(())
    }

    /// Lists the differences on standard error. The error for any is a [`CodedError`].
    pub(super) fn report(&self) -> anyhow::Result<Report> {
        let Self { source, keys, libraries, others, count, findings, .. } = self;
        for Difference { db, key, problem } in self.listed.iter().take(DIFFERENCES_SHOWN) {
            let name = match *db {
                LIBRARIES => format!("function library \"{}\"", key.escape_ascii()),
                _ => describe(db, key),
            };
            print_note(format_args!("differs: {name} {problem}"));
        }
        findings.differences.iter().for_each(|it| print_note(format_args!("differs: {it}")));
        if *count > 0 {
            let message = format!(
                "{source} and the cluster differ in {count} of {} keys and libraries. A comparison \
                 needs the writers of both sides to be stopped, and the source to be imported",
                keys + libraries
            );
            bail!(CodedError { code: "different".to_owned(), message });
        }
        if let Some(first) = findings.differences.first() {
            let message = format!(
                "{source} and the cluster have equal keys, but the {first}. An import creates \
                 missing indexes and aliases; to replace an index, run FT.DROPINDEX first"
            );
            bail!(CodedError { code: "different".to_owned(), message });
        }
        if self.has_stale_keys {
            let text = format!(
                "compared: the cluster has the {keys} keys of {source}, and {others} further keys \
                 that may be from an earlier copy"
            );
            let json = json!({ "equal": false, "keys": keys });
            return Ok(self.complete(Report { text, json }));
        }
        let mut text = format!(
            "verified: {keys} keys and {libraries} function libraries are equal in {source} and \
             the cluster"
        );
        text.extend((*others > 0).then(|| format!(", which also has {others} keys of its own")));
        let json = json!({ "equal": true, "keys": keys, "libraries": libraries });
        Ok(self.complete(Report { text, json }))
    }

    /// Adds the data that was left out or not compared.
    fn complete(&self, mut report: Report) -> Report {
        if let evicted @ 1.. = self.evicted {
            report.text += &format!(
                "\nnot compared: {evicted} cache keys that the cluster lacks, and may have evicted"
            );
            report.json["evicted"] = evicted.into();
        }
        self.findings.add_to(report)
    }
}
