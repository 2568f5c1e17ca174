//! A node's own part in an online resharding, which needs no command: it ends a pause that takes
//! too long, learns the [decision](switch), and then tracks the leaders to which it redirects.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::join_all;
use raftkv_frontends::backend::Store;
use raftkv_frontends::{Cluster, Error, Member, Role, barrier};
use raftkv_proto::admin::v1::ReshardingRequest;
use raftkv_proto::admin::v1::admin_client::AdminClient;
use raftkv_replica::timeline::switch;
use raftkv_storage::keyspace::reshard;
use raftkv_storage::members::{Addresses, ClusterStatus};
use raftkv_storage::reshard::{Group, Phase, Record};
use raftkv_transport::connection::connector::{Connector, Traffic};
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use crate::peers::advertise::to_member;
use crate::peers::contacts::endpoint;
use crate::peers::reports::parse_cluster_id;
use crate::shared::NodeShared;

const INTERVAL: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(7);

/// Publishes a newly applied record. It must run before the replies of the same iteration.
pub(crate) fn publish(record: &Arc<Record>, shared: &NodeShared) {
    info!(attempt = record.id, phase = ?record.phase, "resharding");
    if record.phase != Phase::Aborted {
        record.others.iter().for_each(|group| trust(group, shared));
    }
    if record.phase == Phase::Moved {
        shared.successor.set(record.others.iter().filter_map(to_cluster).collect());
    }
    shared.successor.is_closed.store(!record.phase.serves(), Ordering::Relaxed);
    if let Some(observer) = shared.observer.get().filter(|_| !record.phase.serves()) {
        observer.slots_closed(record.phase == Phase::Moved);
    }
    shared.backup_schedule.note_resharding(record);
    shared.reshard.send_replace(Some(Arc::clone(record)));
}

fn trust(group: &Group, shared: &NodeShared) {
    let ids = || group.members.iter().filter_map(|(id, _)| id.parse().ok());
    shared.tls.iter().for_each(|tls| tls.members.add(ids()));
}

/// The background task. It only sleeps in a deployment that never reshards.
pub(crate) async fn run(store: &dyn Store, shared: &NodeShared) {
    let mut records = shared.reshard.subscribe();
    loop {
        let record = records.borrow_and_update().clone();
        let work = async {
            match &record {
                Some(record) if record.phase == Phase::Moved => track(record, shared).await,
                Some(record) if !record.phase.is_decided() => decide(record, store, shared).await,
                _ => std::future::pending().await,
            }
        };
        tokio::select! {
            () = Box::pin(work) => {}
            _ = records.changed() => {}
        }
    }
}

/// Proposes the decision whenever this node leads. Never returns.
async fn decide(own: &Record, store: &dyn Store, shared: &NodeShared) {
    let expire = async {
        let Some((step, delay_ms)) = switch::timeout(own) else { return };
        sleep(Duration::from_millis(delay_ms)).await;
        loop {
            let _ = store.execute(reshard::step(&step)).await;
            sleep(INTERVAL).await;
        }
    };
    let learn = async |group: &Group| {
        let (mut poller, is_target) = (Poller::new(group), *group != own.coordinator);
        loop {
            sleep(INTERVAL).await;
            if store.cluster().borrow().role == Role::Leader
                && let Ok(theirs) = poller.poll(own, shared).await
                && let may_resume = (is_target && poller.group.cluster == group.cluster)
                && let resumed = switch::resume(own, theirs.as_ref()).filter(|_| may_resume)
                && let Some(step) = resumed.or_else(|| switch::learn(own, &theirs?))
            {
                let _ = store.execute(reshard::step(&step)).await;
            }
        }
    };
    // A source also asks a target, in case the coordinator is down. A restored one asks them all.
    let count = if own.is_inherited { usize::MAX } else { (!own.phase.is_loading()).into() };
    let asked = own.others.iter().take(count).chain([&own.coordinator]);
    tokio::join!(expire, join_all(asked.map(&learn)));
}

/// Prepares the answer to a poll. If the caller is a restored source, `inherited` is its attempt: a
/// coordinator may then abort that, and another undecided node passes a read barrier.
pub(crate) async fn prepare_answer(
    inherited: u64,
    store: &dyn Store,
    shared: &NodeShared,
) -> Result<(), Error> {
    let own = shared.reshard.borrow().clone();
    match own.as_ref().and_then(|own| switch::release(own, inherited)) {
        Some(step) => store.execute(reshard::step(&step)).await.map(drop),
        None if inherited == 0
            || own.is_some_and(|it| it.id == inherited && it.phase.is_decided()) =>
        {
            Ok(())
        }
        None => barrier::attempt(store).await,
    }
}

/// Keeps the redirects current, also if the successor is resharded in turn. Never returns.
async fn track(own: &Record, shared: &NodeShared) {
    let mut own = own.clone();
    loop {
        let mut pollers = Vec::from_iter(own.others.iter().map(Poller::new));
        own = loop {
            let answers = join_all(pollers.iter_mut().map(|it| it.poll(&own, shared))).await;
            let mut records = answers.into_iter().flatten().flatten();
            if let Some(next) = records.find(|it| it.phase == Phase::Moved && it.id > own.id) {
                break next;
            }
            shared.successor.set(pollers.iter().filter_map(|it| to_cluster(&it.group)).collect());
            sleep(INTERVAL).await;
        };
    }
}

fn to_cluster(group: &Group) -> Option<Cluster> {
    let member = |(id, at): &(String, Addresses)| {
        Some(Member { live: true, ..to_member(id.parse().ok()?, at) })
    };
    let members = Vec::from_iter(group.members.iter().take(group.offered.max(1)).flat_map(member));
    let (node, cluster) = (members.first()?.id, parse_cluster_id(&group.cluster));
    let (role, leader) = (Role::Leader, Some(node));
    Some(Cluster {
        node,
        role,
        term: 0,
        leader,
        last_leader: None,
        loading: false,
        cluster,
        members,
    })
}

/// Polls one node of a group, and goes on to the next when that one fails or has no leader.
pub(crate) struct Poller {
    group: Group,
    attempts: usize,
    connector: Option<Connector>,
}

impl Poller {
    pub(crate) fn new(group: &Group) -> Self {
        Self { group: group.clone(), attempts: 0, connector: None }
    }

    /// Polls until a node answers.
    pub(crate) async fn probe(mut self, own: &Record, shared: &NodeShared) -> anyhow::Result<()> {
        let deadline = Instant::now() + PROBE_TIMEOUT;
        while let Err(error) = self.poll(own, shared).await {
            ensure!(Instant::now() < deadline, "{}", error.root_cause());
            sleep(INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the node's record, and updates the group's addresses.
    async fn poll(&mut self, own: &Record, shared: &NodeShared) -> anyhow::Result<Option<Record>> {
        let connector = self.connector.take().or_else(|| self.connect(shared));
        let connector = connector.context("a member has no address")?;
        let mut client = AdminClient::new(connector.channel());
        let inherited = if own.is_inherited { own.id } else { 0 };
        let answer =
            timeout(TIMEOUT, client.get_resharding(ReshardingRequest { inherited })).await?;
        let answer = answer.inspect_err(|_| _ = connector.log_in())?;
        let (status, record): (ClusterStatus, Option<Record>) =
            serde_json::from_str(&answer.into_inner().json)?;
        // A replacement of the group has another cluster ID, but keeps the record.
        let replaced = status.timeline.iter().flat_map(|it| &it.replaces);
        let is_group = status.cluster.iter().chain(replaced).any(|id| *id == self.group.cluster)
            || record.as_ref().is_some_and(|it| it.id == own.id);
        ensure!(is_group, "another deployment answers there");
        connector.record_answer(true);
        if status.leader.is_some() {
            (self.group, self.connector) = (status.into(), Some(connector));
            trust(&self.group, shared);
        } else {
            ensure!(
                !own.is_inherited || record.iter().any(|it| it.phase.is_committed()),
                "it has no leader"
            );
        }
        Ok(record)
    }

    fn connect(&mut self, shared: &NodeShared) -> Option<Connector> {
        self.attempts += 1;
        let (id, at) = &self.group.members[self.attempts.checked_rem(self.group.members.len())?];
        let (tls, traffic) = (shared.tls.clone(), Traffic::Calls(TIMEOUT));
        let network = shared.host.network.for_other_cluster();
        Some(Connector::new(id.parse().ok()?, endpoint(&at.grpc)?, tls, network, traffic))
    }
}
