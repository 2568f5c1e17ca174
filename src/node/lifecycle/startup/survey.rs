//! Gathers the facts for the start-up decision: polls, the `--join` nodes, archive and backups.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use raftkv_api_client::{Endpoint, responses};
use raftkv_archive::{Location, Series};
use raftkv_config::{ArchiveConfig, BackupSchedule, Config};
use raftkv_replica::timeline::Start;
use raftkv_replica::timeline::startup::{
    Archive, Decision, Directory, FORCE_ADVICE, Facts, Flags, LISTENING_MS, Seeds, Via, Wait,
    decide,
};
use raftkv_storage::health::NotReady;
use raftkv_storage::types::{ClusterId, NodeId};
use raftkv_support::vital::vital;
use raftkv_tls::node::NodeTls;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{error, warn};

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
const BACKUPS_UNREADABLE: &str = "--backup-dir cannot be listed, and may hold this node's backups of \
                                  an earlier cluster; repair it, or to start empty run 'raftkv \
                                  force-start --data-dir DIR' for each waiting node";
/// While start-up waits, it logs the reason again after listening for polls for this long.
const LOG_INTERVAL_MS: u64 = 10 * LISTENING_MS;

pub(super) type Polls = mpsc::Receiver<ReportEvent>;

pub(crate) struct Survey {
    node: NodeId,
    pub(super) facts: Facts,
    pub(super) archive: watch::Sender<Archive>,
    /// Whether `--backup-dir` holds backups by this node.
    backups: watch::Sender<Archive>,
    /// Whether the node has left a fenced cluster, which its flags still describe, for a new one.
    pub(super) has_rejoined: bool,
    /// Whether the node recovers because its directory is a copy.
    pub(super) is_copy: bool,
    pub(super) data_move: Option<DataMove>,
    pub(crate) old_peers: OldPeers,
    pub(super) tls: Option<Arc<NodeTls>>,
    /// The HTTP address of the last member that has called.
    caller_url: Option<String>,
    /// The `--join` nodes that are silent, if this node is one of the others, which are all empty.
    awaited_seeds: Vec<String>,
    tasks: JoinSet<()>,
}

impl Survey {
    pub(crate) fn new(config: &Config, tls: Option<Arc<NodeTls>>) -> Self {
        let flags = Flags {
            peers: config.peers.keys().copied().collect(),
            is_listed: config.membership.own_grpc.is_some(),
            join: !config.membership.join.is_empty(),
            auto_join: config.membership.auto_join,
            site: config.membership.site,
            repair: config.repair,
            archive_restore: config.archive.as_ref().is_some_and(|archive| archive.restores),
            shard: config.shards.as_ref().map(|shards| shards.shard),
        };
        let (facts, archive) = (Facts { flags, ..Facts::default() }, watch::Sender::default());
        Self {
            node: config.node,
            facts,
            archive,
            backups: watch::Sender::default(),
            has_rejoined: false,
            is_copy: false,
            data_move: None,
            old_peers: OldPeers::default(),
            tls,
            caller_url: None,
            awaited_seeds: Vec::new(),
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
    pub(super) fn hold(&self, gate: &Gate) -> Option<&'static str> {
        self.facts.hold().or(self.backups_hold(gate))
    }

    fn backups_hold(&self, gate: &Gate) -> Option<&'static str> {
        match *self.backups.borrow() {
            Archive::Empty => None,
            Archive::HasData => Some(HAS_BACKUPS),
            _ => (!*gate.is_forced.borrow()).then_some(BACKUPS_UNREADABLE),
        }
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
                    let has_site = config.membership.site.is_some() && wait == Wait::Listening;
                    self.listen(polls, config.peers.is_empty() || has_site).await;
                }
                Decision::Join(Via::Seeds) => {
                    self.explain_join(gate);
                    // The polls that arrive while the seeds answer count too.
                    let is_forced = *gate.is_forced.borrow();
                    let answers = self.ask_seeds(config, seeds, is_forced).await;
                    self.listen(polls, false).await;
                    self.offer_to_found(config, gate);
                    self.facts.seeds = answers.filter(|_| !config.membership.stays_learner);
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
            self.listen(polls, config.membership.site.is_some()).await;
            self.offer_to_found(config, gate);
        }
    }

    /// Tells the nodes that ask whether this node would found a cluster with them.
    fn offer_to_found(&self, config: &Config, gate: &Gate) {
        if !config.membership.stays_learner {
            let may_found = self.facts.may_found() && self.backups_hold(gate).is_none();
            gate.offer.send_replace(Some(may_found));
        }
    }

    fn explain_join(&self, gate: &Gate) {
        let hold = self.hold(gate);
        let awaits_seeds = !self.awaited_seeds.is_empty();
        let step = match hold {
            Some(hold) => hold.to_owned(),
            None if awaits_seeds => format!(
                "it founds a cluster only when all of them have answered that they are empty; \
                 start the missing nodes, which its log names, or {FORCE_ADVICE}"
            ),
            None => "check that they run".to_owned(),
        };
        let text = format!("this node is empty, and no --join node has accepted it; {step}");
        if (self.facts.listened_ms + LISTENING_MS).is_multiple_of(LOG_INTERVAL_MS) {
            match &self.caller_url {
                Some(url) => warn!(
                    "a running cluster lists this node as a member; if the --join nodes are gone, \
                     restart it with --join {url}"
                ),
                None if hold.is_some() => warn!("{text}"),
                None if awaits_seeds => warn!(missing = self.awaited_seeds.join(","), "{text}"),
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
    pub(super) async fn check_backups(&mut self, config: &BackupSchedule) {
        let (node, state, config) = (self.node, self.backups.clone(), config.clone());
        state.send_replace(Archive::Unchecked);
        let mut listings = state.subscribe();
        self.tasks.spawn(vital("backup-check", async move {
            while *state.borrow() != Archive::Empty {
                let own = config.clone();
                let listed = offload(move || has_backups(&own, node)).await.and_then(|it| it);
                let before = *state.borrow();
                state.send_replace(match &listed {
                    Ok(false) => Archive::Empty,
                    Ok(true) => Archive::HasData,
                    Err(_) if before == Archive::HasData => before,
                    Err(_) => Archive::Unreadable,
                });
                if let Some(cause) = listed.err().filter(|_| before == Archive::Unchecked) {
                    error!(location = %config.location, "founding no cluster: {cause:#}");
                }
                sleep(ARCHIVE_INTERVAL).await;
            }
        }));
        // A listing that is merely under way must raise no alarm.
        let _ = timeout(BACKUPS_TIMEOUT, listings.changed()).await;
    }

    /// Returns the `--join` nodes if all report in `/livez`, which needs no login, that they are
    /// empty. With `is_forced`, a majority of them is enough.
    async fn ask_seeds(
        &mut self,
        config: &Config,
        endpoints: &[Endpoint],
        is_forced: bool,
    ) -> Option<Seeds> {
        let ask = |endpoint: Endpoint| async move {
            let answer = timeout(ANSWER_TIMEOUT, endpoint.get("/livez")).await;
            (endpoint.to_string(), answer.ok().and_then(Result::ok))
        };
        let calls: JoinSet<_> = endpoints.iter().cloned().map(ask).collect();
        let (mut silent, mut offers) = (Vec::new(), Vec::<(NodeId, bool)>::new());
        self.awaited_seeds.clear();
        for (url, answer) in calls.join_all().await {
            match answer {
                Some(answer) => offers.push(
                    responses::decode_empty_node(&answer)
                        .and_then(|it| Some((it.id.parse().ok()?, it.may_found)))?,
                ),
                None => silent.push(url),
            }
        }
        let ids: BTreeSet<_> = offers.iter().map(|(id, _)| *id).collect();
        if !silent.is_empty() && (!is_forced || 2 * ids.len() <= endpoints.len()) {
            self.awaited_seeds = if ids.contains(&self.node) { silent } else { Vec::new() };
            return None;
        }
        let may_hide_others =
            ids.len() == 1 && !is_forced && !reach_only_self(config, endpoints).await;
        Some(Seeds { ids, agree: offers.iter().all(|(_, agrees)| *agrees), may_hide_others })
    }
}

/// Returns whether `--backup-dir` has a backup by `node`. A path that is no directory has none.
fn has_backups(config: &BackupSchedule, node: NodeId) -> anyhow::Result<bool> {
    if let Location::Path(dir) = &config.location {
        let is_missing = |kind| matches!(kind, ErrorKind::NotFound | ErrorKind::NotADirectory);
        match dir.metadata() {
            Ok(found) if found.is_dir() => {}
            // A link without its target may lead to a volume that is not mounted.
            Err(error) if !is_missing(error.kind()) || dir.is_symlink() => return Err(error.into()),
            _ => return Ok(false),
        }
    }
    Ok(Series::exists(&raftkv_archive::Archive::open(&config.location, &config.access)?, node)?)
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
