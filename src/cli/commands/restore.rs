//! `raftkv restore`: creates a node's data directory from a backup or an archive, or one for each
//! shard.

use std::path::{Path, PathBuf};
use std::slice;

use anyhow::ensure;
use futures_util::future::join_all;
use raftkv_archive as archive;
use raftkv_archive::{Access, Location, timestamp};
use raftkv_config::StoreArgs;
use raftkv_config::flags::store;
use raftkv_config::sources::environment::unless_empty;
use raftkv_replica::persist::backup::{Backup, Origin};
use raftkv_replica::persist::new_cluster::{NewCluster, before_gap, mark_users};
use raftkv_replica::timeline::Source;
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::timeline::Purpose;
use raftkv_storage::types::{EntryId, NodeId};
use serde_json::{Value, json};

use super::backup::later_users::UserSearch;
use super::backup::source::SavedData;
use super::backup::{newest, summary, transfer};
use super::destination::{self, Handover};
pub use super::intent::FenceArgs;
use super::intent::IntentArgs;
use super::reshard::{Created, RestoreRequest, refuse_shard};
use super::target::TargetArgs;
use super::timeline_plan::{DryRun, Planner, Saved};
use crate::output::{self, Report, quoted};

/// The arguments of `raftkv restore`.
#[derive(Clone, Debug, clap::Args)]
pub struct RestoreArgs {
    /// Path or s3:// URL of a backup, a directory of backups, a backup set or an archive, or - for
    /// standard input [default: the newest of the archive and the backups in --config]
    #[arg(value_name = "FILE|URL", value_parser = store::location())]
    #[arg(required_unless_present = "source_in")]
    file: Option<Location>,
    /// The archive and the backup directory that --config has named
    #[arg(long, hide = true, value_name = "URL", value_parser = store::location())]
    source_in: Vec<Location>,
    /// Id of the node to restore. For all shards, one id for each, separated by commas
    #[arg(long, env = unless_empty("RAFTKV_NODE_ID"), value_name = "ID")]
    #[arg(required = true, value_delimiter = ',', action = clap::ArgAction::Set)]
    node_id: Vec<NodeId>,
    /// Data directory to create. It must be missing or empty, except that --replace moves a stopped
    /// node's data to DIR/superseded-*. With several ids, each gets DIR/ID
    #[arg(long, env = unless_empty("RAFTKV_DATA_DIR"), value_name = "DIR")]
    data_dir: PathBuf,
    /// Number of shards to restore into; 1 is an unsharded cluster [default: that of the source]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=i64::from(Shard::COUNT_MAX)))]
    shards: Option<u16>,
    /// Restore only this shard, counted from 0
    #[arg(long, value_name = "N")]
    shard: Option<u16>,
    /// With --replace: also go back to the users and passwords of the restored data. By default the
    /// cluster keeps its latest ones, so that a deleted user stays deleted
    #[arg(long)]
    restore_users: bool,
    /// Print the plan, and create no directory
    #[arg(long)]
    dry_run: bool,
    /// Carry out the plan. This is the default, because a restore overwrites no data
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    /// Print the result, or the error, as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    intent: IntentArgs,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    store: Box<StoreArgs>,
}

/// A restore whose source and intent are known.
#[derive(Clone)]
struct Job {
    args: RestoreArgs,
    file: Location,
    access: Access,
    planner: Planner,
}

/// A data directory that has been created, and its source.
struct Restored {
    new: NewCluster,
    /// The new log begins after this entry.
    first: EntryId,
    keys: u64,
    /// Lines of text about the source.
    lines: String,
    source: Value,
    /// Where the directory's earlier data is.
    kept: Option<String>,
}

/// Runs the command and prints its result.
pub fn run(args: &RestoreArgs) -> anyhow::Result<()> {
    let result = transfer::block_on(restore(args));
    output::finish(args.json, result.or_else(|error| error.downcast().map(|DryRun(plan)| plan)))
}

async fn restore(args: &RestoreArgs) -> anyhow::Result<Report> {
    let intent = args.intent.resolve(!args.json && !args.dry_run).await?;
    let _handover = Handover::of(&args.data_dir, &intent).filter(|_| !args.dry_run);
    let file = match &args.file {
        Some(file) => newest::set_in(file, &args.store)?.unwrap_or_else(|| file.clone()),
        None => newest::place(&args.source_in, &args.store, &args.target)?,
    };
    ensure!(
        !intent.fences() || !archive::FlushSeries::has_one_database(&file.to_string()),
        "{file} has only the database of one FLUSHDB, so it cannot replace a cluster; bring its \
         keys back with 'raftkv import', or name a full backup"
    );
    let keeps_users = intent.fences() && !args.restore_users;
    let planner = Planner {
        runtime: tokio::runtime::Handle::current(),
        configured: intent.node_config.as_ref().map(|_| args.node_id[0]),
        intent,
        source: if args.file.is_none() { Source::Found } else { Source::Chosen },
        is_dry_run: args.dry_run,
        users: keeps_users.then_some(UserSearch { sources: Vec::new() }),
    };
    let mut job = Job { args: args.clone(), access: args.store.resolve(&file)?, file, planner };
    let is_stdin = job.file.as_path().is_some_and(|path| path == "-");
    let mut is_archive = !is_stdin && archive::is_archive(&job.file, &job.access)?;
    if let Some(users) = &mut job.planner.users {
        users.sources = places_with_later_data(args, &job.file, is_archive);
    }
    if is_archive && let Some(source) = SavedData::sharded(&job.file, &job.access, &args.target)? {
        // The operator has chosen a point in an archive exactly, so no peer's data replaces it.
        if source.is_archive() && args.target.is_given() {
            job.planner.source = Source::Chosen;
        } else if source.is_series() {
            job.planner.source = Source::Found;
        }
        return restore_shards(job, source).await;
    }
    if is_archive && let Some(file) = newest::backup_in(&job.file, &job.access, &args.target)? {
        (job.file, job.args.target, is_archive) = (file, TargetArgs::default(), false);
        job.planner.source = Source::Found;
    } else if args.target.is_given() {
        job.planner.source = Source::Chosen;
    }
    if args.shards > Some(1) || args.shard.is_some() || args.node_id.len() != 1 {
        let source = SavedData::single(&job.file, is_archive, &job.access, &job.args.target)?;
        return restore_shards(job, source).await;
    }
    let planner = job.planner.clone();
    let restored = if is_archive { from_archive(job).await? } else { from_backup(job).await? };
    Ok(report(args, &planner, restored).await)
}

/// Returns the places that may have later data than the restored one, which is in `file`.
fn places_with_later_data(
    args: &RestoreArgs,
    file: &Location,
    is_archive: bool,
) -> Vec<(Location, Access)> {
    if args.file.is_none() && !args.target.is_given() {
        return Vec::new();
    }
    let directory = |path: &Path| {
        let dir = std::path::absolute(path).ok()?.parent()?.to_owned();
        let is_scheduled = path.file_name()?.as_encoded_bytes().starts_with(b"raftkv-");
        is_scheduled.then_some(Location::Path(dir))
    };
    let own = match is_archive {
        true => args.target.is_given().then(|| file.clone()),
        false => file.as_path().and_then(directory),
    };
    let mut places = args.source_in.clone();
    places.extend(own.filter(|it| !args.source_in.contains(it)));
    let with_access = |place: Location| Some(place.clone()).zip(args.store.resolve(&place).ok());
    places.into_iter().filter_map(with_access).collect()
}

async fn report(args: &RestoreArgs, planner: &Planner, restored: Restored) -> Report {
    let intent = &planner.intent;
    let Restored { new, first, keys, lines, source, kept } = restored;
    wait_for_clock(new, before_gap(first)).await;
    let (node, cluster, dir) = (args.node_id[0], new.id, args.data_dir.display());
    let next = intent.configured_start(planner.source).unwrap_or_else(|| {
        format!(
            "run 'raftkv serve --node-id {node} --data-dir {dir}'; for more voters, give it and \
             the new, empty nodes --auto-join and one --grpc-peers that lists them all"
        )
    });
    let text = format!(
        "restored {keys} keys: node {node} is the only member of the new cluster {cluster}\n\
         {lines}key versions continue above {}\n\
         next: {next}\n\
         {}",
        first.index,
        intent.notes()
    );
    let mut json = json!({
        "node": node.as_str(),
        "cluster": cluster.to_string(),
        "index": first.index,
        "term": first.term,
        "keys": keys,
        "backup": source,
    });
    if let Some(kept) = kept {
        json["old_data"] = kept.into();
    }
    Report { text, json }
}

async fn restore_shards(job: Job, source: SavedData) -> anyhow::Result<Report> {
    let Job { args, planner, .. } = job;
    let (start, notes) = (planner.intent.configured_start(planner.source), planner.intent.notes());
    let request = RestoreRequest {
        count: args.shards,
        shard: args.shard,
        nodes: args.node_id.clone(),
        data_dir: args.data_dir.clone(),
        planner,
    };
    let (created, sources) = transfer::until_signal(move |stop| request.run(source, stop)).await?;
    join_all(created.iter().map(|it| wait_for_clock(it.new, before_gap(it.first)))).await;
    let (mut lines, sources): (Vec<_>, Vec<_>) =
        sources.into_iter().map(|it| (it.text, it.json)).unzip();
    let (mut commands, mut shards) = (Vec::new(), Vec::new());
    for Created { shard, node, dir, new, first, keys, .. } in &created {
        let name = shard.map_or("all shards".to_owned(), |shard| shard.to_string());
        let (cluster, index, dir) = (new.id.to_string(), first.index, dir.to_string_lossy());
        lines.push(format!(
            "restored {keys} keys of {name}: node {node} is the only member of the new cluster \
             {cluster}, and key versions continue above {index}"
        ));
        let flags = shard.map_or_else(String::new, |it| {
            format!(" --shards {} --shard {} --shard-peers \"$PEERS\"", it.count(), it.index())
        });
        commands
            .push(format!("  raftkv serve --node-id {node} --data-dir {}{flags}", quoted(&dir)));
        shards.push(json!({
            "shard": shard.map(Shard::index),
            "node": node.as_str(),
            "data_dir": dir,
            "cluster": cluster,
            "index": index,
            "term": first.term,
            "keys": keys,
        }));
    }
    let next = match created.iter().any(|it| it.shard.is_some()) {
        true => {
            "set PEERS to the SHARD:ID=HOST:PORT,… of all nodes, and run the following. Then start \
             each shard's other nodes with empty directories and --auto-join"
        }
        false => "run the following; for more voters, add --auto-join and a --grpc-peers of all",
    };
    let next = start.unwrap_or(format!("{next}\n{}", commands.join("\n")));
    let lines = lines.join("\n");
    let keys: u64 = created.iter().map(|it| it.keys).sum();
    let json = json!({ "keys": keys, "shards": shards, "sources": sources });
    Ok(Report { text: format!("{lines}\nnext: {next}\n{notes}"), json })
}

/// Reads the whole backup, so that a node's data never moves aside for a damaged one.
async fn verify(file: &Location, access: &Access) -> anyhow::Result<()> {
    ensure!(
        file.as_path().is_none_or(|path| path != "-" && (path.is_file() || !path.exists())),
        "the data directory has a node's data, so the backup is read twice; save it in a file"
    );
    let verify = |name: &Path, input| {
        Backup::open(name, input).and_then(Backup::verify_checksums).map_err(summary::advise)
    };
    transfer::from_backup("verified", file, access, verify).await.map(drop)
}

async fn from_backup(Job { args, file, access, planner }: Job) -> anyhow::Result<Restored> {
    let RestoreArgs { node_id, data_dir: dir, target, .. } = args;
    if planner.intent.moves_old_data && destination::check(&dir, &planner.intent)? {
        verify(&file, &access).await?;
    }
    let create = move |name: &Path, input| {
        ensure!(
            !target.is_given(),
            "{} is not an archive; --to-time, --to-index and --cluster do not apply to a backup",
            name.display()
        );
        let backup = Backup::open(name, input).map_err(summary::advise)?;
        let (source, place) = (backup.summary().clone(), &(&dir).into());
        refuse_shard(&source.preamble.cluster)?;
        summary::check_complete(&source.preamble.cluster)?;
        destination::check(&dir, &planner.intent)?;
        let (name, Origin { meta, created_ms, .. }) = (name.display().to_string(), &source.origin);
        let (roster, keys) = (&*source.preamble.cluster.roster, source.keys);
        let saved = Saved { name, meta, roster, keys, time_ms: *created_ms };
        planner.propose([saved], slice::from_ref(&dir))?;
        let (new, fences) = (NewCluster::draw(), planner.intent.fences());
        let create = || backup.create(place, node_id[0], new, fences).map_err(summary::advise);
        let (first, kept) = planner.fill((&dir, node_id[0]), Some(meta), roster, create)?;
        mark_users(place, &source.preamble.cluster);
        planner.keep_later_users((&dir, node_id[0]), (meta, roster), &source.preamble.cluster)?;
        Ok((source, new, first, kept))
    };
    let ((found, new, first, kept), bytes) =
        transfer::from_backup("restored", &file, &access, create).await?;
    summary::warn_if_stale(&found);
    let source = summary::json(file.to_string().as_ref(), &found, bytes);
    Ok(Restored { new, first, keys: found.keys, lines: String::new(), source, kept })
}

async fn from_archive(Job { args, file, access, planner }: Job) -> anyhow::Result<Restored> {
    let dir = args.data_dir;
    destination::check(&dir, &planner.intent)?;
    transfer::until_signal(move |stop| {
        let replayed = args.target.replay(&file, &access, stop)?;
        refuse_shard(replayed.keyspace.cluster())?;
        summary::check_complete(replayed.keyspace.cluster())?;
        let (roster, meta) = (&*replayed.keyspace.cluster().roster, &replayed.meta);
        let (view, time_ms) = (replayed.keyspace.view(), replayed.keyspace.time_ms());
        let keys = view.len() as u64;
        let saved = Saved { name: file.to_string(), meta, roster, keys, time_ms };
        planner.propose([saved], slice::from_ref(&dir))?;
        let (digest, time) = (format!("{:032x}", view.into_digest()), timestamp(time_ms));
        let (cluster, index) = (replayed.cluster.to_string(), meta.last.index);
        let source = json!({
            "file": file.to_string(),
            "cluster": cluster,
            "base_index": replayed.base.index,
            "index": index,
            "term": meta.last.term,
            "log_time": time,
            "feature_level": replayed.keyspace.cluster().level.0,
            "keys": keys,
            "digest": digest,
        });
        let lines = format!("from cluster {cluster} at index {index} ({time}), digest {digest}\n");
        let (new, view) = (NewCluster::draw(), replayed.keyspace.view());
        let purpose = Purpose::of_request(planner.intent.fences());
        let create = || Ok(new.create(&(&dir).into(), args.node_id[0], meta, view, purpose)?);
        let (first, kept) = planner.fill((&dir, args.node_id[0]), Some(meta), roster, create)?;
        let state = replayed.keyspace.cluster();
        planner.keep_later_users((&dir, args.node_id[0]), (meta, roster), state)?;
        Ok(Restored { new, first, keys, lines, source, kept })
    })
    .await
}

/// Waits until a later restore would get higher log indexes than `new`, as they derive from the
/// wall clock. Warns if the clock is behind.
pub async fn wait_for_clock(new: NewCluster, old: EntryId) {
    if new.is_clock_behind(old) {
        output::print_note(
            "warning: this machine's clock is behind. New key versions are above those in this \
             data, but may be below those of another restored cluster",
        );
    }
    tokio::time::sleep(new.start_delay(old)).await;
}
