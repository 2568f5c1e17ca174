//! `raftkv cluster switch-site`. With shards, it checks all groups before it switches the first.

use raftkv_api_client::{Endpoint, responses};
use raftkv_storage::members::{Site, parse_site};
use serde_json::json;

use super::scope::Scope;
use crate::commands::remote::{self, Target};
use crate::output::{Progress, Report};

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct SwitchSite {
    /// The --site of the nodes that are to vote
    #[arg(value_name = "NAME", value_parser = parse_site)]
    site: Site,
    /// Only check that the site can take over
    #[arg(long)]
    dry_run: bool,
}

impl SwitchSite {
    pub(super) async fn run(self, target: &Target, shard: Option<u16>) -> anyhow::Result<Report> {
        let (Self { site, dry_run }, endpoint) = (self, target.endpoint()?);
        let switching = Box::pin(async {
            let groups = Scope::find(&endpoint, shard, &[]).await?.groups().await?;
            if groups.len() > 1 && !dry_run {
                send(&groups, site, true).await?;
            }
            send(&groups, site, dry_run).await
        });
        let state = format!("waiting for site {site}");
        let changed = Progress::start().during(&state, switching).await?;
        let text = match (changed, dry_run) {
            (false, _) => format!("site {site} already has the voters"),
            (true, false) => format!("site {site} now has the voters"),
            (true, true) => format!("site {site} can take over; nothing was changed"),
        };
        let json = json!({ "site": site.as_str(), "changed": changed, "dry_run": dry_run });
        Ok(Report { text, json })
    }
}

/// Returns whether any group had voters in another site.
async fn send(groups: &[Endpoint], site: Site, dry_run: bool) -> anyhow::Result<bool> {
    let (body, mut changed) = (json!({ "site": site.as_str(), "dry_run": dry_run }), false);
    for node in groups {
        let answer = remote::change(node, "/cluster/switch-site", &body, "changed").await;
        let answer = answer.map_err(|error| match node.shard() {
            Some(shard) if dry_run => {
                error.context(format!("{shard} cannot switch, so this run changed no shard"))
            }
            Some(shard) => error.context(format!("the switch stopped at {shard}; repeat it")),
            None => error,
        })?;
        let result = responses::decode_change(&answer);
        anyhow::ensure!(result.is_ok() || !dry_run, "the answer to the dry run is malformed");
        changed |= result?.changed;
    }
    Ok(changed)
}
