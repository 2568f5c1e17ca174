//! The limits of `--archive-restore`. No operator has asked such a timeline to stop its parent, so
//! it waits instead: before it begins ([`Inquiry`]), and whenever the parent returns (`Pause`).

use std::ops::Range;

use raftkv_storage::keyspace::slots::{Shard, ShardRecord};
use raftkv_storage::members::Roster;
use raftkv_storage::timeline::Purpose;
use raftkv_storage::types::{ClusterId, Configuration, NodeId};

use super::advice::Advice;
use super::guard::CONTACT_MS;
use super::peer::{Peer, State};
use super::record::{Timeline, View, is_quorum, overlap};
use super::startup::explain_wait;

/// How long a deployment must be silent before even a forced start restores its archive. A serving
/// cluster stores an idle marker every 10 s.
const SILENCE_MS: u64 = 15_000;
/// A serving cluster stores at least two idle markers in its archive in this time.
const TWO_MARKERS_MS: u64 = 20_000;
/// The age of an archive is the difference between two machines' clocks, and may be this wrong.
const CLOCK_ERROR_MS: u64 = 60_000;
/// How long a starting node waits for the first answers of its parent.
const FIRST_POLL_MS: u64 = 2_000;
/// After this time the parent counts as the operator's choice, and supersedes the restore.
/// Otherwise a forgotten restore would take over with old data at the parent's next outage.
const PAUSE_MS_MAX: u64 = 3_600_000;

/// The result of asking the members of an archived cluster, and those of its ancestors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// So many of the parent's machines answer without its data that it can have no quorum.
    Wiped,
    /// The deployment is down, or cut off.
    Silent,
    ParentServes,
    /// The parent can elect a leader, another timeline of the deployment serves, or a node answers
    /// without saying whether it serves.
    Running,
    /// A member of the parent hears the replacement that has superseded it.
    Replaced,
}

impl Finding {
    /// `roster` is the first roster of the planned timeline. Each of its old nodes has an answer.
    pub fn of(
        parent: &Configuration,
        roster: &Roster,
        shard: Option<Shard>,
        answers: &[Option<Peer>],
    ) -> Self {
        let is_wiped = |id| {
            roster.fenced.iter().zip(answers).any(|((cluster, node, _), answer)| {
                (Some(*cluster), *node) == (parent.cluster, id)
                    && answer.as_ref().is_some_and(|it| it.cluster != parent.cluster)
            })
        };
        let members = answers.iter().flatten().filter(|it| it.cluster == parent.cluster);
        let is_relative = |it: &Timeline| {
            it.replaces.iter().any(|id| Some(*id) == parent.cluster)
                || roster.ancestors().any(|id| id == it.cluster || it.ancestors.contains(&id))
        };
        let mut serving = answers.iter().flatten().filter_map(Peer::serving);
        if members.clone().any(|it| it.standing.is_serving) {
            Self::ParentServes
        } else if members
            .clone()
            .any(|it| it.standing.state == State::Replaced { is_witness: true })
        {
            Self::Replaced
        } else if is_quorum(parent, |id| members.clone().any(|it| it.id == id && it.can_vote))
            || serving.any(|it| is_relative(it) && overlap(it.shard, shard))
            || answers.iter().flatten().any(Peer::is_unknown)
        {
            Self::Running
        } else if is_quorum(parent, |id| !is_wiped(id)) {
            Self::Silent
        } else {
            Self::Wiped
        }
    }
}

/// The wait of an empty node until the archived deployment has stopped (rule 2).
#[derive(Debug)]
pub struct Inquiry {
    /// The age of the archive's end at time zero. `None` after any sign that the deployment runs.
    age_ms: Option<u64>,
    has_grown: bool,
    /// The replacement may go on serving after the old nodes are gone (rule 5).
    is_replaced: bool,
    /// The time of the last sign that the deployment runs.
    active_ms: u64,
    /// The time since which the parent has served.
    serving_ms: Option<u64>,
    /// Whether an operator has declared the silent nodes lost. They may only be cut off.
    pub is_forced: bool,
}

impl Inquiry {
    pub fn new(age_ms: u64) -> Self {
        Self {
            age_ms: Some(age_ms.saturating_sub(CLOCK_ERROR_MS)),
            has_grown: false,
            is_replaced: false,
            active_ms: 0,
            serving_ms: None,
            is_forced: false,
        }
    }

    /// Returns whether the next step depends on the archive. Stores charge for each listing.
    pub fn needs_listing(&self, finding: Finding) -> bool {
        !self.has_grown || matches!(finding, Finding::Wiped | Finding::Silent)
    }

    /// Returns why the node waits, after a step with `finding` and these answers of the old nodes.
    pub fn explain(
        &self,
        finding: Finding,
        parent: &Configuration,
        answers: &[Option<Peer>],
    ) -> Option<String> {
        if finding != Finding::Silent || self.is_replaced {
            return self.has_found_running().then(|| Advice::PARENT_RUNS.to_owned());
        }
        if self.is_forced {
            return Some("restoring the archive once it has not grown for 15 s".to_owned());
        }
        let reason = "the archived cluster does not answer, but may still run and have writes that \
                      the archive lacks, so this node does not restore the archive yet";
        let is_silent = |id: &NodeId| answers.iter().flatten().all(|it| it.id != *id);
        Some(explain_wait(reason, parent.voters.iter().copied().filter(is_silent)))
    }

    fn has_found_running(&self) -> bool {
        self.age_ms.is_none()
    }

    /// Returns the purpose with which to restore, once the wait is over. An archive that does not
    /// grow while its cluster serves is a separate copy, and so begins a separate deployment.
    ///
    /// `round_ms` spans the polls and the listing, which may be slow, so only the time between
    /// rounds counts. `grows` is `None` if the listing has failed.
    pub fn step(
        &mut self,
        round_ms: Range<u64>,
        finding: Finding,
        grows: Option<bool>,
    ) -> Option<Purpose> {
        let (is_listed, grows) = (grows.is_some(), grows == Some(true));
        self.has_grown |= grows;
        self.is_replaced |= finding == Finding::Replaced;
        if grows || self.is_replaced || matches!(finding, Finding::ParentServes | Finding::Running)
        {
            (self.age_ms, self.active_ms) = (None, round_ms.end);
        }
        let may_be_copy = finding == Finding::ParentServes && !self.has_grown;
        self.serving_ms = may_be_copy.then(|| self.serving_ms.unwrap_or(round_ms.end));
        if !is_listed {
            return None;
        }
        let since = |time_ms| round_ms.start.saturating_sub(time_ms);
        let silent_ms = self.age_ms.unwrap_or(0).saturating_add(since(self.active_ms));
        let is_gone = finding == Finding::Wiped || self.is_forced;
        if is_gone && silent_ms >= SILENCE_MS
            || finding == Finding::Wiped && !self.has_found_running()
        {
            return Some(Purpose::AutomaticRestore);
        }
        (since(self.serving_ms?) >= TWO_MARKERS_MS).then_some(Purpose::Copy)
    }
}

/// The period in which a restored node refuses clients (row 7d of the guard's table).
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Pause {
    /// The serving node that has caused it. `None` during the first polls.
    pub(super) cause: Option<(NodeId, ClusterId)>,
    left_ms: u64,
    lasted_ms: u64,
}

impl Pause {
    /// A parent cannot run at addresses that this cluster's members have taken.
    pub(super) fn at_start(roster: &Roster) -> Self {
        let is_free = |grpc: &String| {
            !grpc.is_empty() && roster.members.values().all(|it| it.addresses.grpc != *grpc)
        };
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
        if let Some(theirs) = peer.serving()
            && has_precedence(theirs, ours, view)
        {
            (self.cause, self.left_ms) = (Some((peer.id, theirs.cluster)), CONTACT_MS);
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.left_ms > 0
    }

    pub(super) fn is_final(&self) -> bool {
        self.lasted_ms >= PAUSE_MS_MAX
    }
}

/// Orders the timelines that share their last request: ancestors first, then the earlier restore.
fn has_precedence(theirs: &Timeline, ours: &Timeline, view: &View<'_>) -> bool {
    let is_watched = |id: &ClusterId| view.roster.watched().iter().any(|it| it.0 == *id);
    if is_watched(&theirs.cluster) {
        return displaced(view.roster, view.claim) != Some(theirs.cluster);
    }
    theirs.rank_ms.is_some()
        && (theirs.purpose, theirs.rank_ms) == (Purpose::AutomaticRestore, ours.rank_ms)
        && theirs.cluster != ours.cluster
        && theirs.sources.iter().any(is_watched)
        && !theirs.sources.contains(&ours.cluster)
        && (theirs.requested_ms, theirs.cluster) < (ours.requested_ms, ours.cluster)
}

/// Returns the parent of an automatic restore to which the other shards have given the parent's
/// slots. Those shards stop the parent, so it has no precedence.
fn displaced(roster: &Roster, claim: Option<ShardRecord>) -> Option<ClusterId> {
    let lineage = roster.lineage.filter(|it| it.purpose == Purpose::AutomaticRestore)?;
    (claim?.epoch > lineage.parent_epoch).then_some(lineage.parent)
}

/// Completes the first roster of an automatic restore, given its parent's roster and claim.
pub(crate) fn note_claim(roster: &mut Roster, old: &Roster, claim: Option<ShardRecord>) {
    let lineage = roster.lineage.as_mut().filter(|it| it.purpose == Purpose::AutomaticRestore);
    let Some(lineage) = lineage else { return };
    lineage.parent_epoch = claim.map_or(0, |it| it.epoch);
    let is_displaced = |it: &mut (ClusterId, _, _)| Some(it.0) == displaced(old, claim);
    let watched = ..usize::from(lineage.watched);
    lineage.watched -= roster.fenced.extract_if(watched, is_displaced).count() as u8;
}
