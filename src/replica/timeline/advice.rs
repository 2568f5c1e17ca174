//! The status and the alarms of a node's timeline. Each alarm names a way out, and none asks the
//! operator to delete data (rule 9).

use std::collections::BTreeSet;

use chrono::{DateTime, SecondsFormat};
use raftkv_storage::health::{Alarm, Health, NotReady, Problem, Readiness};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::members::MemberRequest;
use raftkv_storage::timeline::{Phase, Purpose, TimelineStatus};
use raftkv_storage::types::{ClusterId, NodeId};

use super::guard::{CONTACT_MS, Guard};
use super::peer::{Peer, State};
use super::record::{View, root_of};
use super::startup::explain_wait;
use super::takeover::StoppedBy;

const LOOKING: &str = "this node was restored or recovered with --replace, and first checks that \
    the old cluster does not serve, and compares the other nodes' backups; no action is needed";
const AWAITS_BACKUPS: &str = "this node has restored its newest backup, and serves only after all \
    other nodes have answered, because they may have a newer one";

/// A problem with the next step. `/readyz` shows the texts to anyone, so they name no address.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Advice {
    #[error(
        "a promoted site or a restored cluster has replaced this cluster, which no longer serves, \
         and may have writes that the new one lacks; run 'raftkv cluster rejoin-site' on a \
         promoted site, or move this node's data directory aside and join the new cluster; to go \
         back, which loses the new cluster's writes, stop that cluster and run 'raftkv recover \
         --replace' here"
    )]
    Rejoin,
    #[error(
        "another cluster of this deployment has replaced this one, which no longer serves; move \
         this node's data directory aside, because it may have writes that the other cluster \
         lacks, and start the node empty with that cluster's flags; to go back, which loses the \
         other cluster's writes, stop that cluster and run 'raftkv recover --replace' here"
    )]
    StartEmpty,
    #[error(
        "node {0} serves another timeline of this deployment, and this promoted site has no \
         quorum; to keep that timeline, which lacks the writes acknowledged since the promotion, \
         run 'raftkv cluster promote-site SITE --give-up' here"
    )]
    GiveUp(NodeId),
    #[error(
        "node {0} serves another timeline of this deployment, and this cluster has no quorum; to \
         keep that timeline, which lacks the writes that this cluster has acknowledged, move this \
         node's data directory aside, and start it with --join"
    )]
    Leave(NodeId),
    #[error(
        "node {0} belongs to a replacement of this cluster, which stops this one if it gets a \
         quorum; to keep this cluster, which lacks any writes that the replacement has \
         acknowledged, stop that node and move its data directory aside, or run 'raftkv cluster \
         promote-site SITE --give-up' on it"
    )]
    StopLeftover(NodeId),
    #[error(
        "node {0} belongs to an earlier replacement or resharding of the same cluster, which has \
         lost to this one, and may have writes that this one lacks; stop it, or after a promotion \
         run 'raftkv cluster rejoin-site' for its site"
    )]
    RejoinRival(NodeId),
    #[error(
        "node {0} belongs to an earlier replacement of the same cluster, and has not stopped; it \
         may have acknowledged writes that this one lacks; stop its nodes"
    )]
    StopRival(NodeId),
    #[error(
        "node {0} belongs to another cluster from before or after a restore or recovery, which may \
         be serving too and granting the same locks; each may have acknowledged writes that the \
         other lacks, so take a backup of both, and then stop one of the two"
    )]
    StopOne(NodeId),
    #[error(
        "node {0} is in --grpc-peers, but belongs to another cluster, and neither cluster serves \
         now; each may have acknowledged writes that the other lacks; choose the cluster to keep, \
         then stop the nodes of the other, move their data aside, and start them empty"
    )]
    ChooseCluster(NodeId),
    #[error(
        "this promoted site does not serve until a majority of its nodes has copied the data \
         (missing: {0}), and it has found the old site down; otherwise it becomes a standby \
         again, and you can repeat 'raftkv cluster promote-site'"
    )]
    AwaitSite(String),
    #[error(
        "this restored or recovered cluster does not serve until a majority of its nodes has \
         joined it (missing: {0}); if they are down, start them with the same backup restored, \
         or with empty data directories, also on new servers; if they are gone for good, restart \
         this node without the peer flags, or with the new nodes in --shard-peers"
    )]
    StartPeers(String),
    #[error(
        "this node was restored or recovered, and does not serve alone because --join names other \
         nodes; to serve its data, restart it without --join; to join those nodes, start it with \
         an empty data directory"
    )]
    DropJoin,
    #[error(
        "node {0} of a replaced cluster lists this empty node, which therefore founds and restores \
         no cluster; start this node with --join, or stop that node, and start this one again \
         with an empty data directory"
    )]
    StopReplaced(NodeId),
    #[error(
        "this cluster was restored automatically, and pauses while the earlier cluster {1} serves \
         (its node {0} answers); each may have acknowledged writes that the other lacks; to keep \
         the serving cluster, stop this one, and move its data directories and its archive folder \
         aside; to keep this one, first back up the other and stop it; after an hour, this cluster \
         is fenced"
    )]
    StopParent(NodeId, ClusterId),
    #[error(
        "cluster {1} (node {0}) was restored automatically from this cluster's archive, and may \
         have writes that this one lacks; a promotion would fence it; to keep this cluster, stop \
         that one, and move its data directories and its archive folder aside; to keep that one, \
         first back up this cluster and stop it"
    )]
    StopRestored(NodeId, ClusterId),
}

impl Advice {
    /// The reason why an automatic restore does not begin.
    pub const PARENT_RUNS: &str = "the archived cluster or a replacement of it still runs, so this \
        node does not restore the archive yet; start it with --join, stop that cluster and \
        restart this node, or run 'raftkv restore' for a separate copy";

    /// Returns the alarm about another cluster of this deployment that writes to the same archive.
    pub fn of_shared_archive(other: ClusterId) -> Alarm {
        let message = format!(
            "cluster {other} has the same origin as this one, and also writes to the archive, so \
             both may be serving; give a copy its own archive, or else take a backup of both, \
             stop the cluster that you do not want, whose acknowledged writes the other lacks, and \
             then move its data directories and its archive folder aside"
        );
        Alarm::new("split_cluster", None, message)
    }
}

/// The advice about the last contact with another cluster.
#[derive(Clone, Debug, Hash)]
pub(super) struct Notice {
    peer: NodeId,
    advice: Advice,
    left_ms: u64,
}

impl Notice {
    pub(super) fn update(guard: &mut Guard, peer: &Peer, lists_us: bool, view: &View<'_>) {
        let (id, is_stopped) = (peer.id, peer.standing.state != State::Serving);
        let both_serve = guard.is_serving() && peer.standing.is_serving;
        let advice = match (&guard.timeline, &peer.standing.timeline) {
            (None, _) if lists_us && peer.standing.state.is_replaced() => {
                Some(Advice::StopReplaced(id))
            }
            _ if guard.state != State::Serving || guard.is_ours(peer) => None,
            // A restored or recovered node waits for this one, which will not leave its cluster.
            _ if guard.is_serving()
                && peer.standing.state.is_candidate()
                && peer.cluster.is_some()
                && peer.standing.awaited.contains(&view.id) =>
            {
                Some(Advice::ChooseCluster(id))
            }
            (Some(ours), Some(theirs)) if theirs.outranks(ours) => {
                (!is_stopped).then_some(Advice::StopLeftover(id))
            }
            (Some(ours), Some(theirs)) if ours.outranks(theirs) && view.leader.is_none() => {
                let advice =
                    if view.roster.predecessor.is_some() { Advice::GiveUp } else { Advice::Leave };
                peer.standing.is_serving.then(|| advice(id))
            }
            (Some(ours), Some(theirs)) if ours.is_rival_of(theirs) && peer.cluster.is_some() => {
                let advice = if is_stopped { Advice::RejoinRival } else { Advice::StopRival };
                (!peer.standing.state.is_candidate()).then(|| advice(id))
            }
            _ if peer.standing.state.is_replaced() => None,
            (Some(ours), Some(theirs))
                if theirs.purpose == Purpose::AutomaticRestore
                    && theirs.sources.contains(&ours.cluster)
                    && ours.rank_ms.is_some()
                    && !guard.ownership.is_lost =>
            {
                Some(Advice::StopRestored(id, theirs.cluster))
            }
            // A member that calls from the parent is about to leave it.
            _ if view.roster.former(id).and(view.roster.members.get(&id)).is_some() => None,
            (Some(ours), _) if lists_us && ours.purpose != Purpose::Original => {
                (!guard.start.named.contains(&id)).then_some(Advice::StopOne(id))
            }
            (Some(ours), Some(theirs))
                if both_serve && (ours.is_copy_beside(theirs) || theirs.is_copy_beside(ours)) =>
            {
                Some(Advice::StopOne(id))
            }
            _ => return,
        };
        match advice {
            Some(advice) => guard.notice = Some(Self { peer: id, advice, left_ms: CONTACT_MS }),
            None => drop(guard.notice.take_if(|notice| notice.peer == id)),
        }
    }

    pub(super) fn expires(&mut self, elapsed_ms: u64) -> bool {
        self.left_ms = self.left_ms.saturating_sub(elapsed_ms);
        self.left_ms == 0
    }
}

impl Guard {
    /// Returns the most urgent problem of this node's timeline.
    pub fn advice(&self, view: &View<'_>) -> Option<Advice> {
        let missing = |ids: &BTreeSet<NodeId>| {
            let names = Vec::from_iter(ids.difference(&view.committed.voters).map(NodeId::as_str));
            if names.is_empty() { "none".to_owned() } else { names.join(", ") }
        };
        let has_site = view.roster.site(view.id).or(self.start.site).is_some();
        Some(match &self.promotion {
            _ if self.state.is_replaced() || self.has_witness(view) => {
                if has_site {
                    Advice::Rejoin
                } else {
                    Advice::StartEmpty
                }
            }
            _ if let Some((id, cluster)) = self.pause.cause => Advice::StopParent(id, cluster),
            _ if !self.state.is_candidate() => self.notice.as_ref()?.advice.clone(),
            Some(promotion) => Advice::AwaitSite(missing(&promotion.site)),
            None if self.stored.can_return => Advice::AwaitSite(view.id.to_string()),
            None if !self.start.awaits_peers(&self.stored) => return None,
            // An empty node has chosen a cluster, which will admit it.
            None if view.last.index == 0 && self.start.named.is_subset(&view.committed.voters) => {
                return None;
            }
            None if self.start.named.is_empty() => Advice::DropJoin,
            None => Advice::StartPeers(missing(&self.start.named)),
        })
    }

    /// Returns the named peers that belong to another cluster, and will stay there.
    fn foreign_peers(&self) -> impl Iterator<Item = NodeId> {
        self.gathering.foreign.iter().copied().filter(|id| !self.will_merge_with(*id))
    }

    fn is_serving_peer(&self, id: NodeId) -> bool {
        matches!(self.answers.get(&id), Some(Some(peer)) if peer.standing.is_serving)
    }

    fn is_unknown_peer(&self, id: NodeId) -> bool {
        matches!(self.answers.get(&id), Some(Some(peer)) if peer.is_unknown())
    }

    /// Returns the message for an advice. The advice to start nodes empty gives way to one that
    /// keeps the data of a cluster that serves, whether that is this one or a named peer's.
    fn message(&self, advice: &Advice) -> String {
        let serving = self.foreign_peers().filter(|id| self.is_serving_peer(*id));
        let serving = Vec::from_iter(serving.map(|id| id.to_string())).join(", ");
        match *advice {
            Advice::ChooseCluster(id) if self.is_unknown_peer(id) => {
                Advice::StopOne(id).to_string()
            }
            Advice::ChooseCluster(id) if self.is_serving() && self.is_serving_peer(id) => {
                Advice::StopOne(id).to_string()
            }
            Advice::ChooseCluster(id) if self.is_serving() => format!(
                "node {id} belongs to another cluster, which does not serve there, and may have \
                 writes that this one lacks; to keep this cluster, stop that node, move its data \
                 directory aside, and start it empty; to replace this cluster, which loses its \
                 later writes, first back it up and stop it"
            ),
            Advice::ChooseCluster(_) | Advice::StartPeers(_) if !serving.is_empty() => format!(
                "another cluster serves on nodes in --grpc-peers ({serving}), and may have newer \
                 writes than this node; to keep that cluster, stop this node, move its data \
                 directory aside, and start it empty; to replace that cluster, which loses those \
                 writes, first back it up and stop it"
            ),
            _ => advice.to_string(),
        }
    }

    /// Adds the alarms to this node's health.
    pub(crate) fn check(&self, view: &View<'_>, health: &mut Health) {
        health.suspended = self.is_suspended(view);
        let awaited = self.awaited_backups();
        if let Some(&first) = awaited.first().filter(|_| self.state.is_candidate()) {
            let message = explain_wait(AWAITS_BACKUPS, awaited);
            return health.alarms.push(Alarm::new("awaiting_peers", Some(first), message));
        }
        if self.is_looking() && self.state.is_candidate() {
            let mut alarm = Alarm::new("awaiting_peers", None, LOOKING.to_owned());
            alarm.detail = Problem::CHECKING;
            return health.alarms.push(alarm);
        }
        let first = self.advice(view);
        let foreign = self.foreign_peers().map(Advice::ChooseCluster);
        let foreign = foreign.filter(|advice| first.as_ref() != Some(advice));
        for advice in first.clone().into_iter().chain(foreign) {
            let message = self.message(&advice);
            health.alarms.push(match advice {
                Advice::Rejoin | Advice::StartEmpty => {
                    let message = self.explain_stop(message);
                    // Replace the other alarms, whose advice would bring this cluster back.
                    health.alarms = vec![Alarm::new("superseded", None, message.clone())];
                    let reason = NotReady::new("superseded", message);
                    return health.readiness = Some(Readiness::new(Some(reason), false, 0));
                }
                Advice::AwaitSite(_) | Advice::StartPeers(_) | Advice::DropJoin => {
                    Alarm::new("awaiting_peers", None, message)
                }
                Advice::StopParent(id, _) => {
                    let reason = NotReady::new("awaiting_peers", message.clone());
                    if let Some(readiness) = &mut health.readiness {
                        readiness.not_ready = Some(reason);
                    }
                    Alarm::new("split_cluster", Some(id), message)
                }
                Advice::GiveUp(id)
                | Advice::Leave(id)
                | Advice::StopLeftover(id)
                | Advice::RejoinRival(id)
                | Advice::StopRival(id)
                | Advice::StopOne(id)
                | Advice::StopRestored(id, _)
                | Advice::StopReplaced(id)
                | Advice::ChooseCluster(id) => Alarm::new("split_cluster", Some(id), message),
            });
        }
    }

    /// Adds to the advice of a replaced node who has stopped it, and when.
    fn explain_stop(&self, advice: String) -> String {
        let stop = self.stored.stopped_by.map(|StoppedBy { node, cluster, at_ms }| {
            let time = DateTime::from_timestamp_millis(at_ms.cast_signed()).unwrap_or_default();
            (node, cluster, time.to_rfc3339_opts(SecondsFormat::Secs, true))
        });
        match stop {
            Some((node, cluster, time)) if self.is_taking_over() => format!(
                "this node was restored or recovered with --replace, and has not taken over, \
                 because at {time} node {node} of cluster {cluster} showed that the deployment \
                 still serves; to keep the serving cluster, stop this node and move its data \
                 directory aside, whose subdirectory superseded-* has any data from before the \
                 restore; to replace that cluster after all, which loses its later writes, stop \
                 its nodes and this one, and repeat the command"
            ),
            Some((node, cluster, time)) => {
                format!("node {node} of cluster {cluster} fenced this node at {time}: {advice}")
            }
            None => advice,
        }
    }

    /// Refuses a node that a candidate does not name: it would not wait, and could serve as leader.
    pub(crate) fn refusal(&self, request: &MemberRequest) -> Option<Reply> {
        let (MemberRequest::Join { id, .. }, named) = (request, &self.start.named) else {
            return None;
        };
        if self.state.is_replaced() {
            return Some(Reply::error("TRYAGAIN another cluster has replaced this one; join that"));
        }
        if self.is_looking() {
            let reason = match self.awaited_backups() {
                awaited if awaited.is_empty() => LOOKING.to_owned(),
                awaited => explain_wait(AWAITS_BACKUPS, awaited),
            };
            return Some(Reply::error(format!("TRYAGAIN {reason}")));
        }
        (self.stored.is_unconfirmed && !named.is_empty() && !named.contains(id)).then(|| {
            Reply::error(format!(
                "TRYAGAIN this restored cluster waits for the nodes in its --grpc-peers, which \
                 does not name {id}; if they are gone, restart its node without the peer flags, \
                 or with the new nodes in --shard-peers"
            ))
        })
    }

    pub(crate) fn status(&self, view: &View<'_>) -> Option<TimelineStatus> {
        let (timeline, lineage) = (self.timeline.as_ref()?, view.roster.lineage);
        let mut status = TimelineStatus::default();
        let root = root_of(timeline.cluster, view.roster);
        status.deployment = view.claim.map_or(root, |claim| claim.deployment).to_string();
        status.replaces = timeline.replaces.iter().map(ClusterId::to_string).collect();
        status.parent =
            lineage.map(|it| it.parent.to_string()).or(status.replaces.first().cloned());
        let promoted_at = view.roster.predecessor.as_ref().map(|it| it.last.index);
        status.parent_index = lineage.map(|it| it.parent_index).or(promoted_at);
        status.requested_ms = Some(timeline.requested_ms).filter(|ms| *ms > 0);
        (status.purpose, status.holds_request) = (timeline.purpose, self.holds_request());
        status.state = match self.state {
            State::Empty => Phase::Empty,
            State::Candidate { .. } => Phase::Candidate,
            State::Serving if self.ownership.is_lost => Phase::Replaced,
            State::Serving => Phase::Serving,
            State::Replaced { .. } => Phase::Replaced,
            State::Unknown => unreachable!("only a peer's state is unknown"),
        };
        Some(status)
    }
}
