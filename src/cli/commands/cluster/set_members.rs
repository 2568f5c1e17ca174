//! `raftkv cluster set-members`: makes the members match a list, for tools that scale a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context;
use raftkv_api_client::{Endpoint, Error, ErrorCode, printable, responses};
use raftkv_config::addresses::{parse_host_port, parse_peers, url_host};
use raftkv_storage::members::{Addresses, ClusterStatus, MemberStatus};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::plan::{PlanStep, is_healthy, is_unreachable, next_step};
use super::scope::Scope;
use super::status;
use crate::commands::remote;
use crate::output::{CodedError, Report, print_note};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The wanted members and their gRPC addresses. There is at least one.
#[derive(Clone, Debug)]
pub(super) struct Wanted(BTreeMap<String, String>);

impl Wanted {
    pub(super) fn parse(list: &str) -> Result<Self, String> {
        let nodes = parse_peers("the list", list, parse_host_port).map_err(|it| it.to_string())?;
        // Check for duplicate addresses now: the cluster would notice only after other changes.
        let mut addresses = BTreeSet::new();
        if let Some((id, _)) = nodes.iter().find(|(_, address)| !addresses.insert(*address)) {
            return Err(format!("node {id} has the address of another node in the list"));
        }
        if nodes.is_empty() {
            return Err("the list names no node".to_owned());
        }
        let address = |(host, port): &(String, u16)| format!("{}:{port}", url_host(host));
        Ok(Self(nodes.iter().map(|(id, at)| (id.to_string(), address(at))).collect()))
    }

    /// Returns the addresses of a member that stays, if possible a healthy voter.
    fn kept(&self, status: &ClusterStatus) -> Addresses {
        let kept = status.members.iter().filter(|it| self.0.contains_key(&it.id));
        let best = kept.min_by_key(|it| (!it.voter, !is_healthy(it)));
        best.map(|it| it.addresses.clone()).unwrap_or_default()
    }
}

/// Takes steps until the members match. On a busy cluster a running member can seem to be down, and
/// one that has just died can seem healthy, so each step is planned from the current status.
pub(super) async fn run(
    wanted: &Wanted,
    endpoint: Endpoint,
    shard: Option<u16>,
    timeout: Duration,
) -> anyhow::Result<Report> {
    let (deadline, mut changes) = (Instant::now() + timeout, Changes::new(endpoint));
    let mut noted = String::new();
    let members = loop {
        let error = match changes.attempt(wanted, shard).await {
            Ok(members) => break members,
            Err(error) => error,
        };
        if !changes.may_retry(&error) || Instant::now() >= deadline {
            return Err(error);
        }
        let note = format!("note: trying again after: {error:#}");
        if note != noted {
            print_note(&note);
            noted = note;
        }
        sleep(RETRY_INTERVAL).await;
    };
    Ok(changes.report(wanted, &members))
}

struct Changes {
    endpoint: Endpoint,
    /// The members whose change was requested, in any attempt.
    removed: BTreeSet<String>,
    added: BTreeSet<String>,
    is_removing: bool,
    adds_standby: bool,
}

impl Changes {
    fn new(endpoint: Endpoint) -> Self {
        let (removed, added) = (BTreeSet::new(), BTreeSet::new());
        Self { endpoint, removed, added, is_removing: false, adds_standby: false }
    }

    /// Takes the planned steps, and returns the final members. Fails if the plan has to wait.
    async fn attempt(
        &mut self,
        wanted: &Wanted,
        shard: Option<u16>,
    ) -> anyhow::Result<Vec<MemberStatus>> {
        if self.endpoint.shard().is_none() {
            let ids = Vec::from_iter(wanted.0.keys().map(String::as_str));
            self.endpoint = Scope::find(&self.endpoint, shard, &ids).await?.single()?;
        }
        let mut taken = Vec::new();
        loop {
            let status = status::fetch(&self.endpoint).await?;
            let own = self.endpoint.get("/status").await.unwrap_or_default();
            let own = responses::decode_status(own).id.unwrap_or_default();
            let step = next_step(&status.members, &wanted.0, &own);
            self.is_removing = matches!(step, PlanStep::Remove(_));
            match &step {
                PlanStep::Refuse(reason) => return Err(self.stop("failed", reason)),
                // Only the leader knows the current members, and which of them are healthy.
                _ if status.leader.as_ref() != Some(&status.reported_by) => {
                    let reason = "no leader is reachable; see 'raftkv cluster status'";
                    return Err(self.stop("no_leader", reason));
                }
                PlanStep::Done => return Ok(status.members),
                PlanStep::Wait(reason) => return Err(self.stop("incomplete", reason)),
                _ if taken.contains(&step) || self.is_removing && status.change_in_progress => {
                    let reason = "another membership change is in progress";
                    return Err(self.stop("change_in_progress", reason));
                }
                PlanStep::Add(id) | PlanStep::AddStandby(id) => {
                    self.adds_standby = matches!(step, PlanStep::AddStandby(_));
                    self.add(id, &wanted.0[id], &wanted.kept(&status)).await?;
                }
                PlanStep::Remove(id) => {
                    if *id == own
                        && let Some(other) = self.endpoint.redirect(&wanted.kept(&status).http)
                    {
                        self.endpoint = other;
                    }
                    self.remove(id).await?;
                }
            }
            taken.push(step);
        }
    }

    async fn add(&mut self, id: &str, address: &str, like: &Addresses) -> anyhow::Result<()> {
        let Addresses { grpc, http, resp } = guess_addresses(address, like);
        let learner = self.adds_standby;
        let body = json!({"id": id, "grpc": grpc, "http": http, "resp": resp, "learner": learner});
        self.added.insert(id.to_owned());
        let addition = remote::change(&self.endpoint, "/cluster/join", &body, "changed").await;
        addition.map(drop).with_context(|| format!("cannot add node {id}"))
    }

    async fn remove(&mut self, id: &str) -> anyhow::Result<()> {
        self.removed.insert(id.to_owned());
        let body = json!({"id": id});
        let removal = remote::change(&self.endpoint, "/cluster/remove", &body, "changed").await;
        removal.map(drop).with_context(|| format!("removing node {}", printable(id)))
    }

    /// Returns the error for a plan that cannot go on.
    fn stop(&self, code: &str, reason: &str) -> anyhow::Error {
        let state = match self.added.is_empty() && self.removed.is_empty() {
            true => "nothing was changed",
            false => "the change is incomplete, and repeating the command continues it",
        };
        CodedError { code: code.to_owned(), message: printable(&format!("{reason}; {state}")) }
            .into()
    }

    /// Reports the changes, and each remaining member that is not listed or is unreachable.
    fn report(&self, wanted: &Wanted, members: &[MemberStatus]) -> Report {
        let (mut unlisted, mut unreachable, mut notes) = (Vec::new(), Vec::new(), Vec::new());
        for member in members.iter().filter(|it| !self.added.contains(&it.id)) {
            let MemberStatus { id, health, addresses, .. } = member;
            let role = if member.voter { "voter" } else { "learner" };
            if is_unreachable(member) {
                unreachable.push(id);
            }
            if !wanted.0.contains_key(id) {
                unlisted.push(id);
                let site = member.site.as_ref().map(|site| format!(" in site {site}"));
                let site = site.unwrap_or_default();
                let mut note = format!("{role} {id}{site} is not listed, but stays ({health})");
                if is_unreachable(member) {
                    note += &format!("; if it is lost, run 'raftkv cluster remove {id}'");
                }
                notes.push(note);
            } else if is_unreachable(member) {
                notes.push(format!("{role} {id} is listed, but unreachable at {}", addresses.grpc));
            }
        }
        let changes = self.describe();
        let json = json!({
            "changed": changes.is_some(), "removed": self.removed, "added": self.added,
            "unlisted": unlisted, "unreachable": unreachable,
        });
        let unchanged = match notes.is_empty() {
            true => "the members are already as listed",
            false => "the listed nodes are already members",
        };
        notes.insert(0, changes.unwrap_or_else(|| unchanged.to_owned()));
        Report { text: Vec::from_iter(notes.iter().map(|it| printable(it))).join("\n"), json }
    }

    /// Returns `None` if nothing was changed.
    fn describe(&self) -> Option<String> {
        let role = if self.adds_standby { " to the standby" } else { ", to vote once caught up" };
        let parts = [("removed", &self.removed, ""), ("added", &self.added, role)];
        let parts = parts.iter().filter(|(_, ids, _)| !ids.is_empty()).map(|(verb, ids, end)| {
            format!("{verb} {}{end}", Vec::from_iter(ids.iter().map(String::as_str)).join(", "))
        });
        parts.reduce(|first, second| format!("{first}; {second}"))
    }

    /// Returns whether to retry. A refused removal depends on the other members' health, which may
    /// change. A refused addition has a bad address, and would fail again.
    fn may_retry(&self, error: &anyhow::Error) -> bool {
        match error.downcast_ref::<Error>() {
            Some(error @ Error::Response { .. }) if !error.is_about_access() => {
                !error.is_refusal()
                    || self.is_removing
                    || error.has_code(ErrorCode::ChangeInProgress)
            }
            Some(_) => false,
            None => error.downcast_ref::<CodedError>().is_some_and(|it| it.code != "failed"),
        }
    }
}

/// Guesses a new node's client addresses from the ports of `like`. It reports its own once it runs.
fn guess_addresses(grpc: &str, like: &Addresses) -> Addresses {
    let host = grpc.rsplit_once(':').map_or(grpc, |(host, _)| host);
    let at = |other: &str, default: u16| {
        let port = other.rsplit(':').next().and_then(|port| port.parse().ok());
        format!("{host}:{}", port.unwrap_or(default))
    };
    let scheme = like.http.split_once("://").map_or("http", |(scheme, _)| scheme);
    let (http, resp) = (format!("{scheme}://{}", at(&like.http, 8001)), at(&like.resp, 7001));
    Addresses { grpc: grpc.to_owned(), http, resp }
}
