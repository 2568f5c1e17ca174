//! The plan that `restore`, `recover` and `promote-site` print before they start a timeline.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{bail, ensure};
use futures_util::future::join_all;
use raftkv_api_client::printable;
use raftkv_archive::timestamp;
use raftkv_replica::persist::old_members::OldMembers;
use raftkv_replica::timeline::Source;
use raftkv_storage::keyspace::ClusterState;
use raftkv_storage::members::Roster;
use raftkv_storage::types::{EntryId, NodeId, SnapshotMeta};
use serde_json::{Value, json};
use tokio::runtime::Handle;

use super::backup::later_users::UserSearch;
use super::destination;
use super::intent::{Goal, Intent};
pub(super) use super::old_nodes::ASK_TIMEOUT;
use super::old_nodes::{Inquiry, OldNode, Seen};
use crate::output::{self, CodedError, Report, print_note};

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) parent: String,
    /// The node, backup or archive whose log is used, and the end of that log.
    pub(super) source: String,
    pub(super) last: EntryId,
    /// The nodes that will be told to stop; `None` for a copy.
    pub(super) fenced: Option<Vec<String>>,
    pub(super) warnings: Vec<String>,
    /// Present if the data comes from files, and not from running nodes.
    pub(super) stored: Option<StoredFacts>,
}

#[derive(Debug)]
pub(super) struct StoredFacts {
    keys: u64,
    time_ms: u64,
    nodes: Vec<OldNode>,
    /// The facts that the command cannot know, as clauses.
    unknown: Vec<&'static str>,
}

/// The backup, the archive or the survivor's log of one Raft group.
pub(super) struct Saved<'a> {
    pub(super) name: String,
    pub(super) meta: &'a SnapshotMeta,
    pub(super) roster: &'a Roster,
    pub(super) keys: u64,
    /// When a backup was taken, or else the time of the last entry, in Unix milliseconds.
    pub(super) time_ms: u64,
}

/// Returns the warning for the replacement of an automatic restore, whose `parent` may be live.
pub(super) fn also_fences(parent: &str) -> String {
    format!(
        "the old cluster was restored automatically from cluster {parent}, which will be fenced \
         too if it still runs"
    )
}

impl Plan {
    /// Returns the plan for stored data. [`Inquiry`] explains `survivor` and `joiner`.
    pub(super) async fn of(
        saved: Saved<'_>,
        intent: &Intent,
        survivor: Option<NodeId>,
        joiner: Option<NodeId>,
    ) -> Self {
        let Saved { name: source, meta: old, roster, keys, time_ms } = saved;
        let (fences, access) = (intent.fences(), &intent.access);
        let joiner = joiner.filter(|id| old.configuration.members().contains(id));
        let nodes = Inquiry { old, roster, access, fences, survivor, joiner }.run().await;
        let mut warnings = Vec::from_iter(nodes.iter().filter_map(|it| it.warning.clone()));
        let watched = roster.watched().first().filter(|_| fences);
        warnings.extend(watched.map(|it| also_fences(&it.0.to_string())));
        let has_silent = nodes.iter().any(|it| it.seen == Seen::Silent);
        let unknown = [
            (has_silent, "whether the nodes that do not answer are down, or serve out of reach"),
            (fences, "whether the cluster has moved to other addresses since"),
            (true, "whether another server has newer data"),
        ];
        let unknown = unknown.into_iter().filter_map(|(holds, it)| holds.then_some(it)).collect();
        let parent = old.configuration.cluster.map(|id| id.to_string()).unwrap_or_default();
        let fenced = fences.then(|| nodes.iter().map(|it| it.id.clone()).collect());
        let stored = Some(StoredFacts { keys, time_ms, nodes, unknown });
        Self { parent, source, last: old.last, fenced, warnings, stored }
    }

    /// Returns a clause about a node that serves, or that cannot be asked whether it does.
    fn obstacle(&self) -> Option<String> {
        let find = |seen| self.stored.as_ref()?.nodes.iter().find(|it| it.seen == seen);
        let OldNode { id, address, seen, .. } = find(Seen::Serving).or(find(Seen::Unreadable))?;
        Some(printable(&match seen {
            Seen::Serving => format!("node {id} serves at {address}"),
            _ => format!("node {id} runs at {address} (to ask it, give --config or --cacert)"),
        }))
    }

    /// Returns why `--replace` refuses the plan, if it does.
    pub(super) fn refusal(&self, intent: &Intent) -> Option<CodedError> {
        let obstacle = self.obstacle().filter(|_| intent.goal == Goal::Replace)?;
        let message = format!(
            "--replace never takes over from a cluster that may be serving, and {obstacle}. For a \
             drill, use --copy. To replace that cluster and lose its later writes, stop all of its \
             nodes and repeat this command, or add --fence-old-cluster"
        );
        Some(CodedError { code: "old_cluster_serves".to_owned(), message })
    }

    /// Prints the plans. Fails if the flags or the operator do not allow them.
    pub(super) async fn approve(plans: &[Self], intent: &Intent) -> anyhow::Result<()> {
        plans.iter().for_each(Self::announce);
        if let Some(refusal) = plans.iter().find_map(|plan| plan.refusal(intent)) {
            bail!(CodedError { message: format!("nothing was changed: {refusal}"), ..refusal });
        }
        if let Some(obstacle) = plans.iter().find_map(Self::obstacle)
            && intent.goal == Goal::Override
            && intent.may_ask
        {
            let question = format!(
                "The old cluster may be in use: {obstacle}.\nIt will stop for good when the new \
                 node starts, and its later writes will be lost. Continue? [y/N]"
            );
            let answer = output::ask(&question).await?;
            ensure!(
                matches!(&*answer, "y" | "yes"),
                "nothing was changed; for a drill, use --copy"
            );
        }
        Ok(())
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let Self { parent, source, last: EntryId { term, index }, .. } = self;
        let (action, lost, fenced) = match &self.fenced {
            Some(nodes) => (
                format!("replace cluster {parent}"),
                "all later writes, even if they were acknowledged",
                format!(
                    "the old nodes ({}), once the new cluster serves; also any deployment into \
                     which they were later resharded",
                    nodes.join(", ")
                ),
            ),
            None => (
                format!("copy cluster {parent} into a new deployment"),
                "all later writes, in the copy only",
                "no node".to_owned(),
            ),
        };
        let lines = [
            format!("plan: {action}"),
            format!("  log used: {source}, up to term {term} and index {index}"),
            format!("  lost: {lost}"),
            format!("  fenced: {fenced}"),
        ];
        let warnings = self.warnings.iter().map(|warning| format!("warning: {warning}"));
        let facts = self.stored.iter().flat_map(StoredFacts::lines);
        lines.into_iter().chain(facts).chain(warnings).map(|line| printable(&line)).collect()
    }

    pub(super) fn json(&self) -> Value {
        let mut json = json!({
            "purpose": if self.fenced.is_some() { "replacement" } else { "copy" },
            "parent": self.parent,
            "source": self.source,
            "last_term": self.last.term,
            "last_index": self.last.index,
            "fenced": self.fenced.as_deref().unwrap_or_default(),
            "warnings": self.warnings,
        });
        if let Some(StoredFacts { keys, time_ms, nodes, unknown }) = &self.stored {
            (json["keys"], json["time"]) = (json!(keys), json!(timestamp(*time_ms)));
            (json["old_nodes"], json["unknown"]) = (json!(nodes), json!(unknown));
        }
        json
    }

    /// Prints the plan of a command that is about to act. Standard output is kept for the result.
    pub(super) fn announce(&self) {
        print_note(self.lines().join("\n"));
    }
}

impl StoredFacts {
    fn lines(&self) -> Vec<String> {
        let (keys, time) = (self.keys, timestamp(self.time_ms));
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let age = now.checked_sub(Duration::from_millis(self.time_ms));
        let age =
            age.map_or("ahead of this machine's clock".into(), |it| describe_age(it.as_secs()));
        let node = |OldNode { id, address, seen, .. }: &OldNode| {
            let state = match seen {
                Seen::NotAsked => "",
                Seen::Silent => ", does not answer",
                Seen::Unreadable => ", runs",
                Seen::Idle => ", runs, and does not serve the old cluster",
                Seen::Serving => ", serves",
            };
            format!("  old node: {id} at {address}{state}")
        };
        let data = format!("  data: {} as of {time} ({age})", counted(keys, "key"));
        let unknown = self.unknown.iter().map(|it| format!("  unknown: {it}"));
        [data].into_iter().chain(self.nodes.iter().map(node)).chain(unknown).collect()
    }
}

fn describe_age(seconds: u64) -> String {
    let units = [(86_400, "day"), (3_600, "hour"), (60, "minute")];
    let unit = units.into_iter().find(|(length, _)| seconds >= 2 * length);
    let (length, name) = unit.unwrap_or((1, "second"));
    counted(seconds / length, name) + " old"
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Ends a restore with `--dry-run` at the point where it would begin to write. It is no failure.
#[derive(Debug, thiserror::Error)]
#[error("nothing was changed")]
pub(super) struct DryRun(pub(super) Report);

/// Makes the plans of a restore and prepares its directories, on the thread that reads its source.
#[derive(Clone)]
pub(super) struct Planner {
    pub(super) runtime: Handle,
    pub(super) intent: Intent,
    pub(super) source: Source,
    /// The node, if it restores with its own configuration, which names its peers.
    pub(super) configured: Option<NodeId>,
    pub(super) is_dry_run: bool,
    /// Present if the new cluster keeps the latest users of the old one.
    pub(super) users: Option<UserSearch>,
}

impl Planner {
    /// Has the plan for each part of the source approved. For `--dry-run`, fails with [`DryRun`].
    pub(super) fn propose<'a>(
        &self,
        parts: impl IntoIterator<Item = Saved<'a>>,
        dirs: &[PathBuf],
    ) -> anyhow::Result<()> {
        let can_join = self.source == Source::Found && self.intent.goal == Goal::Replace;
        let joiner = self.configured.filter(|_| can_join);
        let plans = parts.into_iter().map(|it| Plan::of(it, &self.intent, None, joiner));
        let mut plans = self.runtime.block_on(join_all(plans));
        for dir in dirs {
            if destination::check(dir, &self.intent)?
                && let Some(plan) = plans.last_mut()
            {
                plan.warnings.push(format!(
                    "{} has a node's data, which moves to a subdirectory superseded-*; if that \
                     data is intact, 'raftkv recover' on it would keep its later writes",
                    std::path::absolute(dir)?.display()
                ));
            }
        }
        if !self.is_dry_run {
            return self.runtime.block_on(Plan::approve(&plans, &self.intent));
        }
        let mut lines = Vec::from_iter(plans.iter().flat_map(Plan::lines));
        let mut json = json!({ "plans": Vec::from_iter(plans.iter().map(Plan::json)) });
        if let Some(refusal) = plans.iter().find_map(|plan| plan.refusal(&self.intent)) {
            lines.push(format!("refused: {refusal}"));
            json["refused"] = refusal.message.into();
        }
        Err(DryRun(Report { text: lines.join("\n") + "\nnothing was changed", json }).into())
    }

    /// Gives a filled directory the old cluster's latest users. `state` is the restored state at
    /// `meta`. Other shards than the first copy their users from that one.
    pub(super) fn keep_later_users(
        &self,
        node: (&Path, NodeId),
        (meta, roster): (&SnapshotMeta, &Roster),
        state: &ClusterState,
    ) -> anyhow::Result<()> {
        let decides_users = state.shard.is_none_or(|it| it.shard.index() == 0);
        let search = self.users.as_ref().filter(|_| decides_users);
        search.map_or(Ok(()), |search| search.carry_over(node, (meta, roster), &state.users))
    }

    /// See [`destination::fill`]. `parent` is absent if the new group has other slots.
    pub(super) fn fill<T>(
        &self,
        (dir, node): (&Path, NodeId),
        parent: Option<&SnapshotMeta>,
        roster: &Roster,
        create: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<(T, Option<String>)> {
        let members = parent.and_then(|meta| OldMembers::of(meta, roster));
        let members = members.map(|it| it.or_later_in(&dir.into(), node));
        destination::fill(dir, &self.intent, self.source, roster, members.as_ref(), create)
    }
}
