//! Writes the keys of a backup or an archive to a cluster that clients are using.
//!
//! An existing key may have been written since the backup, so it stays unless `--replace` is given.
//! A look-up before each step finds such keys, and saves sending their values. The cluster checks
//! again as it applies the step, because a client may have created a key in between. With
//! `--merge` an existing collection is sent too, and the cluster reports what it has done with it.
//!
//! A key appears whole or not at all, and nothing is deleted. So after an interruption the next run
//! can start from the beginning. Only an undo of a flush [resumes](super::resume).
//!
//! A client's flush of any database fails the import's record. An undo then begins a new record,
//! and sends only the refused step again, or the whole key that the step has continued.

use anyhow::{Context, ensure};
use raftkv_api_client as api_client;
use raftkv_storage::keyspace::import::{MergeOutcome, StepKind};
use raftkv_storage::keyspace::rdb_file::{Part, Record};

use super::batches::is_full;
use super::input::{Input, Item};
use super::load;
use super::outcomes::{Outcomes, SavedKey};
use super::resume::{FLUSHED, Resume, UndoneFlush};
use super::steps::{Refusal, Steps};
use super::survey::{Survey, name_of};
use crate::output::{Report, print_note};

/// How often an undo sends the same key before it gives up.
const ATTEMPTS_MAX: usize = 10;

/// The treatment of an imported key that already exists in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Existing {
    Keep,
    Merge,
    Replace,
}

/// Returns the flush, if its undo records its position. `--replace` always writes every key, and a
/// cluster that cannot merge cannot keep the record either.
pub(super) fn recorded(undo: Option<&UndoneFlush>, existing: Existing) -> Option<&UndoneFlush> {
    undo.filter(|_| existing == Existing::Merge)
}

/// Reports what [`run`] would do now, and writes nothing.
pub(super) fn preview(
    steps: &mut Steps,
    input: &Input,
    survey: &Survey,
    existing: Existing,
    undo: Option<&UndoneFlush>,
) -> anyhow::Result<Report> {
    let resume = Resume::read(steps, recorded(undo, existing), survey.checksum)?;
    Ok(StepWriter::new(steps, &resume, existing, true).add_all(input, survey)?.preview(survey))
}

/// Imports the keys.
pub(super) fn run(
    steps: &mut Steps,
    input: &Input,
    mut survey: Survey,
    existing: Existing,
    undo: Option<&UndoneFlush>,
) -> anyhow::Result<Report> {
    // An undo that cannot continue is refused before it creates anything.
    Resume::read(steps, recorded(undo, existing), survey.checksum)?;
    if !steps.replaces {
        keep_libraries(steps, &mut survey)?;
    }
    load::load_libraries(steps, &survey)?;
    survey.inventory.create_indexes(&mut steps.cluster)?;
    let begin = |steps: &mut Steps| {
        let resume = Resume::read(steps, recorded(undo, existing), survey.checksum)?;
        resume.begin(steps).map(|()| resume)
    };
    let resume = steps.attempt(begin)?;
    // With `--replace`, a new record would forget which keys clients have written meanwhile.
    let survives_flushes = undo.is_some() && existing != Existing::Replace;
    let writer = StepWriter::new(steps, &resume, existing, false);
    let outcomes = match (StepWriter { survives_flushes, ..writer }).add_all(input, &survey) {
        Ok(outcomes) => outcomes,
        Err(error) => {
            let is_unanswered = error.is::<api_client::Error>();
            if !is_unanswered && !matches!(error.downcast_ref(), Some(Refusal::Superseded)) {
                // This frees an incomplete value now. If it fails, the value expires later.
                let _ = begin(steps).and_then(|reached| reached.abandon(steps));
            }
            return Err(match undo {
                Some(undo) => error.context(advise_on_undo(undo, existing)),
                None if is_unanswered => {
                    error.context("the import is incomplete; run the same command again")
                }
                None => error,
            });
        }
    };
    resume.finish(steps)?;
    let report = outcomes.report(input, &survey, existing == Existing::Merge);
    Ok(survey.inventory.complete(report, &mut steps.cluster))
}

fn advise_on_undo(undo: &UndoneFlush, existing: Existing) -> String {
    let effect = match recorded(Some(undo), existing) {
        Some(_) => "which continues it",
        None => "which starts over, and queues again the restored jobs that have run since",
    };
    format!("the undo is incomplete; repeat it with --flush {}, {effect}", undo.index)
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

/// Collects parts into steps.
struct StepWriter<'a> {
    steps: &'a mut Steps,
    resume: &'a Resume<'a>,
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
    /// Whether it continues after a client's flush.
    survives_flushes: bool,
    next_kind: StepKind,
    /// The number of the input's item that begins the key that is being read.
    key_start: u64,
    /// The number of the item that begins the first key in `parts`. All earlier keys are complete.
    done: u64,
    /// The number of the item that follows the last complete key in `parts`, or before them.
    collected: u64,
    /// The number of the item that follows the last key that was counted as skipped.
    skipped: u64,
    /// The value of `done` at the last flush, and how many attempts have failed there.
    interrupted: Option<(u64, usize)>,
    /// The keys that the cluster has counted as kept in earlier records.
    kept: u64,
}

impl<'a> StepWriter<'a> {
    fn new(
        steps: &'a mut Steps,
        resume: &'a Resume<'a>,
        existing: Existing,
        is_preview: bool,
    ) -> Self {
        Self {
            steps,
            resume,
            existing,
            is_preview,
            parts: Vec::new(),
            bytes: 0,
            has_begun: false,
            expected: MergeOutcome::Written,
            outcomes: Outcomes::default(),
            survives_flushes: false,
            next_kind: StepKind::Continue,
            key_start: 0,
            done: 0,
            collected: 0,
            skipped: 0,
            interrupted: None,
            kept: 0,
        }
    }

    fn add_all(mut self, input: &Input, survey: &Survey) -> anyhow::Result<Outcomes> {
        while let Err(error) = self.add_remaining(input, survey) {
            self.recover(error)?;
            self.parts.clear();
            (self.bytes, self.has_begun, self.collected) = (0, false, self.done);
        }
        if !self.is_preview {
            let record = self.steps.state()?.record.context(Refusal::Superseded)?;
            self.outcomes.add_kept_by_cluster(self.kept + record.kept, self.steps.replaces);
        }
        Ok(self.outcomes)
    }

    fn add_remaining(&mut self, input: &Input, survey: &Survey) -> anyhow::Result<()> {
        let limits = self.steps.cluster.limits;
        let activity = if self.is_preview { "looking for existing keys" } else { "importing" };
        let done = vec![self.done; limits.groups()];
        load::read_from(
            &done,
            (input, survey, activity),
            (limits, false),
            |at, item| match item {
                Item::Record(Record::Part(part)) => self.add(at, part),
                _ => Ok(()),
            },
        )?;
        self.send()
    }

    /// Makes the next step begin a new record if a flush has caused `error`. Otherwise returns it.
    fn recover(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        let is_flush = matches!(error.downcast_ref(), Some(Refusal::Failed(it)) if it == FLUSHED);
        if !is_flush || !self.survives_flushes {
            return Err(error);
        }
        if self.interrupted.is_none() {
            print_note(format_args!(
                "warning: {FLUSHED}. The undo continues, but that command also affects the keys \
                 that have returned to that database so far"
            ));
        }
        let attempts = self.interrupted.filter(|it| it.0 == self.done).map_or(0, |it| it.1) + 1;
        ensure!(
            attempts < ATTEMPTS_MAX,
            "clients flush databases too often for a large key to be written; pause those clients"
        );
        (self.interrupted, self.next_kind) = (Some((self.done, attempts)), StepKind::Begin);
        Ok(())
    }

    /// Adds the part that is the input's item `at`.
    fn add(&mut self, at: u64, mut part: Part) -> anyhow::Result<()> {
        if self.resume.skips(self.steps.cluster.limits.group_of(&part.key), &part, at) {
            // After a client's flush, a part of the input is read again.
            if part.is_last && at >= self.skipped {
                (self.outcomes.earlier, self.skipped) = (self.outcomes.earlier + 1, at + 1);
            }
            return Ok(());
        }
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
        if part.is_first {
            self.key_start = at;
        }
        if self.parts.is_empty() {
            self.done = self.key_start;
        }
        if part.is_last {
            self.collected = at + 1;
        }
        self.bytes += part.bytes();
        self.parts.push(part);
        Ok(())
    }

    fn send(&mut self) -> anyhow::Result<()> {
        while let Err(error) = self.send_once() {
            // A new record discards the earlier parts of a key, so those must be read again.
            if self.parts.first().is_some_and(|part| !part.is_first) {
                return Err(error);
            }
            self.recover(error)?;
        }
        self.parts.clear();
        self.bytes = 0;
        Ok(())
    }

    /// Sends the parts as one step. It counts their keys only if the step succeeds.
    fn send_once(&mut self) -> anyhow::Result<()> {
        let Self { steps, existing, expected, outcomes, .. } = self;
        let firsts = self.parts.iter().filter(|part| part.is_first);
        let keys: Vec<_> = firsts.map(|part| (part.db, part.key.clone())).collect();
        let (mut found, limits) = (steps.cluster.exist(&keys)?.into_iter(), steps.cluster.limits);
        // The completed keys, each with the group that reports its outcome, if one does.
        let mut completed = Vec::new();
        for part in &self.parts {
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
            if part.is_last {
                completed.push((part, *expected, merges.then(|| limits.group_of(&part.key))));
            }
        }
        let begins = self.next_kind == StepKind::Begin;
        if begins {
            self.kept += steps.take_over()?.record.map_or(0, |record| record.kept);
        }
        let mut reported = Vec::new();
        if begins || !steps.batches.is_empty() {
            let position = |group| self.resume.position(group, self.collected);
            let groups = steps.send_step(self.next_kind, position)?;
            reported = Vec::from_iter(groups.into_iter().map(Vec::into_iter));
        }
        self.next_kind = StepKind::Continue;
        for (part, expected, group) in completed {
            let outcome = group.and_then(|group| reported.get_mut(group)?.next());
            outcomes.add(SavedKey::of(part), outcome.unwrap_or(expected));
        }
        Ok(())
    }
}
