//! `raftkv cluster reshard`: moves a live deployment into an empty one with another number of
//! shards. The groups hold all state, so the command can be interrupted and repeated.

mod attempt;
mod plan;

use anyhow::{Context, bail, ensure};
use futures_util::future::try_join_all;
use raftkv_api_client::{Endpoint, shards};
use raftkv_config::flags::units::time_in;
use raftkv_replica::timeline::switch;
use raftkv_storage::keyspace::{Reply, reply_codec};
use raftkv_storage::members::ClusterStatus;
use raftkv_storage::reshard::{self, Facts, Phase, Record, Request};
use serde_json::json;

use crate::commands::remote::{Endpoints, Target};
use crate::import::group::Group;
use crate::output::{self, Report, print_note};

const PATH: &str = "/cluster/reshard";
const MEDIA_TYPE: &str = "application/octet-stream";
const WAY_BACK: &str = "reshard again to undo it. If the new deployment is lost, take a backup \
                        here with --stale, and restore that without --fence-old-cluster";
const UNKNOWN_OUTCOME: &str = "plan: end the resharding, and let the old deployment serve\n  \
    warning: the switch may have been made before the restore or the promotion; the old \
    deployment then lacks the new one's writes, and one of the two is fenced when they meet";
const NEXT_STEP: &str = "The old nodes now redirect to the new ones. Check that the new \
                         deployment has a backup from after the switch, give all clients the new \
                         addresses, then stop the old nodes";

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Reshard {
    /// HTTP address of any node of the new, empty deployment. It must accept the same credentials
    /// and certificates as --endpoint
    #[arg(long, value_name = "URL,…", required_unless_present = "give_up")]
    to: Option<Endpoints>,
    /// Make the change. Without it, only show what would be done, and fail
    #[arg(long)]
    yes: bool,
    /// Print the plan, change nothing, and succeed
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// End an unfinished resharding. The old deployment stays in charge, and the new one is emptied
    #[arg(long)]
    give_up: bool,
    /// If the switch takes longer, the old deployment cancels it and serves again
    #[arg(long, value_name = "TIME", default_value = "5s")]
    #[arg(value_parser = time_in(100..=600_000, 1_000))]
    max_pause: u64,
}

/// A group of either deployment.
#[derive(Clone)]
struct Participant {
    name: String,
    client: Group,
    addresses: reshard::Group,
}

impl Participant {
    async fn discover(side: &str, node: &Endpoint) -> anyhow::Result<Vec<Self>> {
        let describe = async |node: Endpoint| {
            let shard = node.shard().map_or("cluster".to_owned(), |shard| shard.to_string());
            let (client, addresses) = (Group::new(node), reshard::Group::default());
            let mut group = Self { name: format!("the {side} {shard}"), client, addresses };
            group.refresh().await.map(|()| group)
        };
        let nodes = shards::discover(node).await.with_context(|| format!("the {side} deployment"));
        try_join_all(nodes?.into_iter().map(describe)).await
    }

    /// Reads the members, once the group has a leader.
    async fn refresh(&mut self) -> anyhow::Result<()> {
        self.client.find_members().await;
        self.addresses = self.status().await?.into();
        Ok(())
    }

    async fn status(&mut self) -> anyhow::Result<ClusterStatus> {
        // The second try follows a failover between the two calls.
        for _ in 0..2 {
            self.facts(0).await?;
            if let Some(status) = self.client.find_members().await {
                return Ok(status);
            }
        }
        bail!("{} does not answer", self.name)
    }

    /// Returns the first members, in the order of [`reshard::Group`].
    fn nodes(&self, count: usize) -> Vec<Endpoint> {
        let members = self.addresses.members.iter().take(count);
        members.filter_map(|(_, at)| self.client.endpoint().redirect(&at.http)).collect()
    }

    async fn call(&mut self, request: Request, chunk: &[u8]) -> anyhow::Result<Vec<Reply>> {
        let body = [&serde_json::to_vec(&request)?[..], b"\n", chunk].concat();
        let answer = self.client.post(PATH, MEDIA_TYPE, body).await.context(self.name.clone())?;
        reply_codec::decode(&answer).context("the reply is malformed")
    }

    async fn facts(&mut self, targets: usize) -> anyhow::Result<Facts> {
        match &self.call(Request::Describe(targets as u16), &[]).await?[..] {
            [Reply::Bulk(json)] => Ok(serde_json::from_slice(json)?),
            _ => bail!("the reply is malformed"),
        }
    }
}

/// Reads the records in the order that [`switch::settle`] needs.
async fn read_records(groups: &mut [Participant]) -> anyhow::Result<Vec<Option<Record>>> {
    let others = try_join_all(groups[1..].iter_mut().map(|it| it.facts(0))).await?;
    Ok([groups[0].facts(0).await?].into_iter().chain(others).map(|it| it.record).collect())
}

impl Reshard {
    pub(super) async fn run(&self, target: &Target) -> anyhow::Result<()> {
        let result = Box::pin(self.report(target)).await;
        let is_pending = result.as_ref().is_ok_and(|(_, is_done)| !is_done);
        output::finish(target.json, result.map(|(report, _)| report))?;
        ensure!(self.dry_run || !is_pending, "nothing was changed. Repeat this command with --yes");
        Ok(())
    }

    /// Returns whether an earlier attempt has committed. Fails if the command must not end it.
    fn has_moved(&self, records: &[Option<Record>], sources: usize) -> anyhow::Result<bool> {
        let (old, new) = records.split_at(sources);
        let open = old.iter().flatten().filter(|it| !it.phase.is_decided() || !it.phase.serves());
        let Some(last) = open.max_by_key(|it| it.id) else { return Ok(false) };
        ensure!(
            !last.phase.is_loading(),
            "--endpoint must name the old deployment, not the new one"
        );
        let phase =
            |it: &Option<Record>| it.as_ref().filter(|it| it.id == last.id).map(|it| it.phase);
        let is_moved = records.iter().filter_map(phase).any(Phase::is_committed);
        let is_target = !new.is_empty() && new.iter().all(|it| phase(it).is_some());
        if old[0].as_ref().is_none_or(|it| it.id < last.id) {
            let cause = "old shard 0 was restored from before the resharding";
            ensure!(!is_moved, "{cause}, which has completed; stop that shard now");
            ensure!(
                is_target,
                "{cause}; --to must name the new deployment, which may be in charge"
            );
        }
        ensure!(!(is_moved && self.give_up), "the switch is committed; {WAY_BACK}");
        ensure!(!is_moved || is_target, "the old deployment has already moved, but not to --to");
        Ok(is_moved)
    }

    /// Returns the result and true, or the plan and false.
    async fn report(&self, target: &Target) -> anyhow::Result<(Report, bool)> {
        let mut groups = Participant::discover("old", &target.endpoint()?).await?;
        let sources = groups.len();
        if let Some(to) = &self.to {
            let found = async { Participant::discover("new", &target.at(to).endpoint()?).await };
            match found.await {
                // A target that returns learns from the coordinator that the attempt has ended.
                Err(error) if self.give_up => print_note(format_args!("warning: {error:#}")),
                found => groups.extend(found?),
            }
        }
        let records = read_records(&mut groups).await?;
        let unsettled = switch::settle(&records, sources);
        let (is_needed, is_moved) = (!unsettled.is_empty(), self.has_moved(&records, sources)?);
        for (at, record) in records.iter().enumerate() {
            let is_foreign = record.iter().any(|it| it.phase.is_loading())
                && unsettled.iter().all(|it| it.0 != at);
            ensure!(
                !is_foreign,
                "{} is the target of a resharding that --endpoint does not know; give that up, or \
                 start the new nodes with empty data directories",
                groups[at].name
            );
        }
        let report = |text: &str, changed| Report {
            text: text.to_owned(),
            json: json!({ "moved": is_moved, "changed": changed }),
        };
        let plan = match self.give_up {
            _ if is_moved => report("plan: tell the remaining groups of the switch", false),
            true if records
                .iter()
                .flatten()
                .any(|it| it.is_inherited && !it.phase.is_decided()) =>
            {
                report(UNKNOWN_OUTCOME, false)
            }
            true => report("plan: end the resharding, and empty the new deployment", false),
            false => plan::make(&mut groups, sources, &unsettled, self.max_pause).await?,
        };
        let copies = !is_moved && !self.give_up;
        if copies || is_needed {
            if !self.yes {
                return Ok((plan, false));
            }
            print_note(&plan.text);
        }
        for (at, step) in unsettled {
            groups[at].call(Request::Step(step), &[]).await?;
        }
        if !copies {
            let text = if is_moved { NEXT_STEP } else { "the old deployment stays in charge" };
            return Ok((report(text, is_needed), true));
        }
        let last_id = records.iter().flatten().map(|it| it.id).max().unwrap_or(0);
        let pause_ms = attempt::run(&mut groups, sources, last_id, self.max_pause).await?;
        let text = format!("resharded; clients were paused for {pause_ms} ms\n{NEXT_STEP}");
        let json = json!({ "moved": true, "changed": true, "pause_ms": pause_ms });
        Ok((Report { text, json }, true))
    }
}
