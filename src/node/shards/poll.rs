//! The long polls between shards (`proto/shards.proto`): the polling task, and the service.

use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::Cluster;
use raftkv_frontends::shards::Group;
use raftkv_storage::types::NodeId;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Request, Response, Status};

use super::report::Report;
use super::report::proto::shard_map_client::ShardMapClient;
use super::report::proto::shard_map_server::ShardMap;
use super::report::proto::{Map, Poll};
use super::state::{Source, State};
use crate::node::peers::contacts::endpoint;
use crate::startup::shards::Answer;
use crate::transport::identity::Identity;

/// The longest that a node with a leader holds a poll.
const HOLD: Duration = Duration::from_secs(2);
/// The same without a leader, and the pause after all nodes of a shard were tried.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(4);

/// The best result of polling a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reached {
    Nobody,
    Stranger,
    Owner,
}

/// Follows a shard through one of its nodes at a time. The own group is asked only about the shards
/// that this node cannot reach.
pub(super) async fn run(state: Arc<State>, index: u16) {
    let is_own = index == state.config.shard.index();
    let mut groups = state.shards.groups.subscribe();
    loop {
        while is_own && state.leaderless().is_empty() {
            let _ = groups.changed().await;
        }
        let mut best = Reached::Nobody;
        for (id, address) in nodes(&state, index) {
            best = best.max(follow(&state, index, id, &address).await);
        }
        if !is_own && best < Reached::Owner {
            state.set_down(index);
        }
        if !is_own && best == Reached::Nobody && !has_named_successor(&state, index) {
            state.answers.send_modify(|answers| drop(answers.insert(index, None)));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns whether a shard's last answer knew a later owner than this group. Its silence must not
/// make this group serve again.
fn has_named_successor(state: &State, index: u16) -> bool {
    let named = state.answers.borrow().get(&index).and_then(|answer| answer.as_ref()?.owner);
    let own = state.report().into_group();
    named.zip(own).is_some_and(|(named, own)| named.claimed_ms > own.record.claimed_ms)
}

/// Returns a shard's addresses: those in the flags, then its other members. The first one depends
/// on this node's id, which spreads the polls.
fn nodes(state: &State, index: u16) -> Vec<(NodeId, String)> {
    let own = state.cluster.borrow().node;
    let listed = &state.config.peers[usize::from(index)];
    let mut nodes = Vec::from_iter(listed.clone());
    nodes.rotate_left(crc32fast::hash(own.as_str().as_bytes()) as usize % listed.len().max(1));
    let members = state.shards.group(index).map(|group| group.grpc.clone()).unwrap_or_default();
    nodes.extend(members.into_iter().filter(|(id, address)| listed.get(id) != Some(address)));
    nodes.retain(|(id, _)| *id != own);
    nodes
}

/// Polls one node until it fails, or has no news and does not follow the leader in the map.
/// A follower is preferred: it has time to spare, and reports a hung leader's successor at once.
async fn follow(state: &State, index: u16, id: NodeId, address: &str) -> Reached {
    let Some(at) = endpoint(address) else { return Reached::Nobody };
    let mut client = ShardMapClient::new(state.shared.connector(id, at, TIMEOUT).new_channel());
    let mut records = state.shared.shard_record.subscribe();
    let is_own = index == state.config.shard.index();
    let leader = |group: Arc<Group>| Some((group.record, group.cluster.leader?));
    let (mut seen, mut reached, mut led) = (None, Reached::Nobody, None);
    while !state.shared.host.network.is_cut(id) {
        let wanted = state.leaderless().into_iter().map(u32::from).collect();
        let poll = Poll { caller: Some(state.report().encode()), seen, wanted };
        let map = tokio::select! {
            result = timeout(TIMEOUT, client.poll_map(poll)) => match result {
                Ok(Ok(response)) => response.into_inner(),
                failure => {
                    tracing::debug!(shard = index, peer = %id, ?failure, "a poll has failed");
                    break;
                }
            },
            // Reports count only once this node knows its deployment.
            _ = records.changed() => {
                seen = None;
                continue;
            }
        };
        match map.own_report() {
            Some(report) if seen.replace(map.checksum()) != seen => {
                reached = receive(state, index, &report, &map);
                let Cluster { node, leader, members, .. } = &report.cluster;
                let has_follower = members.iter().any(|it| it.live && it.id != *node);
                let stays = !(is_own || *leader == Some(*node) && has_follower);
                led = report.record.zip(*leader).filter(|_| stays && reached == Reached::Owner);
            }
            None if led.is_some() && led == state.shards.group(index).and_then(leader) => {}
            _ => break,
        }
    }
    reached
}

fn receive(state: &State, index: u16, report: &Report, map: &Map) -> Reached {
    let own = state.config.shard;
    let source = if index == own.index() { Source::Caller } else { Source::Polled };
    let group = report.clone().into_group().filter(|_| report.shard.index() == index);
    let is_owner = group.is_some_and(|group| state.learn(group, source));
    for group in map.groups().filter(|_| is_owner) {
        state.learn(group, Source::Map);
    }
    // A retired address may lead to a trial restore, which must not speak for a running shard.
    let runs = |owner: Arc<Group>| owner.cluster.members.iter().any(|member| member.live);
    if source == Source::Polled && (is_owner || !state.shards.group(index).is_some_and(runs)) {
        let owner = map.groups().find(|group| group.record.shard == own);
        let is_ours = |(id, address)| state.report().grpc.get(id) == Some(address);
        let answer = Answer {
            party: report.party(),
            listed: map.listed.iter().filter_map(|id| id.parse().ok()).collect(),
            reaches_owner: owner.iter().flat_map(|it| &it.cluster.members).any(|it| it.live),
            is_owner_reinstalled: owner.iter().flat_map(|it| &it.grpc).any(is_ours),
            owner: owner.map(|group| group.record),
        };
        state.answers.send_modify(|answers| drop(answers.insert(index, Some(answer))));
    }
    if is_owner { Reached::Owner } else { Reached::Stranger }
}

/// Answers polls. An unsharded node has no state.
#[derive(Debug)]
pub(crate) struct Service(pub(super) Option<Arc<State>>);

#[tonic::async_trait]
impl ShardMap for Service {
    async fn poll_map(&self, request: Request<Poll>) -> Result<Response<Map>, Status> {
        let (identity, mut poll) = (Identity::of(&request), request.into_inner());
        let malformed = || Status::invalid_argument("malformed report");
        let caller = poll.caller.take().unwrap_or_default();
        identity.check_sender(caller.node.parse().map_err(|_| malformed())?)?;
        let caller = Report::decode(&caller).ok_or_else(malformed)?;
        let state = self.0.as_ref();
        let state = state.ok_or_else(|| Status::failed_precondition("the node has no --shards"))?;
        if state.shared.host.network.is_cut(caller.cluster.node) {
            return Err(Status::unavailable("the playground has cut this link"));
        }
        if let Some(group) = caller.clone().into_group() {
            state.learn(group, Source::Caller);
        }
        poll.wanted.truncate(state.config.peers.len());
        let (mut cluster, mut groups) = (state.cluster.clone(), state.shards.groups.subscribe());
        let began = Instant::now();
        loop {
            let has_leader = cluster.borrow_and_update().leader.is_some();
            let map = answer(state, &caller, &poll.wanted);
            if poll.seen != Some(map.checksum()) {
                return Ok(Response::new(map));
            }
            tokio::select! {
                Ok(()) = cluster.changed() => {}
                Ok(()) = groups.changed() => {}
                () = sleep_until(began + if has_leader { HOLD } else { RETRY_INTERVAL }) => {
                    return Ok(Response::new(Map::default()));
                }
            }
        }
    }
}

fn answer(state: &State, caller: &Report, wanted: &[u32]) -> Map {
    let index = caller.shard.index();
    let rival = state.shards.group(index).filter(|it| it.record.owner != caller.cluster.cluster);
    let wanted = wanted.iter().filter_map(|index| state.shards.group((*index).try_into().ok()?));
    let listed = state.config.peers.get(usize::from(index)).into_iter().flatten();
    Map {
        own: Some(state.report().encode()),
        owners: wanted.chain(rival).map(|group| Report::of(&group).encode()).collect(),
        listed: listed.map(|(id, _)| id.to_string()).collect(),
    }
}
