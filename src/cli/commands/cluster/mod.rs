//! `raftkv cluster`: administrative commands, sent to any node over HTTP.

mod disaster;
mod plan;
mod reshard;
mod scope;
mod set_members;
mod status;
mod switch_site;
mod top;

use std::time::Duration;

use anyhow::Context;
use raftkv_api_client::responses::{ChangeResult, decode_change};
use raftkv_api_client::shards::Deployment;
use raftkv_api_client::{Endpoint, printable};
use raftkv_config::flags::units::time_in;
use raftkv_storage::types::NodeId;
use serde_json::{Value, json};

use super::remote::{self, Target};
use crate::output::{self, Progress, Report};
use scope::Scope;

/// The arguments of `raftkv cluster`.
#[derive(Clone, Debug, clap::Args)]
pub struct ClusterArgs {
    #[command(flatten)]
    target: Target,
    /// The shard to act on, counted from 0 [default: that of the named nodes; all shards for
    /// status, upgrade and sites]
    #[arg(long, global = true, value_name = "N")]
    shard: Option<u16>,
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum Action {
    /// Show each member's role, readiness, alarms, lag, version and addresses, and how many more
    /// failures the cluster tolerates. Fails if there is no leader.
    ///
    /// Without --endpoint, it asks the local node, by default at 127.0.0.1:8001
    Status {
        /// Also fail if a member is unreachable or not ready, an alarm is raised, or the cluster
        /// tolerates fewer failures than its voters should
        #[arg(long)]
        check: bool,
    },
    /// Show the busiest clients and keys, what fills the memory, and the slow log.
    ///
    /// It covers all nodes and shards. On a terminal, it refreshes until Ctrl-C. Into a pipe, and
    /// with --json, it prints once. Without --endpoint, it asks the local node
    Top(top::Top),
    /// Change the cluster's members to the given list. The command is safe to repeat.
    ///
    /// New nodes join as learners. After they have become voters, the command removes the members
    /// that are not in the list, but keeps read replicas. If all listed nodes are in one site, it
    /// also keeps the members of the other sites
    SetMembers {
        /// All wanted members, as in --grpc-peers
        #[arg(value_name = "ID=HOST:PORT,…", value_parser = set_members::Wanted::parse)]
        members: set_members::Wanted,
        /// How long to wait for a leader, for busy members, and for nodes that replace voters
        #[arg(long, value_name = "TIME", default_value = "20s")]
        #[arg(value_parser = time_in(0..=86_400_000, 1_000))]
        timeout: u64,
    },
    /// Move the voters to a standby site, without losing a write. The old site becomes the standby.
    /// Repeating it is harmless
    SwitchSite(switch_site::SwitchSite),
    /// After the main site is lost, turn a standby site into a new cluster. Writes that had not
    /// reached the standby are lost, and the old site is told to stop serving
    PromoteSite {
        #[command(flatten)]
        site: disaster::SiteArgs,
        /// Undo the promotion, unless it has superseded the old voters. The site becomes their
        /// standby again, and its later writes move to DATA_DIR/superseded-*
        #[arg(long)]
        give_up: bool,
    },
    /// After promote-site, make the old main site a standby of the new cluster. The old site's
    /// nodes move their data aside
    RejoinSite(disaster::SiteArgs),
    /// Move the data into an empty deployment with another number of shards, while clients keep
    /// working. The old nodes then redirect. The command is safe to repeat
    Reshard(reshard::Reshard),
    #[command(flatten)]
    Change(Change),
}

#[derive(Clone, Copy, Debug, clap::Subcommand)]
pub(crate) enum Change {
    /// Remove a member, unless no live quorum would be left. The node exits. Its id can join again
    /// with an empty data directory
    Remove {
        /// The node to remove
        id: NodeId,
    },
    /// Make a learner a voter. It must have caught up
    Promote {
        /// The learner
        id: NodeId,
    },
    /// Make another voter the leader
    TransferLeader {
        /// The new leader [default: the most up-to-date voter]
        id: Option<NodeId>,
    },
    /// Raise the cluster feature level. Every node and proxy must run the new version, and no node
    /// can be downgraded afterwards
    Upgrade {
        /// Raise it although proxies of an older release are connected. The next release will not
        /// serve them
        #[arg(long)]
        ignore_proxies: bool,
    },
    /// Move log time, which expires keys, back to the wall clocks. TTLs are kept
    ResetClock,
    /// Skip a command that panics, when the alarm apply_halted asks for it
    SkipEntry {
        /// The log index that the leader's alarm names. If a stopped node has answered that
        /// command, its write is undone
        index: u64,
    },
}

/// Runs the command and prints its result.
pub fn run(args: &ClusterArgs) -> anyhow::Result<()> {
    crate::runtime::start()?.block_on(async {
        match args.action {
            Action::Status { check } => status::run(&args.target, args.shard, check).await,
            Action::Top(top) => Box::pin(top.run(&args.target, args.shard)).await,
            Action::SetMembers { ref members, timeout } => {
                let timeout = Duration::from_millis(timeout);
                let changing = Box::pin(async {
                    set_members::run(members, args.target.endpoint()?, args.shard, timeout).await
                });
                let mut progress = Progress::start();
                output::finish(
                    args.target.json,
                    progress.during("changing the members", changing).await,
                )
            }
            Action::SwitchSite(switch) => {
                output::finish(args.target.json, switch.run(&args.target, args.shard).await)
            }
            Action::PromoteSite { site, give_up: true } => {
                Box::pin(site.give_up(&args.target, args.shard)).await
            }
            Action::PromoteSite { site, .. } => {
                Box::pin(site.promote(&args.target, args.shard)).await
            }
            Action::RejoinSite(site) => Box::pin(site.rejoin(&args.target, args.shard)).await,
            Action::Reshard(ref reshard) => {
                anyhow::ensure!(args.shard.is_none(), "--shard: resharding moves all shards");
                reshard.run(&args.target).await
            }
            Action::Change(change) => {
                output::finish(args.target.json, change.run(&args.target, args.shard).await)
            }
        }
    })
}

impl Change {
    async fn run(self, target: &Target, shard: Option<u16>) -> anyhow::Result<Report> {
        let endpoint = &target.endpoint()?;
        let state = format!("waiting for {endpoint} to confirm the change");
        let json = Progress::start().during(&state, Box::pin(self.route(endpoint, shard))).await?;
        Ok(Report { text: printable(&self.describe(decode_change(&json)?)), json })
    }

    fn node(self) -> Option<NodeId> {
        match self {
            Self::Remove { id } | Self::Promote { id } => Some(id),
            Self::TransferLeader { id } => id,
            Self::Upgrade { .. } | Self::ResetClock | Self::SkipEntry { .. } => None,
        }
    }

    async fn route(self, endpoint: &Endpoint, shard: Option<u16>) -> anyhow::Result<Value> {
        let node = self.node();
        let id = node.as_ref().map(NodeId::as_str);
        match (self, Scope::find(endpoint, shard, id.as_slice()).await?) {
            (Self::Upgrade { .. }, Scope::All(deployment)) => upgrade_all(self, &deployment).await,
            (_, scope) => self.send(&scope.single()?).await,
        }
    }

    pub(crate) async fn send(self, endpoint: &Endpoint) -> anyhow::Result<Value> {
        let (path, expected) = match self {
            Self::Remove { .. } => ("/cluster/remove", "changed"),
            Self::Promote { .. } => ("/cluster/promote", "changed"),
            Self::TransferLeader { .. } => ("/cluster/transfer-leader", "changed"),
            Self::Upgrade { .. } => ("/cluster/upgrade", "feature_level"),
            Self::ResetClock => ("/cluster/reset-clock", "moved_back_ms"),
            Self::SkipEntry { .. } => ("/cluster/skip-entry", "skipped_index"),
        };
        let body = match self {
            Self::Upgrade { ignore_proxies: true } => json!({ "ignore_proxies": true }),
            Self::SkipEntry { index } => json!({ "index": index }),
            _ => self.node().map_or(Value::Null, |id| json!({ "id": id.as_str() })),
        };
        remote::change(endpoint, path, &body, expected).await
    }

    fn describe(self, answer: ChangeResult) -> String {
        let now = if answer.changed { "now" } else { "already" };
        match self {
            Self::Remove { id } if answer.changed => format!("removed node {id}"),
            Self::Remove { id } => format!("node {id} is already removed"),
            Self::Promote { id } => format!("node {id} is {now} a voter"),
            Self::TransferLeader { .. } => match answer.leader {
                Some(leader) => format!("node {leader} is {now} the leader"),
                None => "leadership was transferred".to_owned(),
            },
            Self::Upgrade { .. } => {
                format!("the cluster is at feature level {}", answer.feature_level)
            }
            Self::ResetClock => format!("log time moved back by {} ms", answer.moved_back_ms),
            Self::SkipEntry { index } => {
                format!("skipped the command that panics in entry {index}")
            }
        }
    }
}

/// Upgrades the shards in order, if all are reachable. The result has the lowest of their levels.
async fn upgrade_all(upgrade: Change, deployment: &Deployment) -> anyhow::Result<Value> {
    let (mut shards, mut levels) = (Vec::new(), Vec::new());
    for (shard, node) in deployment.own.all().zip(deployment.endpoints().await?) {
        let stopped =
            || format!("the upgrade stopped at {shard}, and repeating it continues there");
        let mut answer = upgrade.send(&node).await.with_context(stopped)?;
        levels.push(decode_change(&answer).with_context(stopped)?.feature_level);
        answer["shard"] = shard.index().into();
        shards.push(answer);
    }
    Ok(json!({ "feature_level": levels.iter().min(), "shards": shards }))
}
