//! The flags of `restore` and `recover` that say what is to become of the old cluster.

use std::path::{Path, PathBuf};

use anyhow::bail;
use raftkv_api_client::Access;
use raftkv_replica::timeline::Source;

use super::remote::Login;
use crate::output::{self, CodedError, quoted};

const PEERS_NOTE: &str =
    "note: with --grpc-peers, it serves once a majority of the cluster's nodes has joined it";

// The flag that says whether the source's cluster is fenced.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct FenceArgs {
    /// Override the rule of --replace: take over even from a cluster that serves. Its nodes stop
    /// for good once the new one reaches them, and keep their data
    #[arg(long)]
    pub fence_old_cluster: bool,
}

impl FenceArgs {
    /// Returns the last lines of a command's report.
    pub fn notes(self) -> String {
        let fence = match self.fence_old_cluster {
            true => "the old cluster's nodes stop serving once the new one reaches them",
            false => {
                "without --replace or --fence-old-cluster, the old cluster serves too if its nodes run"
            }
        };
        format!("note: {fence}\n{PEERS_NOTE}")
    }
}

// The login has no variables: those that are set for other commands must not reach these two.
#[derive(Clone, Debug, clap::Args)]
#[command(mut_args(Login::without_variable))]
pub(super) struct IntentArgs {
    /// Make an independent copy, such as for a drill. It stops no other cluster
    #[arg(long, conflicts_with_all = ["replace", "fence_old_cluster"])]
    copy: bool,
    /// Take the place of the old cluster, and lose its later writes. It never takes over from a
    /// cluster that it sees serving, now or at the node's first start
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    fence: FenceArgs,
    /// The node's configuration file, if --config has named one
    #[arg(long, hide = true, value_name = "FILE")]
    node_config: Option<PathBuf>,
    #[command(flatten)]
    login: Login,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    /// No flag says it. The result is a copy.
    Unstated,
    Copy,
    /// Take over, unless the old cluster is seen serving.
    Replace,
    /// Take over in any case.
    Override,
}

/// The operator's request, from the flags or from an answer on the terminal.
#[derive(Clone)]
pub(super) struct Intent {
    pub(super) goal: Goal,
    /// Whether a restore moves a stopped node's data aside, instead of refusing its directory.
    pub(super) moves_old_data: bool,
    pub(super) node_config: Option<PathBuf>,
    /// For asking the old nodes whether they serve.
    pub(super) access: Access,
    pub(super) may_ask: bool,
}

impl IntentArgs {
    /// Returns the intent. `may_ask` permits questions, which are asked only on a terminal.
    pub(super) async fn resolve(&self, may_ask: bool) -> anyhow::Result<Intent> {
        let (may_ask, access) = (may_ask && output::is_interactive(), self.login.access()?);
        let goal = match self {
            Self { fence: FenceArgs { fence_old_cluster: true }, .. } => Goal::Override,
            Self { replace: true, .. } => Goal::Replace,
            Self { copy: true, .. } => Goal::Copy,
            _ if may_ask => ask_for_goal().await?,
            _ => Goal::Unstated,
        };
        let moves_old_data = self.replace || goal == Goal::Replace;
        Ok(Intent { goal, moves_old_data, node_config: self.node_config.clone(), access, may_ask })
    }
}

async fn ask_for_goal() -> anyhow::Result<Goal> {
    let question = "What is the new cluster for?\n  \
        copy     It runs beside the old cluster, such as for a drill, and stops nobody.\n  \
        replace  It takes the place of an old cluster that no longer serves.\n\
        Type copy or replace:";
    match output::ask(question).await?.trim_start_matches('-') {
        "copy" => Ok(Goal::Copy),
        "replace" => Ok(Goal::Replace),
        _ => bail!(CodedError::usage("nothing was changed; give --copy or --replace")),
    }
}

impl Intent {
    /// Returns whether the new cluster tells the old nodes to stop.
    pub(super) fn fences(&self) -> bool {
        matches!(self.goal, Goal::Replace | Goal::Override)
    }

    /// Returns the next step for a node with a configuration file.
    pub(super) fn configured_start(&self, source: Source) -> Option<String> {
        let compares = source != Source::Chosen && self.moves_old_data;
        let peers = if compares { "in the same way" } else { "from this same data" };
        let file = self.node_config.as_deref().map(Path::to_string_lossy)?;
        Some(format!(
            "start the node with 'systemctl start raftkv' or 'raftkv serve --config {}', together \
             with the other nodes, whose data directories must be restored {peers}, or empty",
            quoted(&file)
        ))
    }

    /// Returns the last lines of a command's report.
    pub(super) fn notes(&self) -> String {
        let effect = match self.goal {
            Goal::Unstated | Goal::Override => {
                return FenceArgs { fence_old_cluster: self.fences() }.notes();
            }
            Goal::Copy => "this copy stops no other cluster; keep the applications away from it",
            Goal::Replace => {
                "at its first start, the node looks for the old cluster for 5 seconds, and takes \
                 over only if that does not serve"
            }
        };
        format!("note: {effect}\n{PEERS_NOTE}")
    }
}
