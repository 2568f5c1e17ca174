//! `raftkv import`: copies Redis' files, a running Redis deployment, or a raftkv backup or archive
//! into a cluster.
//!
//! | Module | Job |
//! |---|---|
//! | `input`, `survey`, `load` | Read files, check them completely, then write them |
//! | `stored`, `restore` | Convert a backup or an archive; write it beside the keys of clients |
//! | `patterns` | Choose keys with `--match` |
//! | `source` | Find and read the servers of a running source |
//! | `identity`, `copy` | Recognise an earlier import from the same source, and replace its keys |
//! | `follow` | Apply the source's later writes, and say when it is safe to switch |
//! | `verify`, `repair` | Compare both sides; copy single keys again |
//! | `cluster`, `steps` | Call the cluster through failovers; apply each batch exactly once |
//!
//! The cluster stores the position with each batch, so the process may be killed at any time.

mod cluster;
mod copy;
mod follow;
mod identity;
mod input;
mod load;
mod patterns;
mod repair;
mod restore;
mod source;
mod steps;
mod stored;
mod survey;
mod verify;

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{bail, ensure};

use super::output::{self, CodedError, Report};
use super::remote::Target;
use super::target::TargetArgs;
use crate::config::StoreArgs;
use crate::config::source::SourceArgs;
use cluster::Cluster;
use copy::Origin;
use input::Input;
use patterns::Patterns;
use repair::Repairer;
use source::Source;
use steps::Steps;
use stored::{Saved, Stored};
use survey::Survey;
use verify::Tolerance;

/// The arguments of `raftkv import`.
#[derive(Clone, Debug, clap::Args)]
pub struct ImportArgs {
    /// A raftkv backup or archive (a path or `s3://BUCKET/PREFIX`), an RDB or AOF file (also
    /// with gzip or zstd), an AOF directory, - for standard input, or a running server, Sentinel or
    /// Redis Cluster node as `redis://HOST:PORT` or `rediss://HOST:PORT`
    source: PathBuf,
    /// Import only the keys that match this glob, as in KEYS, and no function libraries. It may be
    /// repeated, and does not apply to an AOF
    #[arg(long = "match", value_name = "PATTERN")]
    #[arg(conflicts_with_all = ["follow", "replace_all_imports"])]
    patterns: Vec<OsString>,
    /// Overwrite keys and function libraries that exist in the cluster. Otherwise the import of a
    /// backup or an archive keeps them, and any other import refuses to start. From a running
    /// source, also delete the keys of an earlier import that the source no longer has
    #[arg(long)]
    replace: bool,
    /// As --replace, but first delete the keys of every earlier import, whatever its source. Use it
    /// if the importer does not recognise a server. Keys that clients have written stay
    #[arg(long)]
    replace_all_imports: bool,
    /// After the copy, keep applying the server's writes until SIGINT or SIGTERM
    #[arg(long)]
    follow: bool,
    /// Compare the source with the cluster, and write nothing. With --follow: compare
    /// once the source's writes have stopped
    #[arg(long)]
    verify: bool,
    /// Import RDB data without the keys that the cluster cannot hold. They are still listed
    #[arg(long, conflicts_with_all = ["follow", "verify"])]
    skip_unsupported: bool,
    /// Read the source with SCAN and DUMP, as the importer does by itself if PSYNC is forbidden
    #[arg(long)]
    scan: bool,
    #[command(flatten)]
    point: TargetArgs,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    access: SourceArgs,
    #[command(flatten)]
    store: StoreArgs,
}

impl ImportArgs {
    fn steps(&self, cluster: Cluster, id: u64, replays: bool) -> Steps {
        let mut steps = Steps::new(cluster, id, replays, self.replace || self.replace_all_imports);
        steps.replaces_all = self.replace_all_imports;
        steps
    }
}

/// Runs the command and prints its result.
pub fn run(args: &ImportArgs) -> anyhow::Result<()> {
    output::finish(args.target.json, import(args))
}

fn import(args: &ImportArgs) -> anyhow::Result<Report> {
    let url = args.source.to_str().filter(|text| is_server(text));
    let source = url.map(|url| Source::new(url, &args.access, args.scan)).transpose()?;
    let flags = [
        (args.follow, "--follow"),
        (args.scan, "--scan"),
        (args.replace_all_imports, "--replace-all-imports"),
    ];
    if let Some((_, flag)) = flags.iter().find(|(is_set, _)| *is_set && source.is_none()) {
        bail!(CodedError::usage(format!(
            "{flag} needs a running server, such as redis://HOST:6379"
        )));
    }
    if source.is_some() {
        stored::refuse_target(&args.point)?;
    }
    let cluster = Cluster::connect(args.target.endpoint()?)?;
    ensure!(
        cluster.has_level_6 || !args.replace_all_imports,
        "--replace-all-imports needs feature level 6; below it, run FLUSHALL before the import"
    );
    match source {
        Some(source) if args.follow => {
            let steps = args.steps(cluster, 0, true);
            follow::run(source, steps, args.verify, args.target.json)
        }
        Some(source) => import_server(args, &source, cluster),
        None => match Stored::open(&args.source, &args.store)? {
            Stored::Redis(input) => {
                stored::refuse_target(&args.point)?;
                import_file(args, input, cluster)
            }
            Stored::Raftkv(saved) => import_saved(args, saved, &cluster),
        },
    }
}

/// Returns whether the source is a URL, other than that of a backup or an archive.
fn is_server(source: &str) -> bool {
    let is_store = |scheme: &str| ["s3", "file"].iter().any(|it| it.eq_ignore_ascii_case(scheme));
    source.split_once("://").is_some_and(|(scheme, _)| !is_store(scheme))
}

fn import_file(args: &ImportArgs, input: Input, mut cluster: Cluster) -> anyhow::Result<Report> {
    let input = input.matching(&Patterns::new(&args.patterns));
    if args.verify {
        return verify::compare(&input, &mut cluster, Tolerance::default())?.report();
    }
    let survey = Survey::take(&input, cluster.limits, args.skip_unsupported)?;
    let mut steps = args.steps(cluster, survey.checksum, survey.commands > 0);
    copy::import_file(&mut steps, &input, &survey)?;
    Ok(survey.report(&input))
}

fn import_saved(args: &ImportArgs, saved: Saved, cluster: &Cluster) -> anyhow::Result<Report> {
    ensure!(
        cluster.has_level_6 || args.verify,
        "importing a backup or an archive needs feature level 6: update every node, then run \
         'raftkv cluster upgrade --endpoint URL'"
    );
    let patterns = Patterns::new(&args.patterns);
    let (input, index) = saved.convert(&args.point, &patterns)?;
    // A replay can take long, and the cluster's time decides which keys have expired.
    let cluster = Cluster::connect(args.target.endpoint()?)?;
    if args.verify {
        return import_file(args, input, cluster);
    }
    let input = input.matching(&patterns);
    let survey = Survey::take(&input, cluster.limits, args.skip_unsupported)?;
    let mut steps = args.steps(cluster, survey.checksum, false);
    let mut report = restore::run(&mut steps, &input, survey)?;
    report.json["index"] = index.into();
    Ok(report)
}

fn import_server(
    args: &ImportArgs,
    source: &Source,
    mut cluster: Cluster,
) -> anyhow::Result<Report> {
    let layout = source.locate()?;
    layout.doubt.iter().for_each(|doubt| output::print_note(format_args!("warning: {doubt}")));
    let snapshot = source.snapshot(&layout)?;
    // A copy of some keys must not replace an earlier copy of others, so it counts as a file.
    if args.verify || !args.patterns.is_empty() {
        if source.scans() && !args.verify {
            output::print_note(repair::GUARANTEE);
        }
        return import_file(args, snapshot.input, cluster);
    }
    let input = &snapshot.input;
    let survey = Survey::take(input, cluster.limits, args.skip_unsupported)?;
    let id = identity::find_import(&mut cluster, &layout)?;
    let mut steps = args.steps(cluster, id, false);
    let origin = Origin { layout: &layout, ids: &snapshot.ids, is_resync: false };
    let mut extras = copy::load_snapshot(&mut steps, input, &survey, origin)?;
    let mut report = survey.report(input);
    if source.scans() {
        let skips_unsupported = args.skip_unsupported;
        let mut repairer = Repairer { source, steps: &mut steps, extras, skips_unsupported };
        report.text = format!("{}\n{}", report.text, repairer.settle()?.text);
        extras = repairer.extras;
    }
    copy::finish(&mut steps, extras)?;
    Ok(report)
}
