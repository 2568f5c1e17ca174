//! Asks the members that a backup or a log lists whether their cluster still serves.

use std::time::Duration;

use futures_util::future::join_all;
use raftkv_api_client::{Access, Endpoint, Error};
use raftkv_frontends::backend::{LogEnd, SiteState};
use raftkv_storage::members::Roster;
use raftkv_storage::timeline::{Phase, Purpose};
use raftkv_storage::types::{NodeId, SnapshotMeta};

/// How long a node outside the new cluster has to answer. It is probably down.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of an old node: whether it serves the old cluster, or one that has replaced that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Seen {
    NotAsked,
    Silent,
    /// It listens, but the TLS handshake has failed.
    Unreadable,
    /// It runs, and does not serve such a cluster.
    Idle,
    Serving,
}

#[derive(Debug, serde::Serialize)]
pub(super) struct OldNode {
    pub(super) id: String,
    /// The URL of its HTTP API.
    pub(super) address: String,
    #[serde(rename = "state")]
    pub(super) seen: Seen,
    #[serde(skip)]
    pub(super) warning: Option<String>,
}

/// The questions about one backup or log.
pub(super) struct Inquiry<'a> {
    pub(super) old: &'a SnapshotMeta,
    pub(super) roster: &'a Roster,
    pub(super) access: &'a Access,
    pub(super) fences: bool,
    /// The stopped node whose log is used.
    pub(super) survivor: Option<NodeId>,
    /// A node that will join an earlier replacement which lacks it, instead of stopping that.
    pub(super) joiner: Option<NodeId>,
}

impl Inquiry<'_> {
    /// Returns the old members. They are asked for a replacement, or if the data is a survivor's.
    pub(super) async fn run(&self) -> Vec<OldNode> {
        let describe = async |id: NodeId| {
            let member = self.roster.members.get(&id);
            let address = member.map(|it| it.addresses.http.clone()).unwrap_or_default();
            let is_asked = self.fences || self.survivor.is_some();
            let (seen, warning) = match address.parse::<Endpoint>().ok().filter(|_| is_asked) {
                Some(node) => self.ask(id, node.with_access(self.access.clone())).await,
                None => (Seen::NotAsked, None),
            };
            OldNode { id: id.to_string(), address, seen, warning }
        };
        join_all(self.old.configuration.members().into_iter().map(describe)).await
    }

    async fn ask(&self, id: NodeId, node: Endpoint) -> (Seen, Option<String>) {
        // Without the CA, a call to a TLS node fails even before it connects.
        let call = async {
            node.connect().await.map(drop)?;
            node.get("/cluster/site").await
        };
        let silent = format!("node {id} does not answer; it may have later writes");
        let running = format!("node {id} runs, and may serve or have a longer log");
        match node.limit(ASK_TIMEOUT, call).await {
            Ok(Ok(answer)) => serde_json::from_value(answer)
                .map_or((Seen::Idle, None), |state| self.judge(id, &state)),
            _ if self.survivor == Some(id) => (Seen::NotAsked, None),
            Ok(Err(Error::Tls { .. })) => (Seen::Unreadable, Some(running)),
            // Every release answers this probe, and it needs no login.
            Ok(Err(error @ (Error::Response { .. } | Error::TooOld { .. }))) => {
                match node.limit(ASK_TIMEOUT, node.get("/readyz")).await {
                    Ok(Ok(_)) => (Seen::Serving, Some(running)),
                    _ => (Seen::Idle, Some(if error.is_about_access() { running } else { silent })),
                }
            }
            _ => (Seen::Silent, Some(silent)),
        }
    }

    fn judge(&self, id: NodeId, state: &SiteState) -> (Seen, Option<String>) {
        let Self { old, fences, .. } = *self;
        let parent = old.configuration.cluster.map(|id| id.to_string());
        let is_replaced = |id: &String| {
            Some(id) == parent.as_ref() || self.roster.ancestors().any(|it| it.to_string() == *id)
        };
        let is_parent = state.view.cluster == parent;
        let is_longer = (state.log.term, state.log.index) > (old.last.term, old.last.index);
        let has_moved = state.view.timeline.iter().any(|it| it.state == Phase::Replaced);
        let is_rival = !is_parent
            && state.view.timeline.as_ref().is_some_and(|it| {
                let mut ancestors = it.replaces.iter().chain(&it.parent).chain([&it.deployment]);
                it.purpose != Purpose::Copy && it.parent.is_some() && ancestors.any(is_replaced)
            });
        let is_missing = |own: NodeId| state.view.members.iter().all(|it| it.id != own.as_str());
        if is_rival && self.joiner.is_some_and(is_missing) {
            let note = format!("node {id} is restored already; this node will join its cluster");
            return (Seen::Idle, Some(note));
        }
        // A parent that is about to elect a leader counts as serving.
        let parent_serves = is_parent && (state.reaches_voters || has_moved);
        let is_related = is_rival || state.view.cluster.as_ref().is_some_and(is_replaced);
        let serves = !state.fenced && (parent_serves || is_related && state.serving);
        let seen = if serves { Seen::Serving } else { Seen::Idle };
        let fact = match (state.serving, is_longer) {
            _ if is_rival => "is in an earlier replacement",
            _ if !is_parent => return (seen, None),
            _ if state.fenced => "was fenced by an earlier replacement",
            _ if has_moved => "has passed its slots to a new owner or a resharded deployment",
            (true, true) => "still serves the old cluster, and has a longer log",
            (true, false) => "still serves the old cluster",
            (false, true) => "has a longer log",
            (false, false) => return (seen, None),
        };
        let effect = match () {
            () if fences && (is_rival || state.fenced) => ", which this one will stop",
            () if fences && has_moved => ", which this one may stop",
            () => "",
        };
        let LogEnd { term, index, .. } = state.log;
        (seen, Some(format!("node {id} {fact}{effect} (term {term}, index {index})")))
    }
}

#[cfg(test)]
mod tests {
    use raftkv_storage::types::{Configuration, EntryId};
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn tls_member_counts_as_running_only_if_it_listens() {
        let (id, socket) = ("A".parse().unwrap(), TcpSocket::new_v4().unwrap());
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let (mut roster, configuration) = (Roster::default(), Configuration::bootstrap([id]));
        let url = format!("https://{}", socket.local_addr().unwrap());
        roster.members.entry(id).or_default().addresses.http = url;
        let (old, access) =
            (&SnapshotMeta { last: EntryId::default(), configuration }, &Access::default());
        let inquiry =
            Inquiry { old, roster: &roster, access, fences: true, survivor: None, joiner: None };
        let ask = async || inquiry.run().await.pop().map(|it| (it.seen, it.warning.unwrap()));
        let silent = "node A does not answer; it may have later writes";
        assert_eq!(ask().await, Some((Seen::Silent, silent.into())));
        let _listener = socket.listen(1).unwrap();
        let running = "node A runs, and may serve or have a longer log";
        assert_eq!(ask().await, Some((Seen::Unreadable, running.into())));
    }
}
