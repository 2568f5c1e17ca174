//! Writes the keys of a backup or an archive to a cluster that clients are using.
//!
//! An existing key may have been written since the backup, so it stays unless `--replace` is given.
//! A look-up before each step finds such keys, and saves sending their values. The cluster checks
//! again as it applies the step, because a client may have created a key in between.
//!
//! A key appears whole or not at all, and nothing is deleted. So a run needs no position: after an
//! interruption the next one starts from the beginning, and skips the keys that exist.

use anyhow::Context;
use raftkv_api_client as api_client;
use raftkv_storage::keyspace::import::StepKind;
use raftkv_storage::keyspace::rdb_file::{Part, Record};
use serde_json::json;

use super::batches::is_full;
use super::input::{Input, Item};
use super::load;
use super::steps::{Refusal, Steps};
use super::survey::{Survey, describe, name_of};
use crate::output::{Report, print_note};

const POSITION: &str = "restore";
const KEPT_SHOWN: u64 = 20;

pub(super) fn run(steps: &mut Steps, input: &Input, mut survey: Survey) -> anyhow::Result<Report> {
    if !steps.replaces {
        keep_libraries(steps, &mut survey)?;
    }
    load::load_libraries(steps, &survey)?;
    survey.inventory.create_indexes(&mut steps.cluster)?;
    steps.attempt(begin)?;
    let counts = match write(steps, input, &survey) {
        Ok(counts) => counts,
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
    Ok(survey.inventory.complete(counts.report(input, &survey), &mut steps.cluster))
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

fn write(steps: &mut Steps, input: &Input, survey: &Survey) -> anyhow::Result<Counts> {
    let settings = (steps.cluster.limits, false);
    let mut writer = StepWriter {
        steps,
        parts: Vec::new(),
        bytes: 0,
        has_begun: false,
        is_kept: false,
        counts: Counts::default(),
    };
    load::read_from(&[], (input, survey, "importing"), settings, |_, item| match item {
        Item::Record(Record::Part(part)) => writer.add(part),
        _ => Ok(()),
    })?;
    writer.send()?;
    let StepWriter { steps, counts, .. } = writer;
    let record = steps.state()?.record.context(Refusal::Superseded)?;
    let (written, kept) = (counts.written.saturating_sub(record.kept), counts.kept + record.kept);
    // With `--replace`, the cluster keeps only keys that clients have written during the import.
    let spared = if steps.replaces { record.kept } else { 0 };
    Ok(Counts { written, kept, spared, replaced: counts.replaced.min(written) })
}

/// Collects parts into steps.
struct StepWriter<'a> {
    steps: &'a mut Steps,
    parts: Vec<Part>,
    bytes: usize,
    /// Whether a part of the key that is being read has been added.
    has_begun: bool,
    /// Whether the key that is being sent exists, and stays.
    is_kept: bool,
    counts: Counts,
}

impl StepWriter<'_> {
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
        let Self { steps, counts, is_kept, .. } = self;
        let firsts = self.parts.iter().filter(|part| part.is_first);
        let keys: Vec<_> = firsts.map(|part| (part.db, part.key.clone())).collect();
        let mut found = steps.cluster.exist(&keys)?.into_iter();
        for part in self.parts.drain(..) {
            if part.is_first {
                let exists = found.next() == Some(true);
                *is_kept = exists && !steps.replaces;
                counts.kept += u64::from(*is_kept);
                counts.written += u64::from(!*is_kept);
                counts.replaced += u64::from(exists && steps.replaces);
                if *is_kept && counts.kept <= KEPT_SHOWN {
                    print_note(format_args!("kept: {}", describe(part.db, &part.key)));
                }
            }
            if !*is_kept {
                part.push_restore_to(steps.batches.of(&part.key));
            }
        }
        self.bytes = 0;
        if steps.batches.is_empty() { Ok(()) } else { steps.send(StepKind::Continue, POSITION) }
    }
}

/// The outcome for the input's unexpired keys.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    written: u64,
    /// How many of the written keys existed at the look-up.
    replaced: u64,
    kept: u64,
    /// How many of the kept keys stay in spite of `--replace`.
    spared: u64,
}

impl Counts {
    fn report(self, input: &Input, survey: &Survey) -> Report {
        let Self { written, replaced, kept, spared } = self;
        let (libraries, unsupported) = (survey.libraries.len(), survey.unsupported_keys());
        let expired = survey.keys().saturating_sub(written + kept);
        let mut text = format!("imported {written} keys");
        text.extend((libraries > 0).then(|| format!(", {libraries} function libraries")));
        text += &format!(" from {}", input.name);
        text.extend((replaced > 0).then(|| format!("; replaced {replaced} existing keys")));
        text.extend((expired > 0).then(|| format!("; {expired} keys had expired")));
        text.extend((unsupported > 0).then(|| format!("; skipped {unsupported} unsupported keys")));
        text.extend((spared > 0).then(|| {
            format!(
                "\nkept {spared} keys that clients have written during the import; stop those \
                 clients, and run it again to overwrite them"
            )
        }));
        text.extend((kept > spared).then(|| {
            format!(
                "\nkept {kept} keys that already exist in the cluster; --verify lists those that \
                 differ, and --replace overwrites them"
            )
        }));
        let json = json!({
            "keys": written, "kept": kept, "replaced": replaced, "libraries": libraries,
            "expired": expired, "unsupported": unsupported,
        });
        Report { text, json }
    }
}
