//! A node's part in a sharded deployment: it polls the other shards, keeps the shard map in memory
//! and on disk, and carries out the [decision on its slots](raftkv_replica::timeline::shards).

mod former;
mod poll;
mod report;
mod state;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use raftkv_config::Config;
use raftkv_frontends::backend::Store;
use raftkv_frontends::shards::Refusal;
use raftkv_frontends::{Alarm, Role};
use raftkv_replica::timeline::map::ReportSource;
use raftkv_replica::timeline::shards::Facts;
use raftkv_storage::Error;
use raftkv_storage::keyspace::slots::{self, Shard, ShardRecord};
use raftkv_support::task;
use raftkv_support::vital::vital;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::{error, info};

use crate::handle::Handle;
use crate::peers::reports::ReportEvent;
use crate::process::clock;
use crate::shared::NodeShared;
use report::Report;
use report::proto::Map;
use report::proto::shard_map_server::ShardMapServer;
use state::{ShardState, as_down};

const INTERVAL: Duration = Duration::from_secs(1);
/// After this long, a group counts as down. A failover or a restart is shorter.
const OUTAGE: Duration = Duration::from_secs(5);

/// Returns the shard that a data directory has served.
pub(crate) fn stored_shard(dir: &Path) -> Result<Option<Shard>, Error> {
    Ok(report::own_report(&report::load(dir)?).map(|own| own.shard))
}

/// Returns the gRPC service. On a sharded node, it starts tasks that end with the event loop.
pub(crate) fn start(
    config: &Config,
    handle: &Handle,
    shared: &Arc<NodeShared>,
    events: mpsc::Sender<ReportEvent>,
) -> Result<ShardMapServer<poll::ShardService>, Error> {
    let Some((flags, shards)) = config.shards.as_ref().zip(shared.shards.clone()) else {
        return Ok(ShardMapServer::new(poll::ShardService(None)));
    };
    let listed = flags.peers.iter().flat_map(BTreeMap::keys).copied();
    shared.tls.iter().for_each(|tls| tls.members.add(listed.clone()));
    let (map, cluster) = (report::load(&config.data_dir)?, handle.cluster());
    let stored = report::own_report(&map).and_then(|own| own.record);
    let state = Arc::new(ShardState {
        config: flags.clone(),
        site: config.membership.site,
        shards,
        shared: Arc::clone(shared),
        stored: stored.filter(|record| record.owner == cluster.borrow().cluster),
        cluster,
        answers: watch::Sender::default(),
        history: watch::Sender::default(),
        serving_contenders: watch::Sender::default(),
    });
    state.load(&map);
    let (mut tasks, restores) =
        (JoinSet::new(), config.archive.as_ref().is_some_and(|it| it.restores));
    let supervisor = supervise(Arc::clone(&state), handle.clone(), events, restores);
    task::spawn_in(&mut tasks, vital("shard-supervisor", supervisor));
    task::spawn_in(&mut tasks, vital("shard-file", store(Arc::clone(&state))));
    task::spawn_in(&mut tasks, vital("shard-former-owners", former::run(Arc::clone(&state))));
    for index in 0..flags.shard.count() {
        task::spawn_in(&mut tasks, vital("shard-poller", poll::run(Arc::clone(&state), index)));
    }
    let handle = handle.clone();
    task::spawn(async move {
        handle.closed().await;
        drop(tasks);
    });
    Ok(ShardMapServer::new(poll::ShardService(Some(state))))
}

/// Asks the timeline's guard about this group's slots whenever one of the facts changes.
async fn supervise(
    state: Arc<ShardState>,
    handle: Handle,
    events: mpsc::Sender<ReportEvent>,
    archive_restore: bool,
) {
    let (mut cluster, mut records) = (handle.cluster(), state.shared.shard_record.subscribe());
    let (mut answers, mut groups) = (state.answers.subscribe(), state.shards.groups.subscribe());
    let (mut serving, mut leaderless) = (state.serving_contenders.subscribe(), BTreeMap::new());
    loop {
        let report = state.report();
        if let Some(group) = report.clone().into_group() {
            state.learn(group, ReportSource::Polled);
        }
        // The map must be at least as recent as the answers.
        let latest = answers.borrow_and_update().clone();
        let contenders = state.contenders().iter().filter_map(|it| it.record.owner).collect();
        let facts = Facts {
            own: report.group_info(),
            owners: state.owners(),
            answers: latest,
            contenders,
            serving_contenders: serving.borrow_and_update().clone(),
            takeover: state.takeover(),
            archive_restore,
            wall_ms: clock::wall_ms(),
        };
        let (reply, decision) = oneshot::channel();
        let _ = events.send(ReportEvent::Shards { facts: facts.clone().into(), reply }).await;
        let (claim, refusal) = match decision.await.ok() {
            Some(Ok(claim)) => (claim, claim.as_ref().map(claim_pending)),
            Some(Err(refusal)) => (None, Some(refusal)),
            // The node is stopping.
            None => (None, state.shards.refusal()),
        };
        let (was_serving, shard) = (state.shards.is_serving(), report.shard);
        // The alarm is logged only when it is raised, but its advice can change afterwards.
        if let (Some(Refusal::Conflict(old)), Some(Refusal::Conflict(new))) =
            (state.shards.refusal(), &refusal)
            && old != *new
        {
            error!(alarm = "shard_conflict", "{new}");
        }
        state.shards.set_refusal(refusal);
        match (was_serving, state.shards.is_serving(), state.shared.observer.get()) {
            (false, true, _) => info!(slots = ?shard.slots(), "this group owns {shard}"),
            (true, false, Some(observer)) => observer.slots_lost(),
            _ => {}
        }
        let mut alarms = alarms(&state, &mut leaderless);
        alarms.extend(facts.alarms().into_iter().filter(|_| state.shards.is_serving()));
        state.shared.shard_alarms.send_replace(alarms);
        if let Some(claim) = claim.filter(|_| report.cluster.role == Role::Leader) {
            // Ignore the result: a successful claim appears in the applied shard record.
            let _ = handle.execute(slots::claim(&claim)).await;
        }
        tokio::select! {
            Ok(()) = cluster.changed() => {}
            Ok(()) = records.changed() => {}
            Ok(()) = answers.changed() => {}
            Ok(()) = groups.changed() => {}
            Ok(()) = serving.changed() => {}
            () = sleep(INTERVAL) => {}
        }
    }
}

fn claim_pending(claim: &ShardRecord) -> Refusal {
    Refusal::Waiting(format!("the leader has yet to claim {}", claim.shard))
}

/// Returns the alarms, and updates the times since which shards have lacked a leader.
fn alarms(state: &ShardState, since: &mut BTreeMap<u16, Instant>) -> Vec<Alarm> {
    let now = Instant::now();
    let leaderless = state.leaderless().into_iter().filter(|_| state.shards.is_serving());
    *since = leaderless.map(|index| (index, *since.get(&index).unwrap_or(&now))).collect();
    if let Some(Refusal::Conflict(reason)) = state.shards.refusal() {
        return vec![Alarm::new("shard_conflict", None, reason)];
    }
    let lost = since.iter().filter(|(_, since)| now - **since >= OUTAGE);
    let lost = Vec::from_iter(lost.map(|(index, _)| index.to_string())).join(", ");
    let message = format!("this node reaches no leader of shard {lost}; check that shard's nodes");
    Vec::from_iter((!lost.is_empty()).then(|| Alarm::new("shard_unreachable", None, message)))
}

/// Keeps the `SHARDS` file current.
async fn store(state: Arc<ShardState>) {
    let (mut groups, mut stored) = (state.shards.groups.subscribe(), Map::default());
    let mut known = state.history.subscribe();
    // Clear the volatile fields, so that only a new owner, member or leader rewrites the file.
    let node = state.cluster.borrow().node;
    let lasting = |group| {
        let mut group = as_down(group);
        (group.cluster.node, group.cluster.term) = (node, 0);
        Report::of(&group).encode()
    };
    loop {
        let owners =
            groups.borrow_and_update().values().map(|it| lasting((**it).clone())).collect();
        let shards = 0..state.config.shard.count();
        let history = report::encode_history(&known.borrow_and_update(), shards);
        let own = state.report().into_group().map(lasting);
        let disputing = report::encode_disputing(&known.borrow());
        let map = Map { own, owners, listed: Vec::new(), history, disputing };
        if map.own.is_some() && map != stored {
            let dir = state.shared.data_dir.clone();
            match task::spawn_blocking(move || report::store(&map, &dir).map(|()| map)).await {
                Ok(Ok(map)) => stored = map,
                Ok(Err(error)) => {
                    error!(%error, "cannot write the SHARDS file; retrying");
                    sleep(OUTAGE).await;
                    continue;
                }
                Err(_) => {}
            }
        }
        tokio::select! {
            _ = groups.changed() => {}
            _ = known.changed() => {}
        }
    }
}
