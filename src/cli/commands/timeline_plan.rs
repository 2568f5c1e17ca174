//! The plan that `restore`, `recover` and `promote-site` print before they start a timeline.

use std::time::Duration;

use futures_util::future::join_all;
use raftkv_api_client::{Endpoint, printable};
use raftkv_frontends::backend::{LogEnd, SiteState};
use raftkv_storage::members::Roster;
use raftkv_storage::timeline::{Phase, Purpose};
use raftkv_storage::types::{EntryId, NodeId, SnapshotMeta};
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::output::{Report, print_note};

/// How long a node outside the new cluster has to answer. It is probably down.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) parent: String,
    /// The node, backup or archive whose log is used, and the end of that log.
    pub(super) source: String,
    pub(super) last: EntryId,
    /// The nodes that will be told to stop; `None` for a copy.
    pub(super) fenced: Option<Vec<String>>,
    pub(super) warnings: Vec<String>,
}

/// Returns the warning for the replacement of an automatic restore, whose `parent` may be live.
pub(super) fn also_fences(parent: &str) -> String {
    format!(
        "the old cluster was restored automatically from cluster {parent}, which will be fenced \
         too if it still runs"
    )
}

impl Plan {
    /// Returns the plan for stored data. For a replacement, or if the data is a `survivor`'s, it
    /// asks the parent's members.
    pub(super) async fn of(
        source: String,
        survivor: Option<NodeId>,
        old: &SnapshotMeta,
        roster: &Roster,
        fences: bool,
    ) -> Self {
        let parent = old.configuration.cluster.map(|id| id.to_string()).unwrap_or_default();
        let members = old.configuration.members();
        let ask = async |id: &NodeId| {
            let node: Endpoint = roster.members.get(id)?.addresses.http.parse().ok()?;
            // Without the CA, a call to a TLS node fails even before it connects.
            let call = async {
                node.connect().await.map(drop)?;
                node.get("/cluster/site").await
            };
            let state: SiteState = match timeout(ASK_TIMEOUT, call).await {
                Ok(Ok(answer)) => serde_json::from_value(answer).ok()?,
                _ if survivor == Some(*id) => return None,
                Ok(Err(error)) if error.is_about_access() => {
                    return Some(format!("node {id} runs, and may serve or have a longer log"));
                }
                _ => return Some(format!("node {id} does not answer; it may have later writes")),
            };
            let is_longer = (state.log.term, state.log.index) > (old.last.term, old.last.index);
            let is_replaced =
                |id: &String| *id == parent || roster.ancestors().any(|it| it.to_string() == *id);
            let has_moved = state.view.timeline.iter().any(|it| it.state == Phase::Replaced);
            let is_rival = state.view.cluster.as_ref() != Some(&parent)
                && state.view.timeline.is_some_and(|it| {
                    let mut ancestors =
                        it.replaces.iter().chain(&it.parent).chain([&it.deployment]);
                    it.purpose != Purpose::Copy && it.parent.is_some() && ancestors.any(is_replaced)
                });
            let fact = match (state.serving, is_longer) {
                _ if is_rival => "is in an earlier replacement",
                _ if state.view.cluster.as_ref() != Some(&parent) => return None,
                _ if state.fenced => "was fenced by an earlier replacement",
                _ if has_moved => "has passed its slots to a new owner or a resharded deployment",
                (true, true) => "still serves the old cluster, and has a longer log",
                (true, false) => "still serves the old cluster",
                (false, true) => "has a longer log",
                (false, false) => return None,
            };
            let stops = fences && (is_rival || state.fenced);
            let effect = match () {
                () if stops => ", which this one will stop",
                () if fences && has_moved => ", which this one may stop",
                () => "",
            };
            let LogEnd { term, index, .. } = state.log;
            Some(format!("node {id} {fact}{effect} (term {term}, index {index})"))
        };
        let asked = members.iter().filter(|_| fences || survivor.is_some());
        let mut warnings = Vec::from_iter(join_all(asked.map(ask)).await.into_iter().flatten());
        let watched = roster.watched().first().filter(|_| fences);
        warnings.extend(watched.map(|it| also_fences(&it.0.to_string())));
        let fenced = fences.then(|| members.iter().map(ToString::to_string).collect());
        Self { parent, source, last: old.last, fenced, warnings }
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
        lines.into_iter().chain(warnings).map(|line| printable(&line)).collect()
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "purpose": if self.fenced.is_some() { "replacement" } else { "copy" },
            "parent": self.parent,
            "source": self.source,
            "last_term": self.last.term,
            "last_index": self.last.index,
            "fenced": self.fenced.as_deref().unwrap_or_default(),
            "warnings": self.warnings,
        })
    }

    /// Prints the plan of a command that is about to act. Standard output is kept for the result.
    pub(super) fn announce(&self) {
        print_note(self.lines().join("\n"));
    }
}

/// Ends a restore with `--dry-run` at the point where it would begin to write. It is no failure.
#[derive(Debug, thiserror::Error)]
#[error("nothing was changed")]
pub(super) struct DryRun(pub(super) Report);

/// Makes the plans of a restore, on the thread that reads its source.
#[derive(Clone)]
pub(super) struct Planner {
    pub(super) runtime: Handle,
    pub(super) fences: bool,
    pub(super) is_dry_run: bool,
}

impl Planner {
    /// Announces the plan for each part of the source, or returns them all for `--dry-run`.
    pub(super) fn propose<'a>(
        &self,
        parts: impl IntoIterator<Item = (String, &'a SnapshotMeta, &'a Roster)>,
    ) -> Result<(), DryRun> {
        let plans =
            parts.into_iter().map(|(name, old, it)| Plan::of(name, None, old, it, self.fences));
        let plans = self.runtime.block_on(join_all(plans));
        if self.is_dry_run {
            let text = Vec::from_iter(plans.iter().flat_map(Plan::lines)).join("\n");
            let json = json!({ "plans": Vec::from_iter(plans.iter().map(Plan::json)) });
            return Err(DryRun(Report { text: text + "\nnothing was changed", json }));
        }
        plans.iter().for_each(Plan::announce);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use raftkv_storage::types::Configuration;
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn tls_member_counts_as_running_only_if_it_listens() {
        let (id, socket) = ("A".parse().unwrap(), TcpSocket::new_v4().unwrap());
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let (mut roster, configuration) = (Roster::default(), Configuration::bootstrap([id]));
        let url = format!("https://{}", socket.local_addr().unwrap());
        roster.members.entry(id).or_default().addresses.http = url;
        let old = SnapshotMeta { last: EntryId::default(), configuration };
        let warn = async || Plan::of(String::new(), None, &old, &roster, true).await.warnings;
        assert_eq!(warn().await, ["node A does not answer; it may have later writes"]);
        let _listener = socket.listen(1).unwrap();
        assert_eq!(warn().await, ["node A runs, and may serve or have a longer log"]);
    }
}
