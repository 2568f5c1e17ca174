//! `raftkv recover`: after quorum loss, turns a stopped node into a new one-node cluster.
//!
//! It is also the way back from a log entry that aborts every node; see `aborting_entry.rs`.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use raftkv_config::sources::environment::unless_empty;
use raftkv_replica::persist::forced_recovery::ForcedRecovery;
use raftkv_replica::persist::new_cluster::{NewCluster, before_gap};
use raftkv_replica::persist::old_members::OldMembers;
use raftkv_replica::timeline::Source;
use raftkv_storage::Error;
use raftkv_storage::data_dir::{Marker, Survivor};
use raftkv_storage::types::{Index, SnapshotMeta};
use raftkv_support::task;
use serde_json::json;

use super::aborting_entry::{self, AbortingEntry};
use super::backup::{summary, transfer};
use super::destination::{self, Handover};
use super::intent::{Goal, IntentArgs};
use super::restore::wait_for_clock;
use super::timeline_plan::{Plan, Saved};
use crate::output::{self, CodedError, Progress, Report};

const UNCONFIRMED: &str = "nothing was changed. Choose the survivor with the highest last term, \
    then the highest last index; stop all other nodes; then repeat this command there with --yes \
    and --replace. For a drill, copy the directory, and give --data-dir COPY --yes --copy";

/// The arguments of `raftkv recover`.
#[derive(Clone, Debug, clap::Args)]
pub struct RecoverArgs {
    /// Data directory of the stopped survivor
    #[arg(long, env = unless_empty("RAFTKV_DATA_DIR"), value_name = "DIR")]
    data_dir: PathBuf,
    /// Rewrite the directory; this cannot be undone. Without it, only show what may be lost
    #[arg(long)]
    yes: bool,
    /// Print the plan, change nothing, and succeed
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Name the log entry that aborts the process, print the plan to drop it, and change nothing
    #[arg(long, conflicts_with_all = ["yes", "drop_from"])]
    find_abort: bool,
    /// Drop this log entry and all later ones. It must be the entry that --find-abort names
    #[arg(long, value_name = "INDEX")]
    drop_from: Option<Index>,
    /// Apply the log, and print each entry first. The two flags above run this as a child process
    #[arg(long, hide = true, conflicts_with = "yes")]
    trace_entries: bool,
    /// Print the result, or the error, as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    intent: IntentArgs,
}

/// Runs the command and prints its result. If no flag says whether to act, it then fails.
pub fn run(args: &RecoverArgs) -> anyhow::Result<()> {
    if args.trace_entries {
        return aborting_entry::trace(args.data_dir.clone());
    }
    output::finish(args.json, transfer::block_on(recover(args)))?;
    ensure!(args.yes || args.dry_run || args.find_abort, UNCONFIRMED);
    Ok(())
}

async fn recover(args: &RecoverArgs) -> anyhow::Result<Report> {
    let intent = args.intent.resolve(args.yes && !args.json).await?;
    ensure!(
        intent.goal != Goal::Copy || intent.node_config.is_none(),
        CodedError::usage(
            "a recovery rewrites the directory, so --copy would take this node from its cluster; \
             copy the stopped node's directory, and give --data-dir COPY"
        )
    );
    let _handover = Handover::of(&args.data_dir, &intent).filter(|_| args.yes);
    let (own_args, is_confirmed, mut progress) = (args.clone(), args.yes, Progress::start());
    let read = task::spawn_blocking(move || prepare(&own_args));
    let (mut recovery, dropped) =
        progress.during("reading the snapshot and the log", read).await??;
    recovery.fences = intent.fences();
    let mut report = describe(&recovery);
    if let Some(entry) = dropped {
        entry.describe(recovery.last.index, &mut report);
    }
    let parent =
        SnapshotMeta { last: recovery.applied, configuration: recovery.configuration.clone() };
    let (node, roster) = (recovery.survivor.node, &recovery.view.cluster().roster);
    let (keys, time_ms) = (recovery.view.len() as u64, recovery.view.preamble().time_ms);
    let saved = Saved { name: format!("node {node}"), meta: &parent, roster, keys, time_ms };
    let mut plan = Plan::of(saved, &intent, Some(node), None).await;
    let leaves = "this directory is rewritten, and can never rejoin the old cluster; use a copy";
    plan.warnings.extend((intent.goal == Goal::Copy).then(|| leaves.to_owned()));
    report.json["plan"] = plan.json();
    if !is_confirmed {
        report.text += &format!("\n{}", plan.lines().join("\n"));
        if let Some(refusal) = plan.refusal(&intent) {
            report.text += &format!("\nrefused: {refusal}");
            report.json["refused"] = refusal.message.into();
        }
        return Ok(report);
    }
    Plan::approve(&[plan], &intent).await?;
    // The log of an earlier attempt, which has not served, lists only this node.
    let earlier = OldMembers::load(&(&args.data_dir).into())?;
    let members = earlier.or_else(|| OldMembers::of(&parent, roster));
    destination::mark(&args.data_dir, &intent, Source::Chosen, roster, members.as_ref())?;
    let new = NewCluster::draw();
    let commit = task::spawn_blocking(move || recovery.commit(new));
    let first = progress.during("writing the new snapshot", commit).await?;
    let first = first.context("recovery is incomplete, and safe to repeat")?;
    wait_for_clock(new, before_gap(first)).await;
    let next = match intent.node_config {
        Some(_) => "start this node, and then the other nodes with empty data directories",
        None => {
            "start it with 'raftkv serve'; for more voters, start it and the new, empty nodes with \
             --auto-join and one --grpc-peers that lists them all"
        }
    };
    report.text += &format!(
        "\nrecovered: node {node} is the only member of the new cluster {}\n\
         key versions continue above {}\n\
         next: {next}\n{}",
        new.id,
        first.index,
        intent.notes()
    );
    report.json["recovered"] = true.into();
    report.json["cluster"] = new.id.to_string().into();
    report.json["index"] = first.index.into();
    report.json["term"] = first.term.into();
    Ok(report)
}

/// Applies the log in memory. Also returns the first entry that is dropped, if any.
fn prepare(args: &RecoverArgs) -> anyhow::Result<(ForcedRecovery, Option<AbortingEntry>)> {
    let dir = &args.data_dir;
    let drops = args.find_abort || args.drop_from.is_some();
    let dropped = drops.then(|| aborting_entry::find(dir, args.drop_from)).transpose()?;
    let through = dropped.as_ref().map_or(Index::MAX, |entry| entry.index - 1);
    let recovery = aborting_entry::with_node_stack(|| {
        let survivor = Survivor::open(dir.clone().into(), args.yes)?;
        ForcedRecovery::prepare(survivor, through, &mut |_| {})
    })?;
    Ok((recovery.map_err(|error| advise(error, dir))?, dropped))
}

fn advise(error: Error, dir: &Path) -> anyhow::Error {
    if !error.is_damage() {
        return error.into();
    }
    if Marker::Successor.read(dir).is_ok_and(|text| text.is_some()) {
        return anyhow!(
            "{error}; this node has left a cluster, whose data is in the subdirectory superseded-*; \
             start the node, or recover that subdirectory or another survivor"
        );
    }
    anyhow!("{error}; recover another survivor, or use 'raftkv restore' with a backup")
}

fn describe(recovery: &ForcedRecovery) -> Report {
    let ForcedRecovery { survivor, last, current_term, configuration, view, .. } = recovery;
    let warnings = warnings(recovery);
    let json = json!({
        "recovered": false,
        "node": survivor.node.as_str(),
        "old_cluster": configuration.cluster.map(|id| id.to_string()),
        "last_term": last.term,
        "last_index": last.index,
        "current_term": current_term,
        "voters": summary::names(&(&configuration.voters | &configuration.outgoing)),
        "learners": summary::names(&configuration.learners),
        "keys": view.len(),
        "warnings": warnings,
    });
    let fields = "node old_cluster last_term last_index current_term voters learners keys";
    let text =
        format!("{}\nwarning: {}", summary::table(&json, fields), warnings.join("\nwarning: "));
    Report { text, json }
}

fn warnings(recovery: &ForcedRecovery) -> Vec<&'static str> {
    let ForcedRecovery { survivor, configuration, .. } = recovery;
    let is_whole = recovery.applied == recovery.last;
    let warnings = [
        (true, "acknowledged writes may be lost: all that had not reached this node"),
        (is_whole, "every entry in this log takes effect, even if it was never acknowledged"),
        (
            configuration.learners.contains(&survivor.node),
            "this node is a learner, and may be far behind the voters",
        ),
        (
            !configuration.members().contains(&survivor.node),
            "this node was removed or had not finished joining, and lacks all later writes",
        ),
        (
            survivor.is_recovering,
            "this node was recovering from disk loss or still joining, and may lack much of the log",
        ),
        (survivor.is_diverged, "this node has diverged: its data differs from the majority's"),
        (!configuration.outgoing.is_empty(), "a membership change in progress is discarded"),
    ];
    warnings.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect()
}
