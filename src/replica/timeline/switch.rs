//! The switch of an online resharding: a two-phase commit that the first source coordinates.
//!
//! A source pauses before it sends its last changes, and a target serves only after the commit.
//! Each group takes the decision that the coordinator has logged, so no slot has two owners.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftkv_storage::health::Alarm;
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::reshard::{Ancestry, Facts, Group, Phase, Record, Step};
use raftkv_storage::timeline::Purpose;
use raftkv_storage::types::{ClusterId, NodeId};

use super::record::{overlap, parse_cluster_id};

/// The most earlier clusters that a target remembers, and the most of their nodes that it polls.
const ANCESTORS_MAX: usize = 512;

/// The groups that take part in a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Party {
    Coordinator,
    Sources,
    OtherSources,
    Others,
}

impl Party {
    /// `at` is a group's position among all groups, of which the `sources` come first.
    pub fn includes(self, at: usize, sources: usize) -> bool {
        match self {
            Self::Coordinator => at == 0,
            Self::Sources => at < sources,
            Self::OtherSources => (1..sources).contains(&at),
            Self::Others => at > 0,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Begin,
    /// Rounds of changes, until they are short.
    CatchUp,
    Pause,
    LastRound,
    Commit,
}

/// The command's stages. Each must succeed in all its groups before the next one begins. The
/// coordinator pauses first, because only its timeout ends the pause of the other sources.
pub const STAGES: [(Stage, Party); 8] = [
    (Stage::Begin, Party::Coordinator),
    (Stage::Begin, Party::Others),
    (Stage::CatchUp, Party::Sources),
    (Stage::Pause, Party::Coordinator),
    (Stage::Pause, Party::OtherSources),
    (Stage::LastRound, Party::Sources),
    (Stage::Commit, Party::Coordinator),
    (Stage::Commit, Party::Others),
];

/// Returns the step that a group takes by itself, and the milliseconds until then.
pub fn timeout(own: &Record) -> Option<(Step, u64)> {
    let expires = own.phase == Phase::Paused && !own.is_inherited;
    own.pause_ms.filter(|_| expires).map(|ms| (Step::Abort(own.id), ms))
}

/// Returns the decision that another group's record shows. Decisions are final, so the record may
/// come from a node that lags.
pub fn learn(own: &Record, theirs: &Record) -> Option<Step> {
    match theirs.phase {
        _ if theirs.ancestry.attempt == Some(own.id) => Some(Step::Commit(own.id)),
        _ if theirs.coordinator.cluster != own.coordinator.cluster || theirs.id < own.id => None,
        // A coordinator that has committed begins no further attempt.
        phase if phase == Phase::Aborted || theirs.id > own.id => Some(Step::Abort(own.id)),
        phase => phase.is_committed().then_some(Step::Commit(own.id)),
    }
}

/// Adapts the record for a new timeline. A source pauses, because its parent may have committed
/// since. A copy takes no part in the resharding, but must not serve incomplete data.
pub fn inherit(record: &mut Option<Arc<Record>>, purpose: Purpose) {
    record.take_if(|it| purpose == Purpose::Copy && it.phase != Phase::Loading);
    if let Some(own @ Record { phase: Phase::Copying | Phase::Paused, .. }) =
        record.as_mut().map(Arc::make_mut)
    {
        (own.phase, own.is_inherited) = (Phase::Paused, true);
    }
}

/// Returns the step of a restored coordinator, given a target's record after a read barrier. The
/// lost coordinator cannot have committed if that target lacks a part of the data. The target must
/// still be the cluster with which the attempt began.
pub fn resume(own: &Record, target: Option<&Record>) -> Option<Step> {
    let lacks_data =
        target.is_none_or(|it| it.id < own.id || it.id == own.id && it.phase == Phase::Loading);
    (own.is_inherited && own.pause_ms.is_some() && lacks_data).then_some(Step::Abort(own.id))
}

/// Returns the step of a coordinator that a restored source of attempt `id` polls. That source has
/// paused without the coordinator, so no timeout would end its pause.
pub fn release(own: &Record, id: u64) -> Option<Step> {
    (own.id == id && own.pause_ms.is_some() && own.phase == Phase::Copying)
        .then_some(Step::Abort(id))
}

/// Returns the positions, among `count` groups, of those that have a slot of `shard`.
fn overlapping(count: usize, shard: Option<Shard>) -> impl Iterator<Item = usize> {
    (0..count).filter(move |at| overlap(Shard::new(*at as u16, count as u16), shard))
}

/// Returns the time that orders a target among its rivals. `request_ms` is the time of the last
/// restore or promotion that an operator has requested for it, or zero.
pub(super) fn rank_ms(moved: &Ancestry, request_ms: u64) -> u64 {
    let moved_ms = moved.attempt.unwrap_or(0) / 1_000;
    if request_ms == 0 { moved_ms } else { after(moved_ms, request_ms) }
}

/// Returns the time of a request that follows another, even if its clock is behind. The remainder
/// keeps two such requests apart.
fn after(earlier_ms: u64, clock_ms: u64) -> u64 {
    if clock_ms > earlier_ms { clock_ms } else { earlier_ms.saturating_add(1 + clock_ms % 1_000) }
}

/// Returns the number of the attempt after `last`. It is a time in microseconds, which follows all
/// requests that have led to the sources. `random` separates concurrent commands.
pub fn next_attempt(last: u64, sources: &[Facts], random: u64) -> u64 {
    let ranks = sources.iter().map(|it| {
        moved(it.record.as_ref())
            .map_or(it.last_request_ms, |moved| rank_ms(moved, it.last_request_ms))
    });
    let time_ms = after(ranks.max().unwrap_or(0), sources[0].time_ms);
    (last + 1).max(time_ms.saturating_mul(1_000).saturating_add(random % 1_000))
}

/// Returns the record with which group `at` begins attempt `id`. The `sources` come first.
pub fn first_record(id: u64, pause_ms: u64, all: &[Group], sources: &[Facts], at: usize) -> Record {
    let (old, new) = all.split_at(sources.len());
    Record {
        id,
        phase: if at < old.len() { Phase::Copying } else { Phase::Loading },
        coordinator: old[0].clone(),
        pause_ms: (at == 0).then_some(pause_ms),
        others: if at < old.len() { new } else { old }.to_vec(),
        progress: Default::default(),
        is_inherited: false,
        ancestry: ancestry(all, sources, at),
    }
}

fn ancestry(groups: &[Group], sources: &[Facts], at: usize) -> Ancestry {
    let mut all = Ancestry::default();
    let Some(target) = at.checked_sub(sources.len()) else { return all };
    let shard = Shard::new(target as u16, (groups.len() - sources.len()) as u16);
    for from in overlapping(sources.len(), shard) {
        let Facts { record, replaced, ancestors, .. } = &sources[from];
        let earlier = moved(record.as_ref()).cloned().unwrap_or_default();
        let source = [groups[from].cluster.clone()];
        all.clusters.extend(earlier.clusters.iter().chain(ancestors).cloned());
        all.nodes.extend(replaced.iter().cloned().chain(earlier.nodes));
        all.clusters.extend(source.clone());
        all.sources.splice(..0, source);
        all.sources.extend(earlier.sources);
        all.nodes.splice(..0, groups[from].nodes());
    }
    keep_distinct(&mut all.clusters);
    keep_distinct(&mut all.sources);
    keep_distinct(&mut all.nodes);
    all
}

fn keep_distinct<T: Clone + Ord>(items: &mut Vec<T>) {
    let mut seen = BTreeSet::new();
    items.retain(|it| seen.len() < ANCESTORS_MAX && seen.insert(it.clone()));
}

/// Returns the ancestry of a group into which a resharding has moved data.
pub(super) fn moved(own: Option<&Record>) -> Option<&Ancestry> {
    own.map(|it| &it.ancestry).filter(|it| it.attempt.is_some())
}

/// Returns the nodes to poll for rivals: a target's ancestors, and the targets of an attempt that a
/// restored source has cancelled.
pub fn counterparts(own: &Record, shard: Option<Shard>) -> Vec<(ClusterId, NodeId, String)> {
    let targets = if own.is_inherited && own.phase.serves() { own.others.len() } else { 0 };
    let nodes = overlapping(targets, shard).flat_map(|at| own.others[at].nodes());
    let nodes = nodes.chain(moved(Some(own)).into_iter().flat_map(|it| it.nodes.clone()));
    nodes
        .filter_map(|[cluster, id, grpc]| {
            Some((parse_cluster_id(&cluster)?, id.parse().ok()?, grpc))
        })
        .collect()
}

/// Returns the steps with which a command ends earlier attempts, each with its group. They must
/// succeed in order. The coordinator's record comes first, and must have been read last.
pub fn settle(records: &[Option<Record>], sources: usize) -> Vec<(usize, Step)> {
    let step = |(at, own): (usize, &Option<Record>)| {
        let own = own.as_ref().filter(|it| !it.phase.is_decided())?;
        let mut same = records.iter().flatten().filter(|it| it.id == own.id);
        let is_committed = same.any(|it| it.phase.is_committed());
        // A target may be receiving another deployment's data.
        let mut known = records[..sources].iter().flatten();
        known.find(|it| it.id >= own.id && it.coordinator.cluster == own.coordinator.cluster)?;
        Some((at, if is_committed { Step::Commit(own.id) } else { Step::Abort(own.id) }))
    };
    records.iter().enumerate().filter_map(step).collect()
}

/// Returns the alarm of a group that has this record.
pub(crate) fn alarm(record: &Record) -> Option<Alarm> {
    let (code, message) = match record.phase {
        Phase::Active | Phase::Aborted => return None,
        Phase::Moved => ("resharded", "the data has moved, and this node redirects to it"),
        Phase::Copying => ("resharding", "this group is being copied to another deployment"),
        _ => ("awaiting_switch", "this group serves no clients until a resharding has ended"),
    };
    let advice = match record.phase {
        Phase::Moved => "give the clients the new addresses, then stop the old nodes",
        _ if record.is_inherited => {
            "it was restored or promoted, and does not know whether the switch was made; repeat \
             'raftkv cluster reshard', or add --give-up to it if the new deployment is lost"
        }
        _ => "if 'raftkv cluster reshard' has stopped, repeat it, or add --give-up to it",
    };
    Some(Alarm::new(code, None, format!("{message}; {advice}")))
}
