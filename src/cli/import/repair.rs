//! Corrects a copy that was made with SCAN, by reading single keys again.
//!
//! Such a copy is not from one moment. It is complete only once a further scan finds no difference.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::import::StepKind;
use raftkv_storage::keyspace::rdb_file::Record;

use super::copy::{Extras, LOST_DATA};
use super::identity;
use super::input::{Input, Item};
use super::source::{Keys, Layout, Source};
use super::steps::Steps;
use super::survey::Survey;
use super::verify::{self, Comparison, Difference, LIBRARIES, ONLY_IN_CLUSTER, Tolerance};
use crate::output::{Report, print_note};

/// How many comparisons in a row may find differences in a source that should not be changing.
pub(super) const PASSES_MAX: usize = 4;

pub(super) const GUARANTEE: &str = "note: a scan gives no snapshot of one moment. Until a \
    comparison finds no difference, the cluster can lack writes and show parts of transactions";

/// The context of an error on the source's side.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the source")]
pub(super) struct Unreadable;

pub(super) struct Repairer<'a> {
    pub(super) source: &'a Source,
    pub(super) steps: &'a mut Steps,
    pub(super) extras: Extras,
    pub(super) skips_unsupported: bool,
}

impl Repairer<'_> {
    /// Compares and repairs until both sides are equal.
    pub(super) fn settle(&mut self) -> anyhow::Result<Report> {
        print_note(GUARANTEE);
        let mut comparison = self.pass()?;
        for _ in 1..PASSES_MAX {
            if comparison.count > 0 {
                comparison = self.pass()?;
            }
        }
        comparison
            .report()
            .context("the keys are copied, but the source keeps changing; use --follow")
    }

    /// Scans the source, compares it with the cluster, and copies the keys that differ again.
    pub(super) fn pass(&mut self) -> anyhow::Result<Comparison> {
        let layout = self.source.locate().context(Unreadable)?;
        let loaded = self.steps.with_libraries(|it, cluster| it.of_clients(cluster))?;
        self.extras.has_other_libraries |= !loaded.is_empty();
        let tolerance = Tolerance {
            others_than: Some(self.steps.id),
            other_libraries: self.extras.has_other_libraries,
            unsupported: self.skips_unsupported,
        };
        let (mut comparison, snapshot) = self.source.with_fallback(|| {
            let snapshot = self.source.snapshot(&layout).context(Unreadable)?;
            Ok((verify::compare(&snapshot.input, &mut self.steps.cluster, tolerance)?, snapshot))
        })?;
        let is_same = snapshot.ids.iter().all(String::is_empty)
            || identity::continues(&self.steps.history, &layout.replication_ids());
        ensure!(is_same || comparison.surplus * 2 <= comparison.keys, LOST_DATA);
        self.steps.history = identity::history(&snapshot.ids);
        self.extras.has_stale_keys &= comparison.others > 0;
        self.spare_keys_of_clients(&mut comparison)?;
        comparison.has_stale_keys = self.extras.has_stale_keys;
        if comparison.count > 0 {
            print_note(format_args!("{} keys differ; copying them again", comparison.count));
        }
        let (libraries, keys): (Vec<_>, Vec<_>) =
            comparison.listed.iter().partition(|it| it.db == LIBRARIES);
        if !libraries.is_empty() {
            self.repair_libraries(&snapshot.input, &libraries)?;
        }
        self.refresh(&layout, &keys.iter().map(|it| (it.db, it.key.clone())).collect())?;
        Ok(comparison)
    }

    /// In a shared database, a key that the source lacks may be that of a client.
    fn spare_keys_of_clients(&mut self, comparison: &mut Comparison) -> anyhow::Result<()> {
        let shared = self.steps.state()?.record.map(|record| record.shared_dbs).unwrap_or_default();
        let listed = comparison.listed.len();
        comparison.listed.retain(|it| {
            it.problem != ONLY_IN_CLUSTER
                || !DbIndex::new(it.db).is_some_and(|db| shared.contains(db))
        });
        let spared = (listed - comparison.listed.len()) as u64;
        (comparison.count, comparison.keys) = (comparison.count - spared, comparison.keys - spared);
        comparison.others += spared;
        self.extras.has_stale_keys |= spared > 0;
        Ok(())
    }

    fn repair_libraries(
        &mut self,
        input: &Input,
        differences: &[&Difference],
    ) -> anyhow::Result<()> {
        let limits = self.steps.cluster.limits;
        let libraries = Survey::take(input, limits, self.skips_unsupported)?.libraries;
        for Difference { key: name, .. } in differences {
            let code = libraries.get(name).map(Vec::as_slice);
            self.steps.with_libraries(|it, cluster| it.set(cluster, name, code))?;
        }
        Ok(())
    }

    /// Gives these keys the values that they now have on the source, or deletes them.
    pub(super) fn refresh(&mut self, layout: &Layout, keys: &Keys) -> anyhow::Result<()> {
        let source = self.source;
        source.with_fallback(|| self.try_refresh(layout, keys))
    }

    fn try_refresh(&mut self, layout: &Layout, keys: &Keys) -> anyhow::Result<()> {
        for shard in &layout.shards {
            let mut by_db = BTreeMap::<u64, Vec<&[u8]>>::new();
            for (db, key) in keys.iter().filter(|(_, key)| shard.has_key(key)) {
                by_db.entry(*db).or_default().push(key);
            }
            if by_db.is_empty() {
                continue;
            }
            let (mut dump, mut missing) =
                (self.source.dump(&shard.address).context(Unreadable)?, Vec::new());
            for (db, keys) in by_db {
                let keys = dump.add(db, &keys).context(Unreadable)?;
                missing.extend(DbIndex::new(db).map(|db| (db, keys)));
            }
            self.write(&dump.finish()?)?;
            for (db, key) in
                missing.iter().flat_map(|(db, keys)| keys.iter().map(move |key| (*db, *key)))
            {
                self.make_space(key.len())?;
                self.steps.batches.delete(db, key);
            }
            self.commit()?;
        }
        Ok(())
    }

    fn write(&mut self, input: &Input) -> anyhow::Result<()> {
        let limits = self.steps.cluster.limits;
        let survey = Survey::take(input, limits, self.skips_unsupported)?;
        let written = input.read("importing", limits, |item| {
            if let Item::Record(Record::Part(part)) = item
                && !survey.is_unsupported(&part)
            {
                self.make_space(part.bytes())?;
                part.push_to(self.steps.batches.of(&part.key));
            }
            Ok(())
        });
        written.map(drop)
    }

    fn make_space(&mut self, bytes: usize) -> anyhow::Result<()> {
        if self.steps.batches.is_full_for(bytes) { self.commit() } else { Ok(()) }
    }

    /// Applies the collected writes. A later run cannot resume from here, and copies again.
    pub(super) fn commit(&mut self) -> anyhow::Result<()> {
        self.steps.send(StepKind::Repair, &self.extras.after("scan"))
    }
}
