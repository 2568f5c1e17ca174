//! `raftkv cluster set-members`: makes the members match a list, for tools that scale a cluster.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use raftkv_storage::members::{Addresses, ClusterStatus, MemberStatus};
use raftkv_storage::types::NodeId;
use serde_json::json;

use crate::api_client::{Endpoint, printable};
use crate::cli::output::Report;
use crate::cli::remote;
use crate::config::addresses::{parse_host_port, parse_peers, url_host};

/// The wanted members and their gRPC addresses. There is at least one.
#[derive(Clone, Debug)]
pub(super) struct Wanted(BTreeMap<NodeId, (String, u16)>);

impl Wanted {
    pub(super) fn parse(list: &str) -> Result<Self, String> {
        let nodes = parse_peers("the list", list, parse_host_port).map_err(|it| it.to_string())?;
        if nodes.is_empty() { Err("the list names no node".to_owned()) } else { Ok(Self(nodes)) }
    }

    fn has(&self, row: &MemberStatus) -> bool {
        row.id.parse().is_ok_and(|id| self.0.contains_key(&id))
    }
}

/// Removes the members that are not wanted, and then adds the missing ones as learners.
pub(super) async fn run(wanted: &Wanted, endpoint: &Endpoint) -> anyhow::Result<Report> {
    let status = remote::retry(endpoint, |node| async move { node.get("/cluster/status").await });
    let status: ClusterStatus =
        serde_json::from_value(status.await?).map_err(|error| endpoint.no_answer(error.into()))?;
    let Some(kept) = status.members.iter().find(|row| row.voter && wanted.has(row)) else {
        let ids: Vec<_> = status.members.iter().map(|row| printable(&row.id)).collect();
        bail!(
            "the list names no voter of this cluster (the members are {}); nothing was changed",
            ids.join(", ")
        );
    };
    let is_surplus = |row: &&MemberStatus| (row.voter || row.awaits_promotion) && !wanted.has(row);
    let mut surplus: Vec<_> = status.members.iter().filter(is_surplus).collect();
    // Dead voters go first, because they count against every quorum. The node that answers exits.
    let own = endpoint.get("/status").await.unwrap_or_default();
    surplus
        .sort_by_key(|row| (own["id"] == *row.id, row.health == "healthy", row.role == "leader"));
    let mut endpoint = endpoint.clone();
    for row in &surplus {
        if own["id"] == *row.id {
            endpoint = endpoint.redirect(&kept.addresses.http).unwrap_or(endpoint);
        }
        let removal =
            remote::change(&endpoint, "/cluster/remove", &json!({"id": row.id}), "changed").await;
        removal.with_context(|| format!("cannot remove node {}", printable(&row.id)))?;
    }
    let is_member = |id: &NodeId| status.members.iter().any(|row| row.id == id.as_str());
    let mut added = Vec::new();
    for (id, address) in wanted.0.iter().filter(|(id, _)| !is_member(id)) {
        let Addresses { grpc, http, resp } = guess_addresses(address, &kept.addresses);
        let body = json!({"id": id.as_str(), "grpc": grpc, "http": http, "resp": resp});
        let addition = remote::change(&endpoint, "/cluster/join", &body, "changed").await;
        addition.with_context(|| format!("cannot add node {id}"))?;
        added.push(id.as_str());
    }
    let removed: Vec<_> = surplus.iter().map(|row| row.id.as_str()).collect();
    let json =
        json!({"changed": removed.len() + added.len() > 0, "removed": removed, "added": added});
    Ok(Report { text: printable(&describe(&removed, &added)), json })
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
