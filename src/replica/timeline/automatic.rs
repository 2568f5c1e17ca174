//! The limits of `--archive-restore`. No operator has asked such a timeline to stop its parent, so
//! it waits instead: before it begins ([`Inquiry`]), and whenever the parent returns ([`Pause`]).

use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::members::Roster;
use raftkv_storage::timeline::Purpose;
use raftkv_storage::types::{Configuration, NodeId};

use super::guard::CONTACT_MS;
use super::peer::Peer;
use super::record::{Timeline, View, is_quorum, overlap};

/// How long a deployment that has answered must be silent before its archive is restored.
const SILENCE_MS: u64 = 10_000;
/// A serving cluster stores at least two idle markers in its archive in this time.
const TWO_MARKERS_MS: u64 = 20_000;
/// How long a starting node waits for the first answers of its parent.
const FIRST_POLL_MS: u64 = 1_500;
/// After this time the parent counts as the operator's choice, and the restored cluster is fenced.
/// Otherwise a forgotten restore would take over with old data at the parent's next outage.
const PAUSE_MS_MAX: u64 = 3_600_000;

/// The result of asking the members of an archived cluster, and those of its ancestors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    Lost,
    ParentServes,
    /// The parent can elect a leader, or another timeline of the deployment serves.
    Running,
}

impl Finding {
    /// `roster` is the first roster of the planned timeline.
    pub fn of(
        parent: &Configuration,
        roster: &Roster,
        shard: Option<Shard>,
        answers: &[Peer],
    ) -> Self {
        let members = answers.iter().filter(|it| it.cluster == parent.cluster);
        let is_relative = |it: &Timeline| {
            it.replaces.iter().any(|id| Some(*id) == parent.cluster)
                || roster.ancestors().any(|id| id == it.cluster || it.ancestors.contains(&id))
        };
        let mut serving = answers.iter().filter_map(Peer::serving);
        if members.clone().any(|it| it.standing.is_serving) {
            Self::ParentServes
        } else if is_quorum(parent, |id| members.clone().any(|it| it.id == id && it.can_vote))
            || serving.any(|it| is_relative(it) && overlap(it.shard, shard))
        {
            Self::Running
        } else {
            Self::Lost
        }
    }
}

/// The wait of an empty node that has found the archived deployment running (rule 2).
#[derive(Debug, Default)]
pub struct Inquiry {
    /// The last finding, and the time since which it has been the same.
    last: Option<(Finding, u64)>,
}

impl Inquiry {
    /// Returns the purpose with which to restore, once the wait is over. An archive that does not
    /// grow while its cluster serves is a separate copy, and so begins a separate deployment.
    pub fn step(&mut self, now_ms: u64, finding: Finding, has_grown: bool) -> Option<Purpose> {
        self.last.take_if(|it| it.0 != finding);
        let lasted_ms = now_ms - self.last.get_or_insert((finding, now_ms)).1;
        match finding {
            Finding::Lost if lasted_ms >= SILENCE_MS => Some(Purpose::AutomaticRestore),
            Finding::ParentServes if !has_grown && lasted_ms >= TWO_MARKERS_MS => {
                Some(Purpose::Copy)
            }
            _ => None,
        }
    }
}

/// The period in which a restored node refuses clients (row 7d of the guard's table).
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Pause {
    /// The serving node that has caused it. `None` during the first polls.
    pub(super) cause: Option<NodeId>,
    left_ms: u64,
    lasted_ms: u64,
}

impl Pause {
    /// A parent cannot run at addresses that this cluster's members have taken.
    pub(super) fn at_start(roster: &Roster) -> Self {
        let is_free = |grpc: &String| !grpc.is_empty() && !addresses(roster).any(|it| it == grpc);
        let may_run = roster.watched().iter().any(|it| is_free(&it.2));
        Self { left_ms: if may_run { FIRST_POLL_MS } else { 0 }, ..Self::default() }
    }

    pub(super) fn pass_time(&mut self, elapsed_ms: u64) {
        self.left_ms = self.left_ms.saturating_sub(elapsed_ms);
        self.lasted_ms += elapsed_ms;
        if !self.is_active() {
            *self = Self::default();
        }
    }

    pub(super) fn hear(&mut self, ours: &Timeline, peer: &Peer, view: &View<'_>) {
        if has_precedence(peer, ours, view) {
            (self.cause, self.left_ms) = (Some(peer.id), CONTACT_MS);
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.left_ms > 0
    }

    pub(super) fn is_final(&self) -> bool {
        self.lasted_ms >= PAUSE_MS_MAX
    }
}

fn addresses(roster: &Roster) -> impl Iterator<Item = &String> {
    roster.members.values().map(|it| &it.addresses.grpc)
}

/// Orders the timelines that share their last request. An ancestor comes first, then a restore on
/// the machines of a common ancestor, and then the earlier restore.
fn has_precedence(peer: &Peer, ours: &Timeline, view: &View<'_>) -> bool {
    let lineage = view.roster.lineage.filter(|it| it.purpose == Purpose::AutomaticRestore);
    let Some((theirs, lineage)) = peer.serving().zip(lineage) else { return false };
    let watched = view.roster.watched();
    if watched.iter().any(|it| it.0 == theirs.cluster) {
        // If the other shards have given its slots to this group, they stop the parent.
        let has_taken_over = view.claim.is_some_and(|it| it.epoch > lineage.parent_epoch);
        return !(has_taken_over && theirs.cluster == lineage.parent);
    }
    let common = watched.iter().filter(|it| theirs.sources.contains(&it.0));
    let is_new = |grpc: &String| grpc.is_empty() || common.clone().all(|it| it.2 != *grpc);
    theirs.purpose == Purpose::AutomaticRestore
        && theirs.cluster != ours.cluster
        && common.clone().next().is_some()
        && theirs.rank_ms.is_some_and(|rank| ours.rank_ms == Some(rank))
        && !theirs.sources.contains(&ours.cluster)
        && (is_new(&peer.addresses.grpc), theirs.requested_ms, theirs.cluster)
            < (addresses(view.roster).all(is_new), ours.requested_ms, ours.cluster)
}
