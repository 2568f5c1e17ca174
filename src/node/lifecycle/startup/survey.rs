//! Gathers the facts for the start-up decision: polls, the `--join` nodes, archive and backups.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use raftkv_api_client::{Endpoint, responses};
use raftkv_archive::Series;
use raftkv_config::{ArchiveConfig, BackupSchedule, Config};
use raftkv_frontends::vital::vital;
use raftkv_replica::timeline::Start;
use raftkv_replica::timeline::startup::{
    Archive, Decision, Directory, Facts, Flags, LISTENING_MS, Seeds, Via, Wait, decide,
};
use raftkv_storage::health::NotReady;
use raftkv_storage::log::{error, warn};
use raftkv_storage::types::{ClusterId, NodeId};
use raftkv_tls::node::NodeTls;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::old_peers::OldPeers;
use super::promotion::DataMove;
use crate::backup::offload::offload;
use crate::peers::advertise::{self, to_member};
use crate::peers::reports::ReportEvent;
use crate::shared::founding::Gate;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const ARCHIVE_INTERVAL: Duration = Duration::from_secs(2);
/// How long an empty node waits for the first listing of its `--backup-dir`.
const BACKUPS_TIMEOUT: Duration = Duration::from_secs(5);
const HAS_BACKUPS: &str = "--backup-dir holds this node's backups of an earlier cluster; start a \
                           node that has that data, or stop all nodes and run 'raftkv restore \
                           --config FILE --replace' on each; to start empty instead, move the \
                           backups out of --backup-dir on every node";
/// While start-up waits, it logs the reason again after listening for polls for this long.
const LOG_INTERVAL_MS: u64 = 10 * LISTENING_MS;

pub(super) type Polls = mpsc::Receiver<ReportEvent>;

pub(crate) struct Survey {
    node: NodeId,
    pub(super) facts: Facts,
    pub(super) archive: watch::Sender<Archive>,
    /// Whether `--backup-dir` holds backups by this node; `None` until it has been listed.
    has_backups: watch::Sender<Option<bool>>,
    /// Whether the node has left a fenced cluster, which its flags still describe, for a new one.
    pub(super) has_rejoined: bool,
    pub(super) given_up: Option<ClusterId>,
    pub(super) data_move: Option<DataMove>,
    pub(crate) old_peers: OldPeers,
    pub(super) tls: Option<Arc<NodeTls>>,
    /// The HTTP address of the last member that has called.
    caller_url: Option<String>,
    tasks: JoinSet<()>,
}

impl Survey {
    pub(crate) fn new(config: &Config, tls: Option<Arc<NodeTls>>) -> Self {
        let flags = Flags {
            peers: config.peers.keys().copied().collect(),
            is_listed: config.membership().own_grpc.is_some(),
            join: !config.membership().join.is_empty(),
            auto_join: config.membership().auto_join,
            site: config.membership().site,
            repair: config.repair,
            archive_restore: config.archive().is_some_and(|archive| archive.restores),
            shard: config.shards().map(|shards| shards.shard),
        };
        let (facts, archive) = (Facts { flags, ..Facts::default() }, watch::Sender::default());
        Self {
            node: config.node,
            facts,
            archive,
            has_backups: watch::Sender::default(),
            has_rejoined: false,
            given_up: None,
            data_move: None,
            old_peers: OldPeers::default(),
            tls,
            caller_url: None,
            tasks: JoinSet::new(),
        }
    }

    /// Returns the facts with which the timeline's guard starts. If the node holds the request for
    /// a promotion, `request_sync_ms` is the duration of the sync that deleted its marker file.
    pub(super) fn start(
        &self,
        cluster: Option<ClusterId>,
        has_join_flag: bool,
        request_sync_ms: Option<u64>,
    ) -> Start {
        let Flags { ref peers, site, shard, .. } = self.facts.flags;
        Start {
            cluster,
            named: peers.clone(),
            has_join_flag,
            site,
            shard,
            holds_request: request_sync_ms.is_some(),
            sync_ms: request_sync_ms.unwrap_or(0),
            given_up: self.given_up,
        }
    }

    /// Returns the decision for the present facts. A refusal is an error.
    pub(super) fn decide(&mut self, config: &Config) -> anyhow::Result<Decision> {
        self.facts.archive = *self.archive.borrow();
        let Directory { removed, founders, .. } = &self.facts.directory;
        match decide(config.node, &self.facts) {
            Decision::Refuse(reason) if removed.is_some() || founders.is_some() => {
                bail!("{}: {reason}", config.data_dir.display())
            }
            Decision::Refuse(reason) => bail!(reason),
            decision => Ok(decision),
        }
    }

    /// Returns the reason, if any, why this node must not found a cluster.
    pub(super) fn hold(&self) -> Option<&'static str> {
        self.facts.hold().or(self.has_backups().then_some(HAS_BACKUPS))
    }

    fn has_backups(&self) -> bool {
        *self.has_backups.borrow() == Some(true)
    }

    /// Listens for polls and asks the `--join` nodes (`seeds`) for as long as the decision says so.
    pub(super) async fn wait(
        &mut self,
        config: &Config,
        seeds: &[Endpoint],
        gate: &Gate,
        polls: &mut Polls,
    ) -> anyhow::Result<Decision> {
        loop {
            match self.decide(config)? {
                Decision::Wait(wait @ (Wait::Removed | Wait::Listening)) => {
                    let code = if wait == Wait::Removed { "removed" } else { "loading" };
                    if gate.wait.send_replace(Some(NotReady::new(code, wait.to_string()))).is_none()
                    {
                        warn!("{wait}");
                    }
                    let has_site = config.membership().site.is_some() && wait == Wait::Listening;
                    self.listen(polls, config.peers.is_empty() || has_site).await;
                }
                Decision::Join(Via::Seeds) => {
                    self.explain_join(gate);
                    // The polls that arrive while the seeds answer count too.
                    let answers = ask_seeds(config, seeds).await;
                    self.listen(polls, false).await;
                    self.offer_to_found(config, gate);
                    self.facts.seeds = answers.filter(|_| !config.membership().stays_learner);
                }
                decision => return Ok(decision),
            }
        }
    }

    /// Listens for this node's own cluster until the node may ask the `--join` nodes to add it.
    pub(super) async fn listen_before_joining(
        &mut self,
        config: &Config,
        gate: &Gate,
        polls: &mut Polls,
    ) {
        while self.facts.defers_seeds() {
            self.explain_join(gate);
            self.listen(polls, config.membership().site.is_some()).await;
            self.offer_to_found(config, gate);
        }
    }

    /// Tells the nodes that ask whether this node would found a cluster with them.
    fn offer_to_found(&self, config: &Config, gate: &Gate) {
        if !config.membership().stays_learner {
            gate.offer.send_replace(Some(self.facts.may_found() && !self.has_backups()));
        }
    }

    fn explain_join(&self, gate: &Gate) {
        let hold = self.hold();
        let text = format!(
            "this node is empty, and no --join node has accepted it; {}",
            hold.unwrap_or("check that they run")
        );
        if (self.facts.listened_ms + LISTENING_MS).is_multiple_of(LOG_INTERVAL_MS) {
            match &self.caller_url {
                Some(url) => warn!(
                    "a running cluster lists this node as a member; if the --join nodes are gone, \
                     restart it with --join {url}"
                ),
                None if hold.is_some() => warn!("{text}"),
                None => {}
            }
        }
        gate.wait.send_replace(Some(NotReady::new("loading", text)));
    }

    /// Listens for polls from clusters that list this node. With `discovers`, any certificate of
    /// the CA is accepted, because a founder's flags do not name the nodes that joined later.
    pub(super) async fn listen(&mut self, polls: &mut Polls, discovers: bool) {
        let start = self.start(None, false, None);
        let end = Instant::now() + Duration::from_millis(LISTENING_MS);
        self.tls.iter().for_each(|tls| tls.members.set_discovering(discovers));
        while let Ok(Some(event)) = timeout_at(end, polls.recv()).await {
            if let ReportEvent::Requested { caller: Some(caller), .. } = event
                && self.facts.heard.hear(self.node, &start, &caller.standing, caller.listing())
            {
                if caller.listing().is_some() {
                    self.facts.note_listing(&caller.standing);
                }
                self.tls.iter().for_each(|tls| tls.members.add([caller.id]));
                self.caller_url = Some(to_member(caller.id, &caller.addresses).http_url);
            }
        }
        self.tls.iter().for_each(|tls| tls.members.set_discovering(false));
        self.facts.listened_ms += LISTENING_MS;
    }

    /// Lists the archive in the background, until it is found empty.
    pub(super) fn check_archive(&mut self, config: &ArchiveConfig) {
        let (config, state) = (config.clone(), self.archive.clone());
        state.send_replace(Archive::Unchecked);
        self.tasks.spawn(vital("archive-check", async move {
            while *state.borrow() != Archive::Empty {
                let (archive, location) = (config.clone(), &config.location);
                let listed = offload(move || archive.has_data()).await.and_then(|it| Ok(it?));
                let before = state.send_replace(match &listed {
                    Ok(false) => Archive::Empty,
                    Ok(true) => Archive::HasData,
                    Err(_) => Archive::Unreadable,
                });
                if let Some(cause) = listed.err().filter(|_| before != Archive::Unreadable) {
                    error!(%location, "founding no cluster: {cause:#}");
                }
                sleep(ARCHIVE_INTERVAL).await;
            }
        }));
    }

    /// Lists `--backup-dir` in the background, until it has no backup by this node.
    ///
    /// Unlike an archive, a location that cannot be listed does not hold the node, because backups
    /// must not keep a cluster from starting. The schedule raises `backup_failed` for it.
    pub(super) async fn check_backups(&mut self, config: &BackupSchedule) {
        let Ok(place) = raftkv_archive::Archive::open(&config.location, &config.access) else {
            return;
        };
        let (node, state) = (self.node, self.has_backups.clone());
        let mut listings = state.subscribe();
        self.tasks.spawn(vital("backup-check", async move {
            loop {
                let place = place.clone();
                let listed = offload(move || Series::exists(&place, node)).await;
                let found = listed.ok().and_then(Result::ok);
                state.send_modify(|known| *known = found.or(*known));
                if found == Some(false) {
                    break;
                }
                sleep(ARCHIVE_INTERVAL).await;
            }
        }));
        // A hold makes founding unanimous for good, so the node waits here instead of holding.
        let _ = timeout(BACKUPS_TIMEOUT, listings.changed()).await;
        if listings.borrow().is_none() {
            let location = &config.location;
            warn!(%location, "this node is empty, and cannot check for its earlier backups");
        }
    }
}

/// Returns the `--join` nodes if all report in `/livez`, which needs no login, that they are empty.
async fn ask_seeds(config: &Config, endpoints: &[Endpoint]) -> Option<Seeds> {
    let ask = |endpoint: Endpoint| async move {
        let answer = timeout(ANSWER_TIMEOUT, endpoint.get("/livez")).await.ok()?.ok()?;
        responses::decode_empty_node(&answer)
            .and_then(|it| Some((it.id.parse().ok()?, it.may_found)))
    };
    let calls: JoinSet<_> = endpoints.iter().cloned().map(ask).collect();
    let offers: Vec<_> = calls.join_all().await.into_iter().collect::<Option<_>>()?;
    let ids: BTreeSet<_> = offers.iter().map(|(id, _)| *id).collect();
    let may_hide_others = ids.len() == 1 && !reach_only_self(config, endpoints).await;
    Some(Seeds { ids, agree: offers.iter().all(|(_, agrees)| *agrees), may_hide_others })
}

/// Returns whether the addresses can only mean this node. A load balancer, or a name with several
/// addresses, may lead here just because the nodes with data are down.
async fn reach_only_self(config: &Config, endpoints: &[Endpoint]) -> bool {
    let own = advertise::own(config).http;
    for endpoint in endpoints.iter().filter(|endpoint| endpoint.to_string() != own) {
        let Ok(socket) = endpoint.connect().await else { return false };
        let (Ok(from), Ok(to)) = (socket.local_addr(), socket.peer_addr()) else { return false };
        let is_fixed = to.ip().is_loopback() || endpoint.to_string().ends_with(&format!("//{to}"));
        if !is_fixed || from.ip() != to.ip() || to.port() != config.http_port {
            return false;
        }
    }
    true
}
