//! `raftkv force-start`: makes a starting node go on without the nodes that it waits for.

use std::path::PathBuf;

use raftkv_config::sources::environment::unless_empty;
use serde_json::json;

use super::backup::transfer;
use crate::output::{self, Report};

/// The arguments of `raftkv force-start`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ForceStartArgs {
    /// Data directory of the running node that waits
    #[arg(long, env = unless_empty("RAFTKV_DATA_DIR"), value_name = "DIR")]
    data_dir: PathBuf,
    /// Print the result, or the error, as JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &ForceStartArgs) -> anyhow::Result<()> {
    let report = transfer::block_on(raftkv_node::force_start(&args.data_dir)).map(|node| Report {
        text: format!(
            "node {node} no longer waits for the missing nodes; writes that only they have are \
             lost\nnext: repeat this for the other waiting nodes; the cluster still needs a majority"
        ),
        json: json!({"node": node.as_str(), "forced": true}),
    });
    output::finish(args.json, report)
}
