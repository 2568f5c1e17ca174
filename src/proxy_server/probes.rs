//! Probes every known node on a connection of its own, and publishes the route that results.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::anyhow;
use raftkv_proxy::{Address, Move};
use raftkv_storage::random::SplitMix64;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::contact::{self, Lookups};
use crate::shared::Shared;

/// The time between probes varies, so that it cannot match the rhythm of a throttled node.
const INTERVAL_MS_MIN: u64 = 50;
const INTERVAL_MS_RANGE: u64 = 100;
const UPDATE_INTERVAL: Duration = Duration::from_millis(50);
/// The lack of a node that serves is logged after this time, and then at this interval.
const OUTAGE_LOG_DELAY_MS: u64 = 2_000;
const OUTAGE_LOG_INTERVAL_MS: u64 = 30_000;
/// The same for a member that has never answered.
const UNREACHED_LOG_DELAY_MS: u64 = 5_000;
const UNREACHED_LOG_INTERVAL_MS: u64 = 600_000;

/// Keeps a probe running for each node. Returns only if the nodes are refused at the start.
pub(crate) async fn run(shared: &Arc<Shared>) -> anyhow::Error {
    let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::new());
    let (mut warn_at_ms, mut remind_at_ms) = (OUTAGE_LOG_DELAY_MS, UNREACHED_LOG_DELAY_MS);
    let mut has_served = false;
    loop {
        update(shared);
        let addresses = Vec::from_iter(shared.nodes().addresses().cloned());
        for (address, task) in running.extract_if(.., |address, _| !addresses.contains(address)) {
            tokio::task::AbortHandle::abort(&task);
            shared.forget(&address);
        }
        while tasks.try_join_next().is_some() {}
        for address in addresses {
            let start = |address: &Address| tasks.spawn(probe(Arc::clone(shared), address.clone()));
            running.entry(address).or_insert_with_key(start);
        }
        let (route, now_ms) = (Arc::clone(&shared.route.borrow()), shared.running_ms());
        if let Some(reason) = shared.refusal()
            && !has_served
            && shared.options.exits_on_refusal
        {
            return anyhow!(reason);
        }
        has_served |= route.serving > 0;
        if route.serving == 0 || !shared.nodes().has_unreached_member() {
            remind_at_ms = now_ms + UNREACHED_LOG_DELAY_MS;
        } else if now_ms >= remind_at_ms {
            remind_at_ms = now_ms + UNREACHED_LOG_INTERVAL_MS;
            let nodes = shared.nodes().describe(now_ms);
            warn!(
                nodes,
                "the proxy has never reached some members, and cannot move clients to them; \
                 check their --advertise-host or --resp-peers, and the firewall"
            );
        }
        if route.serving > 0 {
            warn_at_ms = now_ms + OUTAGE_LOG_DELAY_MS;
        } else if now_ms >= warn_at_ms {
            warn_at_ms = now_ms + OUTAGE_LOG_INTERVAL_MS;
            let nodes = shared.nodes().describe(now_ms);
            warn!(nodes, "the proxy has no node that can serve its clients");
        }
        sleep(UPDATE_INTERVAL).await;
    }
}

fn update(shared: &Shared) {
    let (now_ms, mut nodes) = (shared.running_ms(), shared.nodes());
    let (change, route) = (nodes.update(now_ms), nodes.route());
    shared.commit_index.store(nodes.commit_index(), Ordering::Relaxed);
    let before = Arc::clone(&shared.route.borrow());
    if *route == *before {
        return;
    }
    let clients = shared.metrics.clients.load(Ordering::Relaxed);
    if let (Some(old), Some(new)) = (before.cluster, route.cluster)
        && old != new
    {
        warn!(%old, %new, clients, "the nodes now form another cluster; disconnecting all clients");
    }
    match change {
        Some(Move { from: Some(from), to: Some(to), reason }) => {
            shared.metrics.moves.fetch_add(1, Ordering::Relaxed);
            info!(%from, %to, clients, reason, "moving the clients to another node");
        }
        Some(Move { to: Some(node), .. }) => info!(%node, clients, "the proxy has found a node"),
        Some(Move { reason, .. }) => warn!(clients, reason, "the proxy has lost its last node"),
        None => {}
    }
    shared.publish(Arc::new(route.clone()));
}

async fn probe(shared: Arc<Shared>, address: Address) {
    let lookups = Lookups::default();
    tokio::select! {
        biased;
        never = contact::look_up(&shared, &address, &lookups) => match never {},
        never = keep_contact(&shared, &address, &lookups) => match never {},
    }
}

async fn keep_contact(shared: &Arc<Shared>, address: &Address, lookups: &Lookups) -> Infallible {
    let mut random = SplitMix64::new(u64::from(address.port) ^ shared.now_ms());
    let mut interval =
        || Duration::from_millis(INTERVAL_MS_MIN + random.next_u64() % INTERVAL_MS_RANGE);
    let mut has_answered = false;
    loop {
        let Err(error) = converse(shared, address, lookups, &mut interval, &mut has_answered).await;
        // A node also closes a connection that has no login, or that CLIENT KILL names. Whether one
        // that is silent hangs depends on the delays of the others.
        if !has_answered && error.kind() != ErrorKind::TimedOut {
            let (is_too_old, now_ms) =
                (error.kind() == ErrorKind::Unsupported, shared.running_ms());
            shared.nodes().note_failure(address, error.to_string(), is_too_old, now_ms);
            update(shared);
            sleep(interval()).await;
        } else {
            sleep(Duration::from_millis(1)).await;
        }
    }
}

/// Probes a node until the connection fails, and follows its name to a better address.
async fn converse(
    shared: &Arc<Shared>,
    address: &Address,
    lookups: &Lookups,
    interval: &mut impl FnMut() -> Duration,
    has_answered: &mut bool,
) -> io::Result<Infallible> {
    shared.note_probe(address);
    let mut contact = contact::find(shared, address, lookups, std::mem::take(has_answered)).await?;
    loop {
        let (at, id) = (contact.at, contact.report.node.clone());
        let is_own = shared.nodes().is_own(&contact.report);
        shared.locate(address, |it| it.note_answer(at, &id, is_own));
        let probing = async {
            loop {
                // Until its link works, the node counts as one that has not answered.
                let link = shared.links.connect(shared, address).await;
                link.inspect_err(|_| *has_answered = false)?;
                let (report, now_ms) = (std::mem::take(&mut contact.report), shared.running_ms());
                shared.nodes().note_report(address, report, now_ms);
                update(shared);
                *has_answered = true;
                contact.wait(interval()).await?;
                shared.note_probe(address);
                contact.probe(shared).await?;
            }
        };
        contact = tokio::select! {
            failed = probing => return failed,
            better = contact::find_better(shared, address, (at, &id)) => better,
        };
    }
}
