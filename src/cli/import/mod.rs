//! The importer: copies Redis' files, a running Redis deployment, or a raftkv backup or archive
//! into a cluster.
//!
//! | Module | Job |
//! |---|---|
//! | `input`, `survey`, `load` | Read files, check them completely, then write them |
//! | `restore`, `outcomes` | Write a backup or an archive beside clients' keys, and report it |
//! | `resume` | Record how far an undo of a flush has come |
//! | `patterns` | Choose keys with `--match` and `--db` |
//! | `inventory` | Create or name search indexes, and name whatever else is left out |
//! | `configuration` | Name the source's users and settings that the cluster lacks |
//! | `source` | Find and read the servers of a running source |
//! | `remarks` | Carry what a scan has found out about single keys |
//! | `identity`, `copy` | Recognise an earlier import from the same source, and replace its keys |
//! | `follow` | Apply the source's later writes, and say when it is safe to switch |
//! | `verify`, `repair` | Compare both sides; copy single keys again |
//! | `libraries` | Change function libraries after the copy |
//! | `cache` | Tell which keys the cluster may have evicted |
//! | `cluster`, `group`, `state` | Call the Raft group of each shard, and combine their answers |
//! | `batches`, `steps` | Route writes by slot; apply each batch exactly once |
//!
//! Each group stores its position with each batch, so the process may be killed at any time.

pub mod aof;
mod batches;
mod cache;
pub(crate) mod cluster;
mod configuration;
mod copy;
mod follow;
pub(crate) mod group;
mod identity;
pub(crate) mod input;
mod inventory;
mod libraries;
mod load;
mod outcomes;
pub(crate) mod patterns;
mod remarks;
mod repair;
mod restore;
pub(crate) mod resume;
pub(crate) mod source;
mod state;
mod steps;
mod survey;
mod verify;

use anyhow::anyhow;
use raftkv_storage::keyspace::rdb_file::ReadError;

use crate::output::{self, Report};
use cluster::Cluster;
use copy::Origin;
use input::Input;
use outcomes::Outcomes;
use patterns::Patterns;
use repair::Repairer;
use restore::Existing;
use resume::UndoneFlush;
use source::{Snapshot, Source};
use steps::Steps;
use survey::Survey;
use verify::Tolerance;

const FILE_OMISSIONS: &str = "note: a file has no users, no cached scripts and no settings, such \
    as notify-keyspace-events. Give the cluster those that your application needs";

/// The flags of `raftkv import` that decide what is written.
#[derive(Clone)]
pub(crate) struct ImportOptions {
    pub(crate) patterns: Patterns,
    pub(crate) merge: bool,
    pub(crate) replace: bool,
    pub(crate) replace_all_imports: bool,
    pub(crate) verify: bool,
    pub(crate) skip_unsupported: bool,
    pub(crate) undone_flush: Option<UndoneFlush>,
}

impl ImportOptions {
    fn steps(&self, cluster: Cluster, id: u64, replays: bool) -> Steps {
        let mut steps = Steps::new(cluster, id, replays, self.replace || self.replace_all_imports);
        steps.replaces_all = self.replace_all_imports;
        steps
    }

    fn steps_of_saved(&self, cluster: Cluster, survey: &Survey, existing: Existing) -> Steps {
        let undo = restore::recorded(self.undone_flush.as_ref(), existing);
        self.steps(cluster, undo.map_or(survey.checksum, UndoneFlush::record_id), false)
    }

    fn existing(&self) -> Existing {
        match (self.replace, self.merge) {
            (true, _) => Existing::Replace,
            (false, true) => Existing::Merge,
            (false, false) => Existing::Keep,
        }
    }
}

/// Imports or verifies an RDB file or an AOF.
pub(crate) fn import_file(
    options: &ImportOptions,
    input: Input,
    mut cluster: Cluster,
) -> anyhow::Result<Report> {
    let input = input.matching(&options.patterns);
    if options.verify {
        let compared = verify::compare(&input, &mut cluster, Tolerance::default());
        return compared.map_err(advise_on_format)?.report();
    }
    let survey = Survey::take(&input, cluster.limits, options.skip_unsupported);
    let report = load_file(options, &input, &survey.map_err(advise_on_format)?, cluster)?;
    if options.patterns.is_empty() {
        output::print_note(FILE_OMISSIONS);
    }
    Ok(report)
}

/// Adds the way round to the error for a file that may be from a newer server.
fn advise_on_format(error: anyhow::Error) -> anyhow::Error {
    if !error.downcast_ref().is_some_and(ReadError::is_unsupported) {
        return error;
    }
    anyhow!(
        "{}. Nothing was imported. Load the file into a server of the version that wrote it, and \
         run 'raftkv import redis://HOST:PORT', which falls back to ordinary read commands",
        output::with_causes(&error)
    )
}

fn load_file(
    options: &ImportOptions,
    input: &Input,
    survey: &Survey,
    cluster: Cluster,
) -> anyhow::Result<Report> {
    let mut steps = options.steps(cluster, survey.checksum, survey.commands > 0);
    copy::import_file(&mut steps, input, survey)?;
    Ok(survey.inventory.complete(survey.report(input), &mut steps.cluster))
}

/// Imports or verifies the state of a backup or an archive at a log index.
pub(crate) fn import_saved(
    options: &ImportOptions,
    input: Input,
    index: u64,
    cluster: Cluster,
) -> anyhow::Result<Report> {
    if options.verify {
        return import_file(options, input, cluster);
    }
    let (input, existing) = (input.matching(&options.patterns), options.existing());
    let survey = Survey::take(&input, cluster.limits, options.skip_unsupported)?;
    let mut steps = options.steps_of_saved(cluster, &survey, existing);
    let mut report =
        restore::run(&mut steps, &input, survey, existing, options.undone_flush.as_ref())?;
    report.json["index"] = index.into();
    Ok(report)
}

/// Reports what [`import_saved`] would do with the chosen keys of `input`, and writes nothing.
pub(crate) fn preview_saved(
    options: &ImportOptions,
    input: &Input,
    cluster: Cluster,
) -> anyhow::Result<Report> {
    let existing = options.existing();
    let survey = Survey::take(input, cluster.limits, options.skip_unsupported)?;
    let mut steps = options.steps_of_saved(cluster, &survey, existing);
    restore::preview(&mut steps, input, &survey, existing, options.undone_flush.as_ref())
}

/// Returns the report of an undo that has nothing to do, because an earlier run has finished it.
pub(crate) fn report_finished_undo(
    options: &ImportOptions,
    cluster: &mut Cluster,
) -> anyhow::Result<Option<Report>> {
    let undo = restore::recorded(options.undone_flush.as_ref(), options.existing());
    let Some(undo) = undo else { return Ok(None) };
    let state = cluster.import_state(undo.record_id())?;
    Ok(undo.finished_ms(&state).map(|time_ms| {
        let mut json = Outcomes::default().json(&Survey::default());
        json["already_undone_ms"] = time_ms.into();
        let text = format!(
            "nothing was changed, because this flush was already undone at {}. --again \
             imports its keys once more, including the jobs that have run since",
            raftkv_archive::timestamp(time_ms)
        );
        Report { text, json }
    }))
}

/// Copies a running source, and applies its writes until a signal arrives.
pub(crate) fn follow_server(
    options: &ImportOptions,
    source: Source,
    cluster: Cluster,
    is_json: bool,
) -> anyhow::Result<Report> {
    follow::run(source, options.steps(cluster, 0, true), options.verify, is_json)
}

/// Imports or verifies a running source once.
pub(crate) fn import_server(
    options: &ImportOptions,
    source: &Source,
    mut cluster: Cluster,
) -> anyhow::Result<Report> {
    let layout = source.locate()?;
    layout.doubt.iter().for_each(|doubt| output::print_note(format_args!("warning: {doubt}")));
    let read = || {
        let Snapshot { input, ids } = source.snapshot(&layout)?;
        anyhow::Ok(Snapshot { input: input.matching(&options.patterns), ids })
    };
    if options.verify {
        let compare = || verify::compare(&read()?.input, &mut cluster, Tolerance::default());
        return source.with_fallback(compare)?.report();
    }
    let (survey, snapshot) = source.with_fallback(|| {
        let snapshot = read()?;
        Ok((Survey::take(&snapshot.input, cluster.limits, options.skip_unsupported)?, snapshot))
    })?;
    let input = &snapshot.input;
    // Treat a --match copy as a file import, so that it does not delete an earlier copy's keys.
    if !options.patterns.is_empty() {
        if source.scans() {
            output::print_note(repair::GUARANTEE);
        }
        return load_file(options, input, &survey, cluster);
    }
    let id = identity::find_import(&mut cluster, &layout)?;
    let mut steps = options.steps(cluster, id, false);
    let origin = Origin { layout: &layout, ids: &snapshot.ids, is_resync: false };
    let mut extras = copy::load_snapshot(&mut steps, input, &survey, origin)?;
    let mut report = survey.report(input);
    if source.scans() {
        let skips_unsupported = options.skip_unsupported;
        let mut repairer = Repairer { source, steps: &mut steps, extras, skips_unsupported };
        let compared = repairer.settle()?;
        report.text = format!("{}\n{}", report.text, compared.text);
        for field in ["left_out", "evicted"] {
            if let Some(value) = compared.json.get(field) {
                report.json[field] = value.clone();
            }
        }
        extras = repairer.extras;
    } else {
        report = survey.inventory.complete(report, &mut steps.cluster);
    }
    copy::finish(&mut steps, extras)?;
    Ok(report)
}
