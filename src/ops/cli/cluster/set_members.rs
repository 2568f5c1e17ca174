//! `raftkv cluster set-members`: makes the members match a list, for tools that scale a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, bail};
use raftkv_storage::members::{Addresses, ClusterStatus, MemberStatus};
use raftkv_storage::types::NodeId;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::api_client::{Endpoint, Error, printable};
use crate::cli::output::{CodedError, Report, print_note};
use crate::cli::remote;
use crate::config::addresses::{parse_host_port, parse_peers, url_host};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The wanted members and their gRPC addresses. There is at least one.
#[derive(Clone, Debug)]
pub(super) struct Wanted(BTreeMap<NodeId, (String, u16)>);

impl Wanted {
    pub(super) fn parse(list: &str) -> Result<Self, String> {
        let nodes = parse_peers("the list", list, parse_host_port).map_err(|it| it.to_string())?;
        // The cluster would refuse this only after the removals.
        let mut addresses = BTreeSet::new();
        if let Some((id, _)) = nodes.iter().find(|(_, address)| !addresses.insert(*address)) {
            return Err(format!("node {id} has the address of another node in the list"));
        }
        if nodes.is_empty() { Err("the list names no node".to_owned()) } else { Ok(Self(nodes)) }
    }

    fn has(&self, row: &MemberStatus) -> bool {
        row.id.parse().is_ok_and(|id| self.0.contains_key(&id))
    }
}

/// Repeats the changes until they are done. On a busy cluster a running member can seem to be down,
/// and one that has just died can seem healthy, so each attempt starts from the current status.
pub(super) async fn run(
    wanted: &Wanted,
    endpoint: Endpoint,
    timeout: Duration,
) -> anyhow::Result<Report> {
    let (deadline, mut changes) = (Instant::now() + timeout, Changes::new(endpoint));
    while let Err(error) = changes.attempt(wanted).await {
        if !changes.may_retry(&error) || Instant::now() >= deadline {
            return Err(error);
        }
        print_note(format_args!("note: trying again after: {error:#}"));
        sleep(RETRY_INTERVAL).await;
    }
    let [removed, added] = [&changes.removed, &changes.added]
        .map(|ids| Vec::from_iter(ids.iter().map(String::as_str)));
    let json =
        json!({"changed": removed.len() + added.len() > 0, "removed": removed, "added": added});
    Ok(Report { text: printable(&describe(&removed, &added)), json })
}

struct Changes {
    endpoint: Endpoint,
    /// The members whose change was requested, in any attempt.
    removed: BTreeSet<String>,
    added: BTreeSet<String>,
    is_removing: bool,
}

impl Changes {
    fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, removed: BTreeSet::new(), added: BTreeSet::new(), is_removing: false }
    }

    /// Removes the members that are not wanted, and then adds the missing ones as learners.
    async fn attempt(&mut self, wanted: &Wanted) -> anyhow::Result<()> {
        let endpoint = &mut self.endpoint;
        let status = remote::retry(endpoint, |it| async move { it.get("/cluster/status").await });
        let status: ClusterStatus =
            serde_json::from_value(status.await?).map_err(|it| endpoint.no_answer(it.into()))?;
        let Some(kept) = status.members.iter().find(|row| row.voter && wanted.has(row)) else {
            let ids: Vec<_> = status.members.iter().map(|row| printable(&row.id)).collect();
            bail!(
                "the list names no voter of this cluster (the members are {}); nothing was changed",
                ids.join(", ")
            );
        };
        let is_surplus = |it: &&MemberStatus| (it.voter || it.awaits_promotion) && !wanted.has(it);
        let mut surplus: Vec<_> = status.members.iter().filter(is_surplus).collect();
        // Dead voters go first, as they count against every quorum. The node that answers exits.
        let own = endpoint.get("/status").await.unwrap_or_default();
        surplus
            .sort_by_key(|it| (own["id"] == *it.id, it.health == "healthy", it.role == "leader"));
        self.is_removing = true;
        for row in surplus {
            if own["id"] == *row.id
                && let Some(other) = endpoint.redirect(&kept.addresses.http)
            {
                *endpoint = other;
            }
            self.removed.insert(row.id.clone());
            let body = json!({"id": row.id});
            let removal = remote::change(endpoint, "/cluster/remove", &body, "changed").await;
            removal.with_context(|| format!("removing node {}", printable(&row.id)))?;
        }
        self.is_removing = false;
        let is_member = |id: &NodeId| status.members.iter().any(|row| row.id == id.as_str());
        for (id, address) in wanted.0.iter().filter(|(id, _)| !is_member(id)) {
            let Addresses { grpc, http, resp } = guess_addresses(address, &kept.addresses);
            let body = json!({"id": id.as_str(), "grpc": grpc, "http": http, "resp": resp});
            self.added.insert(id.to_string());
            let addition = remote::change(endpoint, "/cluster/join", &body, "changed").await;
            addition.with_context(|| format!("cannot add node {id}"))?;
        }
        Ok(())
    }

    /// A removal is refused for the state of the other members, but an addition for its address.
    fn may_retry(&self, error: &anyhow::Error) -> bool {
        match error.downcast_ref::<Error>() {
            Some(error @ Error::Response { .. }) if !error.is_about_access() => {
                !error.is_refusal() || self.is_removing || error.code() == "change_in_progress"
            }
            Some(_) => false,
            None => {
                error.downcast_ref::<CodedError>().is_some_and(|it| it.code == "unknown_outcome")
            }
        }
    }
}

/// Assumes another member's client ports. The node reports its own once it runs.
fn guess_addresses((host, port): &(String, u16), like: &Addresses) -> Addresses {
    let host = url_host(host);
    let at = |other: &str, default: u16| {
        let port = other.rsplit(':').next().and_then(|port| port.parse().ok());
        format!("{host}:{}", port.unwrap_or(default))
    };
    let scheme = like.http.split_once("://").map_or("http", |(scheme, _)| scheme);
    let (http, resp) = (format!("{scheme}://{}", at(&like.http, 8001)), at(&like.resp, 7001));
    Addresses { grpc: format!("{host}:{port}"), http, resp }
}

fn describe(removed: &[&str], added: &[&str]) -> String {
    let mut parts = Vec::new();
    if !removed.is_empty() {
        parts.push(format!("removed {}", removed.join(", ")));
    }
    if !added.is_empty() {
        parts.push(format!("added {}, to vote once caught up", added.join(", ")));
    }
    if parts.is_empty() { "the members are already as listed".to_owned() } else { parts.join("; ") }
}
