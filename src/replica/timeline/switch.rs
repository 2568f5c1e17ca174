//! The switch of an online resharding: a two-phase commit that the first source coordinates.
//!
//! A source pauses before it sends its last changes, and a target serves only after the commit.
//! Each group takes the decision that the coordinator has logged, so no slot has two owners.

use std::sync::Arc;

use raftkv_storage::health::Alarm;
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::reshard::{Phase, Record, Step};
use raftkv_storage::timeline::Purpose;
use raftkv_storage::types::{ClusterId, NodeId};

use super::record::overlap;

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
/// lost coordinator cannot have committed if that target lacks a part of the data.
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

/// Returns the other deployment's nodes for this group's slots, if a rival may serve there.
pub fn counterparts(
    own: Option<&Record>,
    shard: Option<Shard>,
) -> Vec<(ClusterId, NodeId, String)> {
    let has_rivals =
        |it: &&Record| it.phase == Phase::Active || it.is_inherited && it.phase.serves();
    let groups = own.filter(has_rivals).map_or(&[][..], |it| &it.others);
    let shared = groups
        .iter()
        .zip(0..)
        .filter(|(_, at)| overlap(Shard::new(*at, groups.len() as u16), shard));
    let nodes = shared.flat_map(|(group, _)| {
        group.members.iter().filter_map(|(id, at)| {
            Some((
                ClusterId(u128::from_str_radix(&group.cluster, 16).ok()?),
                id.parse().ok()?,
                at.grpc.clone(),
            ))
        })
    });
    nodes.collect()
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
            "its data is from during that resharding, whose outcome it has not learnt; repeat \
             'raftkv cluster reshard', or add --give-up to it if the new deployment is lost"
        }
        _ => "if 'raftkv cluster reshard' has stopped, repeat it, or add --give-up to it",
    };
    Some(Alarm::new(code, None, format!("{message}; {advice}")))
}
