//! `raftkv restore`: creates the data directory of a new one-node cluster from a backup or an
//! archive, or one for each shard.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use futures_util::future::join_all;
use raftkv_archive as archive;
use raftkv_archive::{Access, Location, timestamp};
use raftkv_config::StoreArgs;
use raftkv_config::flags::store;
use raftkv_config::sources::environment::unless_empty;
use raftkv_replica::persist::backup::Backup;
use raftkv_replica::persist::new_cluster::{NewCluster, before_gap, mark_users};
use raftkv_storage::data_dir;
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::timeline::Purpose;
use raftkv_storage::types::{EntryId, NodeId};
use serde_json::{Value, json};

use super::backup::source::SavedData;
use super::backup::{summary, transfer};
use super::reshard::{Created, RestoreRequest, refuse_shard};
use super::target::TargetArgs;
use super::timeline_plan::{DryRun, Planner};
use crate::output::{self, Report, quoted};

// The flag that says whether the source's cluster is fenced.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct FenceArgs {
    /// Replace the old cluster: its nodes stop once the new one serves and reaches them, and
    /// keep their data. Omit it for a trial or a copy
    #[arg(long)]
    pub fence_old_cluster: bool,
}

impl FenceArgs {
    /// Returns the last lines of a command's report.
    pub fn notes(self) -> String {
        let fence = match self.fence_old_cluster {
            true => "the old cluster's nodes stop serving once the new one reaches them",
            false => "without --fence-old-cluster, the old cluster serves too if its nodes run",
        };
        format!(
            "note: {fence}\n\
             note: with --grpc-peers, it serves once a majority of the named nodes has joined it"
        )
    }
}

/// The arguments of `raftkv restore`.
#[derive(Clone, Debug, clap::Args)]
pub struct RestoreArgs {
    /// Path or s3:// URL of a backup, a backup set or an archive, or - for standard input
    #[arg(value_name = "FILE|URL", value_parser = store::location())]
    file: Location,
    /// Id of the new cluster's first node. For all shards, one id for each, separated by commas
    #[arg(long, env = unless_empty("RAFTKV_NODE_ID"), value_name = "ID")]
    #[arg(required = true, value_delimiter = ',', action = clap::ArgAction::Set)]
    node_id: Vec<NodeId>,
    /// Data directory to create. It must be missing or empty. With several ids, each gets DIR/ID
    #[arg(long, env = unless_empty("RAFTKV_DATA_DIR"), value_name = "DIR")]
    data_dir: PathBuf,
    /// Number of shards to restore into; 1 is an unsharded cluster [default: that of the source]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=i64::from(Shard::COUNT_MAX)))]
    shards: Option<u16>,
    /// Restore only this shard, counted from 0
    #[arg(long, value_name = "N")]
    shard: Option<u16>,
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
    fence: FenceArgs,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    store: Box<StoreArgs>,
}

impl RestoreArgs {
    fn planner(&self) -> Planner {
        let runtime = tokio::runtime::Handle::current();
        Planner { runtime, fences: self.fence.fence_old_cluster, is_dry_run: self.dry_run }
    }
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
}

/// Runs the command and prints its result.
pub fn run(args: &RestoreArgs) -> anyhow::Result<()> {
    let result = transfer::block_on(restore(args));
    output::finish(args.json, result.or_else(|error| error.downcast().map(|DryRun(plan)| plan)))
}

async fn restore(args: &RestoreArgs) -> anyhow::Result<Report> {
    let access = args.store.resolve(&args.file)?;
    let is_stdin = args.file.as_path().is_some_and(|path| path == "-");
    let is_archive = !is_stdin && archive::is_archive(&args.file, &access)?;
    if is_archive && let Some(source) = SavedData::sharded(&args.file, &access, &args.target)? {
        return restore_shards(args, source).await;
    }
    if args.shards > Some(1) || args.shard.is_some() || args.node_id.len() != 1 {
        let source = SavedData::single(&args.file, is_archive, &access, &args.target)?;
        return restore_shards(args, source).await;
    }
    let restored = if is_archive {
        from_archive(args.clone(), access).await?
    } else {
        from_backup(args, &access).await?
    };
    let Restored { new, first, keys, lines, source } = restored;
    wait_for_clock(new, before_gap(first)).await;
    let (node, cluster, dir) = (args.node_id[0], new.id, args.data_dir.display());
    let text = format!(
        "restored {keys} keys: node {node} is the only member of the new cluster {cluster}\n\
         {lines}key versions continue above {}\n\
         next: run 'raftkv serve --node-id {node} --data-dir {dir}', then add nodes with --join\n\
         {}",
        first.index,
        args.fence.notes()
    );
    let json = json!({
        "node": node.as_str(),
        "cluster": cluster.to_string(),
        "index": first.index,
        "term": first.term,
        "keys": keys,
        "backup": source,
    });
    Ok(Report { text, json })
}

async fn restore_shards(args: &RestoreArgs, source: SavedData) -> anyhow::Result<Report> {
    let request = RestoreRequest {
        count: args.shards,
        shard: args.shard,
        nodes: args.node_id.clone(),
        data_dir: args.data_dir.clone(),
        planner: args.planner(),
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
        false => "run the following, then add nodes with --join",
    };
    let (lines, commands, notes) = (lines.join("\n"), commands.join("\n"), args.fence.notes());
    let keys: u64 = created.iter().map(|it| it.keys).sum();
    let json = json!({ "keys": keys, "shards": shards, "sources": sources });
    Ok(Report { text: format!("{lines}\nnext: {next}\n{commands}\n{notes}"), json })
}

async fn from_backup(args: &RestoreArgs, access: &Access) -> anyhow::Result<Restored> {
    let (node, dir, has_target) =
        (args.node_id[0], (&args.data_dir).into(), args.target.is_given());
    let planner = args.planner();
    let create = move |name: &Path, input| {
        ensure!(
            !has_target,
            "{} is not an archive; --to-time, --to-index and --cluster do not apply to a backup",
            name.display()
        );
        let backup = Backup::open(name, input).map_err(summary::advise)?;
        let (source, new) = (backup.summary().clone(), NewCluster::draw());
        refuse_shard(&source.preamble.cluster)?;
        summary::check_complete(&source.preamble.cluster)?;
        data_dir::check_unused(&dir)?;
        let roster = &*source.preamble.cluster.roster;
        planner.propose([(name.display().to_string(), &source.origin.meta, roster)])?;
        let first = backup.create(&dir, node, new, planner.fences).map_err(summary::advise)?;
        mark_users(&dir, &source.preamble.cluster);
        Ok((source, new, first))
    };
    let ((found, new, first), bytes) =
        transfer::from_backup("restored", &args.file, access, create).await?;
    summary::warn_if_stale(&found);
    let source = summary::json(args.file.to_string().as_ref(), &found, bytes);
    Ok(Restored { new, first, keys: found.keys, lines: String::new(), source })
}

async fn from_archive(args: RestoreArgs, access: Access) -> anyhow::Result<Restored> {
    let (planner, dir) = (args.planner(), args.data_dir.into());
    data_dir::check_unused(&dir)?;
    transfer::until_signal(move |stop| {
        let replayed = args.target.replay(&args.file, &access, stop)?;
        refuse_shard(replayed.keyspace.cluster())?;
        summary::check_complete(replayed.keyspace.cluster())?;
        let roster = &*replayed.keyspace.cluster().roster;
        planner.propose([(args.file.to_string(), &replayed.meta, roster)])?;
        let (view, old) = (replayed.keyspace.view(), replayed.meta.last);
        let (keys, digest) = (view.len() as u64, format!("{:032x}", view.into_digest()));
        let (index, time) = (old.index, timestamp(replayed.keyspace.time_ms()));
        let cluster = replayed.cluster.to_string();
        let source = json!({
            "file": args.file.to_string(),
            "cluster": cluster,
            "base_index": replayed.base.index,
            "index": index,
            "term": old.term,
            "log_time": time,
            "feature_level": replayed.keyspace.cluster().level.0,
            "keys": keys,
            "digest": digest,
        });
        let lines = format!("from cluster {cluster} at index {index} ({time}), digest {digest}\n");
        let new = NewCluster::draw();
        let (view, purpose) = (replayed.keyspace.view(), Purpose::of_request(planner.fences));
        let first = new.create(&dir, args.node_id[0], &replayed.meta, view, purpose)?;
        Ok(Restored { new, first, keys, lines, source })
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
