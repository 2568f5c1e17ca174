//! `raftkv import --undo-flush`: finds a FLUSHALL or FLUSHDB, shows what it has removed, and
//! imports the flushed databases from the state just before it.
//!
//! `flushes` chooses the flush. `nodes` and `archived` list flushes, and read the state before one.

mod archived;
mod flushes;
mod nodes;

use std::io::{self, Write};
use std::path::Path;

use anyhow::{bail, ensure};
use raftkv_config::StoreArgs;
use raftkv_storage::keyspace::import::DbSet;
use raftkv_storage::types::{ClusterId, Index};

use super::remote::Target;
use super::stored::{Saved, Stored};
use crate::import::cluster::Cluster;
use crate::import::input::Input;
use crate::import::resume::UndoneFlush;
use crate::import::{ImportOptions, import_saved, preview_saved, report_finished_undo};
use crate::output::{self, CodedError, Report, print_line, print_note};
use flushes::{Flush, Flushes, Place};

pub(super) const NEEDS_ARCHIVE: &str = "--undo-flush takes only a log archive as its source; \
    without a source, it uses the backups that the nodes have stored";
/// The archive does not say how many keys a flush has removed. Each attempt replays the log.
const ATTEMPTS_MAX: usize = 5;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct UndoArgs {
    /// Bring back the keys that the last FLUSHALL or FLUSHDB has removed.
    ///
    /// It shows the flush first, and imports as with --merge. The keys come from the nodes'
    /// backups, or from an archive that is given as the source
    #[arg(long, conflicts_with_all = ["to_time", "to_index", "follow"])]
    pub(super) undo_flush: bool,
    /// With --undo-flush: choose another flush by its log index
    #[arg(long, value_name = "INDEX")]
    flush: Option<Index>,
    /// With --undo-flush: import without asking.
    ///
    /// Otherwise it asks on a terminal, and elsewhere only shows what it would do
    #[arg(long)]
    yes: bool,
    /// With --undo-flush: import the keys of a flush that has already been undone.
    ///
    /// This also queues again the jobs that have run since then
    #[arg(long, hide_short_help = true, conflicts_with_all = ["replace", "verify"])]
    again: bool,
}

impl UndoArgs {
    /// Refuses the flags that mean nothing without `--undo-flush`.
    pub(super) fn check(&self) -> Result<(), CodedError> {
        match self.undo_flush || self.flush.is_none() && !self.yes && !self.again {
            true => Ok(()),
            false => Err(CodedError::usage("--flush, --again and --yes need --undo-flush")),
        }
    }
}

/// The command line of an undo.
pub(super) struct Undo<'a> {
    pub(super) args: &'a UndoArgs,
    pub(super) target: &'a Target,
    pub(super) archive: Option<(&'a Path, &'a StoreArgs)>,
    /// The values of `--cluster`.
    pub(super) clusters: &'a [ClusterId],
}

impl Undo<'_> {
    pub(super) fn run(
        &self,
        mut options: ImportOptions,
        cluster: Cluster,
    ) -> anyhow::Result<Report> {
        options.patterns.sort();
        let mut flushes = self.list(&cluster, options.patterns.dbs)?;
        let (chosen, input) = self.read(&mut flushes, &options, cluster.time_ms())?;
        let index = chosen[0].index;
        // This includes the shards whose backup is out of reach, so that a later run agrees.
        let in_shards = flushes.find(self.args.flush, options.patterns.dbs);
        let first = in_shards.into_iter().min_by_key(|it| it.shard).unwrap_or(&chosen[0]).known();
        let dbs = chosen.iter().flat_map(|flush| flush.databases(options.patterns.dbs)).collect();
        options.patterns.dbs = Some(dbs);
        options.undone_flush = Some(UndoneFlush {
            index,
            first,
            groups: chosen.iter().map(|flush| flush.known().group).collect(),
            patterns: options.patterns.clone(),
            known: flushes.known(),
            repeats: self.args.again,
        });
        options.merge |= !options.replace && !options.verify;
        let (input, summary) = (input.matching(&options.patterns), flushes.summary(&chosen));
        // Reading and asking can take long, and the cluster's time decides which keys have expired.
        let connect = || Cluster::connect(&self.target.endpoint()?);
        if !self.target.json {
            print_line(&summary.text);
        }
        if let Some(report) = report_finished_undo(&options, &mut connect()?)? {
            return Ok(with_flushes(report, &summary, true));
        }
        if !self.args.yes && !options.verify {
            let mut preview = preview_saved(&options, &input, connect()?)?;
            if self.target.json || !output::is_interactive() {
                preview.text += &format!(
                    "\nnothing was changed; add --flush {index} --yes to import these keys"
                );
                return Ok(with_flushes(preview, &summary, false));
            }
            print_line(&preview.text);
            ensure!(confirms()?, "nothing was changed");
        }
        let report = import_saved(&options, input, index - 1, connect()?)?;
        Ok(with_flushes(report, &summary, !options.verify))
    }

    fn list(&self, cluster: &Cluster, dbs: Option<DbSet>) -> anyhow::Result<Flushes> {
        let Some((path, store)) = self.archive else {
            let message = "--cluster needs an archive: give the URL of --archive";
            ensure!(self.clusters.is_empty(), CodedError::usage(message));
            return nodes::list_when_stored(&cluster.members(), self.args.flush, dbs);
        };
        let Stored::Raftkv(Saved::Archive(location, access)) = Stored::open(path, store)? else {
            bail!(CodedError::usage(NEEDS_ARCHIVE));
        };
        // The nodes know who has run a recent flush, and of one that is not archived yet.
        let recent =
            nodes::list(&cluster.members()).map(|(flushes, _)| flushes.0).unwrap_or_default();
        Ok(Flushes::new(archived::list(&location, &access, self.clusters, &recent)?))
    }

    /// Returns the flushes to undo, and the states before them.
    fn read(
        &self,
        flushes: &mut Flushes,
        ImportOptions { patterns, verify, .. }: &ImportOptions,
        now_ms: u64,
    ) -> anyhow::Result<(Vec<Flush>, Input)> {
        for _ in 0..ATTEMPTS_MAX {
            let (mut chosen, mut inputs) = (flushes.choose(self.args.flush, patterns.dbs)?, vec![]);
            if self.args.yes && self.args.flush.is_none() && !verify {
                flushes.check_unambiguous(&chosen, patterns.dbs, now_ms)?;
            }
            for entry in chosen.chunk_by_mut(Flush::is_in_entry_of) {
                if let Place::Archive(catalog) = entry[0].place.clone() {
                    inputs.push(archived::read(&catalog, entry, patterns)?);
                }
                for flush in &*entry {
                    if let Place::Nodes(holders) = &flush.place {
                        inputs.push(nodes::read(holders, flush, patterns)?);
                    }
                }
            }
            if self.args.flush.is_some() || chosen.iter().any(|flush| flush.keys != Some(0)) {
                let name = format!("the state before the {}", chosen[0].command);
                return Ok((chosen, Input::of_shards(name, inputs)));
            }
            print_note(format_args!("note: skipping {}", chosen[0]));
            chosen.iter().for_each(|flush| flushes.forget(flush));
        }
        bail!(
            "the last {ATTEMPTS_MAX} flushes have removed no key; find the mistake with 'raftkv \
             archive find --command FLUSHALL,FLUSHDB', and give its index with --flush"
        )
    }
}

fn with_flushes(mut report: Report, summary: &Report, is_undone: bool) -> Report {
    for field in ["flushes", "other_flushes"] {
        report.json[field] = summary.json[field].clone();
    }
    report.json["undone"] = is_undone.into();
    report
}

/// Asks on the terminal. `output::ask` would leave signal handlers behind, and SIGINT could then
/// not stop the import.
fn confirms() -> io::Result<bool> {
    let _ = write!(io::stderr(), "Import these keys? [y/N] ");
    let answer = io::stdin().lines().next().transpose()?.unwrap_or_default();
    Ok(matches!(&*answer.trim().to_lowercase(), "y" | "yes"))
}
