//! `raftkv archive`: tools for a log archive. Only `base` writes, and needs a running cluster.

mod base;
pub(crate) mod calls;
mod find;
mod status;
mod verify;

use std::time::Duration;

use raftkv_archive::{Access, Archive, Catalog, Group, Layout, Location};
use raftkv_config::StoreArgs;
use raftkv_config::flags::store;
use raftkv_config::flags::units::time_in;
use raftkv_config::sources::environment::unless_empty;
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::types::ClusterId;
use serde_json::{Value, json};

use super::target::{cluster_id, parse_time};
use crate::output::{self, Report};

#[derive(Debug, clap::Args)]
pub struct ArchiveArgs {
    #[command(subcommand)]
    tool: Tool,
}

#[derive(Debug, clap::Subcommand)]
enum Tool {
    /// Print the periods that can be restored, and the gaps
    Status(Source),
    /// Read every object in the archive, and check that replaying the log from each base (a full
    /// copy of the data) gives the next base
    Verify {
        /// Only what a restore to this time or a later one needs, such as the part after a known
        /// gap. It needs a zone: 2027-01-31T09:30:00Z
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        since: Option<u64>,
        #[command(flatten)]
        source: Source,
    },
    /// Print the index and time of logged commands, to choose the target of a restore. Fails if
    /// none matches
    Find {
        #[command(flatten)]
        filter: find::Filter,
        #[command(flatten)]
        source: Source,
    },
    /// Ask the running cluster to add a base (a full copy of its data) to the archive, and wait
    /// until the base is stored
    #[command(mut_arg("cluster", |it| it.help("Id of the cluster [default: the last to write]")))]
    Base {
        /// How long to wait
        #[arg(long, value_name = "TIME", default_value = "10m")]
        #[arg(value_parser = time_in(1_000..=86_400_000, 1_000))]
        timeout: u64,
        #[command(flatten)]
        source: Source,
    },
}

#[derive(Debug, clap::Args)]
struct Source {
    /// The archive: a directory or s3://BUCKET/PREFIX
    #[arg(env = unless_empty("RAFTKV_ARCHIVE"), value_parser = store::location())]
    #[arg(hide_env_values = true)]
    url: Location,
    /// Id of one cluster in the archive [default: all]
    #[arg(long, value_name = "ID", value_parser = cluster_id)]
    cluster: Option<ClusterId>,
    /// Print the result, or the error, as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    store: StoreArgs,
}

impl Tool {
    fn run(&self, source: &Source) -> anyhow::Result<Findings> {
        let access = source.store.resolve(&source.url)?;
        let root = Group::root(source.url.clone(), Archive::open(&source.url, &access)?);
        let run = |group: &Group| self.run_on(&group.archive.catalogs(source.cluster)?, &access);
        let mut layouts = root.layouts()?;
        layouts.retain(|layout| layout.has_log);
        if layouts.iter().all(|layout| layout.groups.len() == 1) {
            return run(&root);
        }
        let (mut texts, mut shards, mut problems) = (Vec::new(), Vec::new(), Vec::new());
        for group in self.choose(layouts, source.cluster)? {
            let name = group.shard.map_or("unsharded".to_owned(), |shard| shard.to_string());
            if matches!(self, Self::Find { .. }) {
                output::print_note(format_args!("searching {}", group.location));
            }
            let Findings { mut report, problems: own } = run(&group).unwrap_or_else(|error| {
                let report = Report { text: "failed".to_owned(), json: json!({}) };
                Findings { report, problems: vec![output::with_causes(&error)] }
            });
            texts.push(format!("{name}: {}\n{}", group.location, report.text));
            problems.extend(own.iter().map(|problem| format!("{name}: {problem}")));
            report.json["shard"] = group.shard.map(Shard::index).into();
            report.json["shard_count"] = group.shard.map_or(1, Shard::count).into();
            report.json["url"] = group.location.to_string().into();
            shards.push(report.json);
        }
        let report = Report { text: texts.join("\n\n"), json: json!({ "shards": shards }) };
        Ok(Findings { report, problems })
    }

    /// Returns the folders of a sharded archive that the tool concerns.
    fn choose(
        &self,
        layouts: Vec<Layout>,
        cluster: Option<ClusterId>,
    ) -> anyhow::Result<Vec<Group>> {
        if let Some(id) = cluster {
            for group in layouts.into_iter().flat_map(|layout| layout.groups) {
                if group.archive.clusters()?.iter().any(|folder| folder.id() == id) {
                    return Ok(vec![group]);
                }
            }
            anyhow::bail!("no shard of the archive has the cluster {id}");
        }
        // Skip the layouts that ended before `since_ms`, as after a resharding. Keep the newest.
        let since_ms = match self {
            Self::Base { .. } => Some(u64::MAX),
            Self::Verify { since, .. } => *since,
            Self::Status(_) | Self::Find { .. } => None,
        };
        let Some(since_ms) = since_ms.filter(|_| layouts.len() > 1) else {
            return Ok(layouts.into_iter().flat_map(|layout| layout.groups).collect());
        };
        let ends = layouts.iter().map(Layout::end_ms).collect::<Result<Vec<_>, _>>()?;
        let since_ms = ends.iter().max().map_or(0, |latest| since_ms.min(*latest));
        let chosen = layouts.into_iter().zip(ends).filter(|(_, end_ms)| *end_ms >= since_ms);
        Ok(chosen.flat_map(|(layout, _)| layout.groups).collect())
    }

    fn run_on(&self, catalogs: &[Catalog], access: &Access) -> anyhow::Result<Findings> {
        match self {
            Self::Status(_) => status::run(catalogs, access),
            Self::Verify { since, .. } => verify::run(catalogs, since.unwrap_or(0)),
            Self::Find { filter, .. } => find::run(catalogs, filter),
            Self::Base { timeout, .. } => base::run(catalogs, Duration::from_millis(*timeout)),
        }
    }
}

/// A report that is printed even if the command fails.
struct Findings {
    report: Report,
    /// The command exits with an error unless this is empty.
    problems: Vec<String>,
}

/// Runs the command and prints its result.
pub fn run(args: &ArchiveArgs) -> anyhow::Result<()> {
    let (Tool::Status(source)
    | Tool::Verify { source, .. }
    | Tool::Find { source, .. }
    | Tool::Base { source, .. }) = &args.tool;
    let Findings { mut report, mut problems } = match args.tool.run(source) {
        Ok(findings) => findings,
        Err(error) => return output::finish(source.json, Err(error)),
    };
    if matches!(args.tool, Tool::Find { .. }) && !find::has_match(&report.json) {
        problems.push("no archived command matches; check the filters and the period".to_owned());
    }
    let failure = problems.first().map(|first| match problems.len() {
        1 => first.clone(),
        count => format!("{count} problems; the first: {first}"),
    });
    if let Some(message) = &failure {
        (report.json["error"], report.json["message"]) = ("failed".into(), message[..].into());
    }
    if problems.len() > 1 {
        problems.iter().for_each(|it| output::print_note(format_args!("problem: {it}")));
    }
    report.json["problems"] = Value::from(problems);
    output::finish(source.json, Ok(report))?;
    failure.map_or(Ok(()), |message| Err(anyhow::anyhow!(message)))
}
