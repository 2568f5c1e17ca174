//! Writes the keys of a backup or an archive to a cluster that clients are using.
//!
//! An existing key may have been written since the backup, so it stays unless `--replace` is given.
//! A look-up before each step finds such keys, and saves sending their values. The cluster checks
//! again as it applies the step, because a client may have created a key in between. With
//! `--merge` an existing collection is sent too, and the cluster reports what it has done with it.
//!
//! A key appears whole or not at all, and nothing is deleted. So a run needs no position: after an
//! interruption the next one starts from the beginning, and skips the keys that exist.

use anyhow::Context;
use raftkv_api_client as api_client;
use raftkv_storage::keyspace::import::{MergeOutcome, StepKind};
use raftkv_storage::keyspace::rdb_file::{Part, Record};

use super::batches::is_full;
use super::input::{Input, Item};
use super::load;
use super::outcomes::{Outcomes, SavedKey};
use super::steps::{Refusal, Steps};
use super::survey::{Survey, name_of};
use crate::output::{Report, print_note};

const POSITION: &str = "restore";

/// What happens to a key that exists in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Existing {
    Keep,
    Merge,
    Replace,
}

/// Reports what [`run`] would do now, and writes nothing.
pub(super) fn preview(
    steps: &mut Steps,
    input: &Input,
    survey: &Survey,
    existing: Existing,
) -> anyhow::Result<Report> {
    Ok(StepWriter::new(steps, existing, true).add_all(input, survey)?.preview(survey))
}

pub(super) fn run(
    steps: &mut Steps,
    input: &Input,
    mut survey: Survey,
    existing: Existing,
) -> anyhow::Result<Report> {
    if !steps.replaces {
        keep_libraries(steps, &mut survey)?;
    }
    load::load_libraries(steps, &survey)?;
    survey.inventory.create_indexes(&mut steps.cluster)?;
    steps.attempt(begin)?;
    let outcomes = match write(steps, input, &survey, existing) {
        Ok(outcomes) => outcomes,
        Err(error) if error.is::<api_client::Error>() => {
            return Err(error.context("the import is incomplete; run the same command again"));
        }
        Err(error) => {
            if !matches!(error.downcast_ref(), Some(Refusal::Superseded)) {
                // This frees an incomplete value now. If it fails, the value expires later.
                let _ = begin(steps).and_then(|()| steps.end());
            }
            return Err(error);
        }
    };
    steps.end()?;
    Ok(survey
        .inventory
        .complete(outcomes.report(input, &survey, existing == Existing::Merge), &mut steps.cluster))
}

/// Starts the import again, which discards a value that an earlier run has left incomplete.
fn begin(steps: &mut Steps) -> anyhow::Result<()> {
    steps.take_over()?;
    steps.send(StepKind::Begin, POSITION)
}

/// Removes from the survey the function libraries that the cluster has.
fn keep_libraries(steps: &mut Steps, survey: &mut Survey) -> anyhow::Result<()> {
    if survey.libraries.is_empty() {
        return Ok(());
    }
    for (source, is_everywhere) in steps.cluster.libraries()? {
        let name = name_of(&source)?;
        // An interrupted run may have loaded this library into only some shards.
        if !is_everywhere && survey.libraries.get(&name) == Some(&source) {
            continue;
        }
        if survey.libraries.remove(&name).is_some_and(|older| older != source) {
            print_note(format_args!("kept: function library \"{}\"", name.escape_ascii()));
        }
    }
    Ok(())
}

fn write(
    steps: &mut Steps,
    input: &Input,
    survey: &Survey,
    existing: Existing,
) -> anyhow::Result<Outcomes> {
    let mut outcomes = StepWriter::new(steps, existing, false).add_all(input, survey)?;
    let record = steps.state()?.record.context(Refusal::Superseded)?;
    outcomes.add_kept_by_cluster(record.kept, steps.replaces);
    Ok(outcomes)
}

/// Collects parts into steps.
struct StepWriter<'a> {
    steps: &'a mut Steps,
    existing: Existing,
    /// Whether it only looks keys up, and sends no step.
    is_preview: bool,
    parts: Vec<Part>,
    bytes: usize,
    /// Whether a part of the key that is being read has been added.
    has_begun: bool,
    /// The outcome that the look-up predicts for the key that is being sent.
    expected: MergeOutcome,
    outcomes: Outcomes,
}

impl<'a> StepWriter<'a> {
    fn new(steps: &'a mut Steps, existing: Existing, is_preview: bool) -> Self {
        Self {
            steps,
            existing,
            is_preview,
            parts: Vec::new(),
            bytes: 0,
            has_begun: false,
            expected: MergeOutcome::Written,
            outcomes: Outcomes::default(),
        }
    }

    fn add_all(mut self, input: &Input, survey: &Survey) -> anyhow::Result<Outcomes> {
        let settings = (self.steps.cluster.limits, false);
        let activity = if self.is_preview { "looking for existing keys" } else { "importing" };
        load::read_from(&[], (input, survey, activity), settings, |_, item| match item {
            Item::Record(Record::Part(part)) => self.add(part),
            _ => Ok(()),
        })?;
        self.send()?;
        Ok(self.outcomes)
    }

    fn add(&mut self, mut part: Part) -> anyhow::Result<()> {
        if part.is_first || !self.has_begun {
            // The cluster adds only to a value that exists, so a hash begins with a live field.
            self.has_begun = !part.has_expired(self.steps.cluster.time_ms());
            part.is_first = true;
        }
        if !self.has_begun {
            return Ok(());
        }
        if is_full(self.parts.len(), self.bytes, part.bytes()) {
            self.send()?;
        }
        self.bytes += part.bytes();
        self.parts.push(part);
        Ok(())
    }

    fn send(&mut self) -> anyhow::Result<()> {
        let Self { steps, existing, expected, outcomes, .. } = self;
        let firsts = self.parts.iter().filter(|part| part.is_first);
        let keys: Vec<_> = firsts.map(|part| (part.db, part.key.clone())).collect();
        let (mut found, limits) = (steps.cluster.exist(&keys)?.into_iter(), steps.cluster.limits);
        // For each group, the keys whose outcome it reports.
        let mut awaited = vec![Vec::new(); limits.groups()];
        for part in self.parts.drain(..) {
            if part.is_first {
                let exists = found.next() == Some(true);
                *expected = match *existing {
                    Existing::Merge if exists && part.is_mergeable() => MergeOutcome::Merged,
                    Existing::Merge | Existing::Keep if exists => MergeOutcome::Kept,
                    _ => MergeOutcome::Written,
                };
                outcomes.replaced += u64::from(exists && *existing == Existing::Replace);
            }
            let is_sent = *expected != MergeOutcome::Kept && !self.is_preview;
            let merges = is_sent && *existing == Existing::Merge;
            if merges {
                part.push_merge_to(steps.batches.of(&part.key));
            } else if is_sent {
                part.push_restore_to(steps.batches.of(&part.key));
            }
            if part.is_last && merges {
                awaited[limits.group_of(&part.key)].push((SavedKey::of(part), *expected));
            } else if part.is_last {
                outcomes.add(SavedKey::of(part), *expected);
            }
        }
        self.bytes = 0;
        if steps.batches.is_empty() {
            return Ok(());
        }
        for (keys, reported) in awaited.into_iter().zip(steps.send_restored(POSITION)?) {
            for (at, (key, expected)) in keys.into_iter().enumerate() {
                outcomes.add(key, reported.get(at).copied().unwrap_or(expected));
            }
        }
        Ok(())
    }
}
