//! The long polls between shards (`proto/shards.proto`): the polling task, and the service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::Cluster;
use raftkv_frontends::shards::Group;
use raftkv_replica::timeline::map::{Exchange, ReportSource};
use raftkv_replica::timeline::shards::GroupInfo;
use raftkv_storage::members::Site;
use raftkv_storage::types::NodeId;
use raftkv_support::task;
use raftkv_support::vital::vital;
use raftkv_transport::connection::identity::Identity;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Code, Request, Response, Status};
use tracing::debug;

use super::report::proto::shard_map_client::ShardMapClient;
use super::report::proto::shard_map_server::ShardMap;
use super::report::proto::{Map, Poll};
use super::report::{
    Report, checksum, disputing, encode_disputing, encode_history, groups, history, own_report,
};
use super::state::ShardState;
use crate::peers::contacts::endpoint;

/// How long a node that has a leader delays its answer to a long poll when nothing changes.
const HOLD: Duration = Duration::from_secs(2);
/// Replaces `HOLD` on a node without a leader. Also the pause after polling all nodes of a shard.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
pub(super) const TIMEOUT: Duration = Duration::from_secs(4);
/// How long a node may take to name the leader before the next node is polled as well.
const HEAD_START: Duration = Duration::from_millis(200);

/// The party that has answered at an address: nobody, another group, or the shard's owner.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Reached {
    #[default]
    Nobody,
    Stranger,
    /// A node of the owning group, whose term is too old to confirm the leader in our shard map.
    Outdated,
    Owner,
}

/// Near and far nodes of a shard are polled separately, so that a silent site delays no other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Distance {
    Near,
    Far,
}

impl Distance {
    /// Classifies node `id` as seen from site `own`. From a standby site, only that site's nodes
    /// are near; from any other, all nodes but the standby are. Without sites, every node is near.
    fn of(id: NodeId, group: Option<&Group>, own: Option<Site>) -> Self {
        let Some(Group { cluster, sites, .. }) = group else { return Self::Near };
        let is_near = match cluster.member(id) {
            // The flags may list the nodes of a lost site.
            None => own.is_none(),
            Some(_) if sites.standby.iter().any(|it| sites.of(*it) == own) => sites.of(id) == own,
            Some(_) => !sites.standby.contains(&id),
        };
        if is_near { Self::Near } else { Self::Far }
    }
}

#[derive(Clone, Copy, Default)]
struct PollResults {
    /// Whether the last poll has shown the owner's leader.
    has_leader: bool,
    /// The result of the last complete round: the highest [`Reached`] of all polled nodes.
    reached: Option<Reached>,
}

/// Tracks a shard by polling one near node at a time, and also a far one while no leader is known.
/// This node's own group is asked only about the shards that this node cannot reach.
pub(super) async fn run(state: Arc<ShardState>, index: u16) {
    let (near, far) = (watch::Sender::new(PollResults::default()), watch::Sender::default());
    let poller = |distance| {
        let (state, near, far) = (Arc::clone(&state), near.clone(), far.clone());
        Arc::new(Poller { state, index, distance, near, far, following: Semaphore::new(1) })
    };
    let fall_back = async {
        let mut near = near.subscribe();
        loop {
            let _ = near.wait_for(|it| !it.has_leader).await;
            tokio::select! {
                biased;
                _ = near.wait_for(|it| it.has_leader) => {}
                () = Box::pin(poller(Distance::Far).run()) => {}
            }
            far.send_replace(PollResults::default());
        }
    };
    tokio::join!(Box::pin(poller(Distance::Near).run()), fall_back);
}

/// A node's id and gRPC address.
type PollTarget = (NodeId, String);

/// A round of polls. It is complete once the owner has answered, or a poll of every node has ended.
#[derive(Default)]
struct Round {
    /// The polls in progress, which may have begun in an earlier round.
    pending: BTreeMap<PollTarget, oneshot::Receiver<Reached>>,
    tried: BTreeSet<PollTarget>,
    best: Reached,
}

impl Round {
    fn record(&mut self, node: PollTarget, reached: Reached) {
        self.tried.insert(node);
        self.best = self.best.max(reached);
    }

    /// Records the results of the polls that have ended.
    fn collect(&mut self) {
        for (node, mut result) in std::mem::take(&mut self.pending) {
            match result.try_recv() {
                Err(TryRecvError::Empty) => drop(self.pending.insert(node, result)),
                reached => self.record(node, reached.unwrap_or_default()),
            }
        }
    }

    /// If the round is complete, returns its best result and begins the next one.
    fn finish(&mut self, nodes: &[PollTarget]) -> Option<Reached> {
        self.collect();
        if self.best != Reached::Owner && nodes.iter().any(|node| !self.tried.contains(node)) {
            return None;
        }
        self.tried.clear();
        Some(std::mem::take(&mut self.best))
    }
}

/// Polls a shard's nodes at one distance.
struct Poller {
    state: Arc<ShardState>,
    index: u16,
    distance: Distance,
    near: watch::Sender<PollResults>,
    far: watch::Sender<PollResults>,
    /// Held by the poll whose node knows the leader. Meanwhile other polls are skipped or ignored.
    following: Semaphore,
}

impl Poller {
    /// Polls the nodes in turn. A node that is slow to answer is polled in the background, so that
    /// a dead machine or a retired address delays no news from the others.
    async fn run(self: Arc<Self>) {
        let (state, index) = (&*self.state, self.index);
        let is_own = index == state.config.shard.index();
        let (mut groups, mut tasks) = (state.shards.groups.subscribe(), JoinSet::new());
        let mut round = Round::default();
        loop {
            while is_own && state.leaderless().is_empty() {
                let _ = groups.changed().await;
            }
            let mut nodes = poll_targets(state, index);
            nodes.retain(|(id, _)| self.covers(*id));
            for node in &nodes {
                round.collect();
                if !round.pending.contains_key(node) {
                    let mut result = self.start(node.clone(), &mut tasks);
                    match timeout(HEAD_START, &mut result).await {
                        Ok(reached) => round.record(node.clone(), reached.unwrap_or_default()),
                        Err(_) => drop(round.pending.insert(node.clone(), result)),
                    }
                }
                if self.following.available_permits() == 0 {
                    round.best = Reached::Owner;
                    drop(self.following.acquire().await);
                }
            }
            if let Some(best) = round.finish(&nodes) {
                self.end_round(best);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Starts to [follow](Self::follow) a node, and returns the receiver of the result.
    fn start(
        self: &Arc<Self>,
        (id, address): PollTarget,
        tasks: &mut JoinSet<()>,
    ) -> oneshot::Receiver<Reached> {
        while tasks.try_join_next().is_some() {}
        let (poller, (sender, receiver)) = (Arc::clone(self), oneshot::channel());
        let follow = async move {
            let _ = sender.send(poller.follow(id, &address).await);
        };
        task::spawn_in(tasks, vital("shard-poll", follow));
        receiver
    }

    fn end_round(&self, best: Reached) {
        self.progress().send_modify(|it| {
            it.has_leader &= best == Reached::Owner;
            it.reached = Some(best);
        });
        if self.index != self.state.config.shard.index() && self.distance == Distance::Near {
            self.note_outage(best);
        }
    }

    fn progress(&self) -> &watch::Sender<PollResults> {
        if self.distance == Distance::Near { &self.near } else { &self.far }
    }

    fn covers(&self, id: NodeId) -> bool {
        let group = self.state.shards.group(self.index);
        Distance::of(id, group.as_deref(), self.state.site) == self.distance
    }

    /// Marks the shard as leaderless or down if neither near nor far polls have reached its owner.
    fn note_outage(&self, near: Reached) {
        let (state, index, far) = (&*self.state, self.index, *self.far.borrow());
        if near == Reached::Owner || far.has_leader || far.reached == Some(Reached::Owner) {
            return;
        }
        if near == Reached::Outdated || far.reached == Some(Reached::Outdated) {
            return state.forget_leader(index);
        }
        state.set_down(index);
        let is_silent = near == Reached::Nobody && far.reached == Some(Reached::Nobody);
        if is_silent {
            state.answers.send_modify(|answers| drop(answers.insert(index, None)));
        }
    }

    fn exchange(&self, report: &Report, map: &Map) -> Exchange<&ShardState> {
        let ours = self.state.report();
        let own = ours.group_info();
        let is_first_round = self.near.borrow().reached.is_none();
        Exchange {
            own_grpc: ours.grpc,
            takeover: self.state.takeover(),
            shard: self.index,
            is_first_round,
            party: report.group_info(),
            group: report.clone().into_group().filter(|_| report.shard.index() == self.index),
            owners: groups(map).filter(|it| !is_report_of(it, &own)).collect(),
            history: history(map),
            disputing: disputing(map).collect(),
            listed: map.listed.iter().filter_map(|id| id.parse().ok()).collect(),
            own,
        }
    }

    /// Polls one node repeatedly, until a poll fails or the node stops confirming the known leader.
    /// A follower is preferred: it is less busy, and reports a hung leader's successor at once.
    async fn follow(&self, id: NodeId, address: &str) -> Reached {
        let (state, index) = (&*self.state, self.index);
        let Some(at) = endpoint(address) else { return Reached::Nobody };
        let connector = state.shared.connector(id, at, TIMEOUT);
        let mut client = ShardMapClient::new(connector.new_channel());
        let mut records = state.shared.shard_record.subscribe();
        let is_own = index == state.config.shard.index();
        let leader = |group: Arc<Group>| Some((group.record, group.cluster.leader?));
        let (mut seen, mut reached, mut led) = (None, Reached::Nobody, None);
        let mut following = None;
        while self.covers(id) && !state.shared.host.network.is_cut(id) {
            let (caller, wanted) = (Some(state.report().encode()), state.wanted());
            let poll = Poll { caller, seen, wanted };
            let result = tokio::select! {
                result = timeout(TIMEOUT, client.poll_map(poll)) => result,
                // Reports are ignored until this node knows its deployment, so poll again then.
                _ = records.changed() => {
                    seen = None;
                    continue;
                }
            };
            let Some(permit) = following.take().or_else(|| self.following.try_acquire().ok())
            else {
                break;
            };
            let map = match result {
                Ok(Ok(response)) => response.into_inner(),
                failure => {
                    debug!(shard = index, peer = %id, ?failure, "a poll has failed");
                    if matches!(failure, Ok(Err(it)) if it.code() == Code::FailedPrecondition) {
                        state.hide_displaced(index, id, None);
                    } else if reached == Reached::Nobody {
                        connector.log_in();
                    }
                    self.progress().send_modify(|it| it.has_leader = false);
                    break;
                }
            };
            match own_report(&map) {
                Some(report) if seen.replace(checksum(&map)) != seen => {
                    let Cluster { node, leader, members, .. } = &report.cluster;
                    let exchange = self.exchange(&report, &map);
                    if let Some(group) = report.clone().into_group() {
                        let claim = (!exchange.is_from_copy(&state)).then_some(group.record);
                        state.hide_displaced(index, id, claim);
                    }
                    // A node that has lost its leader must not hide the one that a far node sees.
                    if leader.is_some()
                        || self.distance == Distance::Far
                        || !self.far.borrow().has_leader
                    {
                        reached = handle_map(state, exchange, &report, &map);
                    }
                    let has_leader = !is_own && leader.is_some() && reached == Reached::Owner;
                    self.progress().send_modify(|it| it.has_leader = has_leader);
                    following = has_leader.then_some(permit);
                    let has_follower =
                        members.iter().any(|it| it.live && it.id != *node && self.covers(it.id));
                    let stays = !(is_own || *leader == Some(*node) && has_follower);
                    led = report.record.zip(*leader).filter(|_| stays && reached == Reached::Owner);
                }
                None if led.is_some() && led == state.shards.group(index).and_then(leader) => {
                    following = Some(permit);
                }
                _ => break,
            }
        }
        reached
    }
}

/// Returns a shard's nodes in polling order: those in the flags, rotated by this node's id to
/// spread the load, then its other members. With sites, this node's site comes first, and
/// non-members last.
fn poll_targets(state: &ShardState, index: u16) -> Vec<PollTarget> {
    let own = state.cluster.borrow().node;
    let listed = &state.config.peers[usize::from(index)];
    let mut nodes = Vec::from_iter(listed.clone());
    nodes.rotate_left(crc32fast::hash(own.as_str().as_bytes()) as usize % listed.len().max(1));
    let members = state.shards.group(index).map(|group| group.grpc.clone()).unwrap_or_default();
    nodes.extend(members.into_iter().filter(|(id, address)| listed.get(id) != Some(address)));
    nodes.retain(|(id, _)| *id != own);
    if let Some(group) = state.shards.group(index).filter(|_| state.site.is_some()) {
        nodes.sort_by_key(|it| {
            (group.sites.of(it.0) != state.site, group.cluster.member(it.0).is_none())
        });
    }
    nodes
}

fn is_report_of(group: &Group, own: &GroupInfo) -> bool {
    group.record.shard == own.shard && group.record.owner == own.cluster
}

fn handle_map<'a>(
    mut state: &'a ShardState,
    exchange: Exchange<&'a ShardState>,
    report: &Report,
    map: &Map,
) -> Reached {
    let (index, own) = (exchange.shard, exchange.own.clone());
    let (is_owner, answer) = exchange.apply(&mut state);
    if let Some(answer) = answer {
        if is_owner {
            state.set_report_of_own(index, groups(map).find(|it| is_report_of(it, &own)));
        }
        state.answers.send_modify(|answers| drop(answers.insert(index, Some(answer))));
    }
    // The answer may have named the group's successor.
    let known = state.shards.group(index).filter(|it| it.record.owner == report.cluster.cluster);
    match known.filter(|_| is_owner) {
        Some(known) if known.cluster.term > report.cluster.term => Reached::Outdated,
        Some(_) => Reached::Owner,
        None => Reached::Stranger,
    }
}

/// Answers polls. An unsharded node has no state.
#[derive(Debug)]
pub(crate) struct ShardService(pub(super) Option<Arc<ShardState>>);

#[tonic::async_trait]
impl ShardMap for ShardService {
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
            state.learn(group, ReportSource::Caller);
        }
        poll.wanted.truncate(state.config.peers.len());
        let (mut cluster, mut groups) = (state.cluster.clone(), state.shards.groups.subscribe());
        let mut sites = state.shared.sites.subscribe();
        let mut availability = state.shared.availability.subscribe();
        let began = Instant::now();
        loop {
            let has_leader = cluster.borrow_and_update().leader.is_some();
            let map = answer(state, &caller, &poll);
            if poll.seen != Some(checksum(&map)) {
                return Ok(Response::new(map));
            }
            tokio::select! {
                Ok(()) = cluster.changed() => {}
                Ok(()) = groups.changed() => {}
                Ok(()) = sites.changed() => {}
                Ok(()) = availability.changed() => {}
                () = sleep_until(began + if has_leader { HOLD } else { RETRY_INTERVAL }) => {
                    return Ok(Response::new(Map::default()));
                }
            }
        }
    }
}

fn answer(state: &ShardState, caller: &Report, poll: &Poll) -> Map {
    let (own, index) = (state.report(), caller.shard.index());
    // A replaced group names its successor, of which the caller may have heard from nobody else.
    let rivals = [caller, &own].into_iter().filter_map(|party| {
        let owner = state.shards.group(party.shard.index());
        owner.filter(|it| it.record.owner != party.cluster.cluster)
    });
    let wanted = poll.wanted.iter().filter_map(|index| u16::try_from(*index).ok());
    let owners = wanted.clone().filter_map(|index| state.shards.group(index)).chain(rivals);
    let shards = wanted.chain([index, own.shard.index()]);
    let history = encode_history(&state.history.borrow(), shards);
    let listed = state.config.peers.get(usize::from(index)).into_iter().flatten();
    let mut map = Map {
        own: Some(own.encode()),
        owners: owners.map(|group| Report::of(&group).encode()).collect(),
        listed: listed.map(|(id, _)| id.to_string()).collect(),
        history,
        disputing: Vec::new(),
    };
    if caller.cluster.cluster == own.cluster.cluster {
        map.disputing = encode_disputing(&state.history.borrow());
    }
    map
}
